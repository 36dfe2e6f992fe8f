//! Tests plugin registration with fake plugins on real Unix sockets.

use super::*;
use kybern_wire::plugin_registration as pb;
use parking_lot::Mutex;
use pb::registration_server::{Registration, RegistrationServer};
use tempfile::TempDir;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::Request;
use tonic::transport::Server;

/// A fake plugin that forwards each registration result to the test.
struct FakePlugin {
    info: pb::PluginInfo,
    results: mpsc::UnboundedSender<pb::RegistrationStatus>,
}

#[tonic::async_trait]
impl Registration for FakePlugin {
    async fn get_info(&self, _: Request<pb::InfoRequest>) -> std::result::Result<Response<pb::PluginInfo>, Status> {
        Ok(Response::new(self.info.clone()))
    }
    async fn notify_registration_status(
        &self,
        status: Request<pb::RegistrationStatus>,
    ) -> std::result::Result<Response<pb::RegistrationStatusResponse>, Status> {
        self.results.send(status.into_inner()).ok();
        Ok(Response::new(pb::RegistrationStatusResponse {}))
    }
}

/// A handler that forwards each call to the test. `register` fails once for each entry in `errors`.
struct RecordingHandler {
    calls: mpsc::UnboundedSender<String>,
    errors: Mutex<Vec<String>>,
}

#[async_trait::async_trait]
impl PluginHandler for RecordingHandler {
    fn plugin_type(&self) -> &'static str {
        "CSIPlugin"
    }
    async fn register(&self, plugin: &Plugin) -> Result<()> {
        let (endpoint, versions) = (plugin.endpoint.display(), plugin.versions.join(","));
        self.calls.send(format!("register {} {endpoint} {versions}", plugin.name)).ok();
        self.errors.lock().pop().map_or(Ok(()), |message| Err(Error::Setup(message)))
    }
    fn deregister(&self, plugin: &Plugin) {
        self.calls.send(format!("deregister {}", plugin.name)).ok();
    }
}

/// A running plugin manager and its directory.
struct Fixture {
    dir: TempDir,
    paths: Paths,
    handler: Arc<RecordingHandler>,
    calls: mpsc::UnboundedReceiver<String>,
    commands: mpsc::Receiver<Command>,
    _manager_task: AbortOnDropHandle<()>,
}

impl Fixture {
    /// Starts a manager. `set_up` can put plugins into its directory first.
    fn start(set_up: impl FnOnce(&Paths)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path(), dir.path()).with_kubelet_dir(&dir.path().join("k"));
        std::fs::create_dir_all(paths.plugin_registry()).unwrap();
        set_up(&paths);
        let (sender, calls) = mpsc::unbounded_channel();
        let handler = Arc::new(RecordingHandler { calls: sender, errors: Mutex::default() });
        let (command_sender, commands) = mpsc::channel(4);
        let manager = PluginManager::new(paths.clone(), vec![handler.clone()], command_sender);
        let manager = AbortOnDropHandle::new(tokio::spawn(manager.run(CancellationToken::new())));
        Self { dir, paths, handler, calls, commands, _manager_task: manager }
    }
    async fn next_call(&mut self) -> String {
        self.calls.recv().await.unwrap()
    }
}

/// A running plugin. Dropping it leaves its socket behind, as a crash would.
struct RunningPlugin {
    socket: PathBuf,
    results: mpsc::UnboundedReceiver<pb::RegistrationStatus>,
    task: AbortOnDropHandle<()>,
}

fn start_plugin(paths: &Paths, file: &str, plugin_type: &str, name: &str) -> RunningPlugin {
    let socket = paths.plugin_registry().join(file);
    let listener = UnixListener::bind(&socket).unwrap();
    let (sender, results) = mpsc::unbounded_channel();
    let endpoint = format!("/var/lib/kubelet/plugins/{name}.sock");
    let info = pb::PluginInfo {
        r#type: plugin_type.into(),
        name: name.into(),
        endpoint,
        supported_versions: vec!["1.0.0".into()],
    };
    let service = RegistrationServer::new(FakePlugin { info, results: sender });
    let task = tokio::spawn(async move {
        Server::builder().add_service(service).serve_with_incoming(UnixListenerStream::new(listener)).await.unwrap();
    });
    RunningPlugin { socket, results, task: AbortOnDropHandle::new(task) }
}

#[tokio::test]
async fn plugins_are_registered_until_their_socket_is_removed() {
    let mut first = None;
    let mut fixture = Fixture::start(|paths| first = Some(start_plugin(paths, "a.sock", "CSIPlugin", "a")));
    let mut first = first.unwrap();
    let register_call = |name: &str, fixture: &Fixture| {
        format!("register {name} {}/k/plugins/{name}.sock 1.0.0", fixture.dir.path().display())
    };
    assert_eq!(fixture.next_call().await, register_call("a", &fixture));
    assert!(first.results.recv().await.unwrap().plugin_registered);
    assert!(
        matches!(fixture.commands.recv().await, Some(Command::RetryRemovals)),
        "deleted pods may be waiting for the plugin"
    );

    let mut second = start_plugin(&fixture.paths, "b.sock", "CSIPlugin", "b");
    assert_eq!(fixture.next_call().await, register_call("b", &fixture));
    assert!(second.results.recv().await.unwrap().plugin_registered);
    std::fs::remove_file(&second.socket).unwrap();
    assert_eq!(fixture.next_call().await, "deregister b");

    // The plugin has crashed. Its successor replaces the socket.
    drop(first.task);
    std::fs::remove_file(&first.socket).unwrap();
    let _successor = start_plugin(&fixture.paths, "a.sock", "CSIPlugin", "a");
    assert_eq!(fixture.next_call().await, "deregister a");
    assert_eq!(fixture.next_call().await, register_call("a", &fixture));
}

#[tokio::test]
async fn plugins_in_subdirectories_are_registered() {
    let mut first = None;
    let mut fixture = Fixture::start(|paths| {
        std::fs::create_dir_all(paths.plugin_registry().join("vendor/one")).unwrap();
        first = Some(start_plugin(paths, "vendor/one/a.sock", "CSIPlugin", "a"));
    });
    let _first = first.unwrap();
    assert!(fixture.next_call().await.starts_with("register a "));
    // Whether the agent sees the directories before or after the socket is created makes no difference.
    std::fs::create_dir_all(fixture.paths.plugin_registry().join("later/two")).unwrap();
    let second = start_plugin(&fixture.paths, "later/two/b.sock", "CSIPlugin", "b");
    assert!(fixture.next_call().await.starts_with("register b "));
    let third = start_plugin(&fixture.paths, "later/two/c.sock", "CSIPlugin", "c");
    assert!(fixture.next_call().await.starts_with("register c "));
    std::fs::remove_file(&third.socket).unwrap();
    assert_eq!(fixture.next_call().await, "deregister c");
    std::fs::rename(second.socket.parent().unwrap(), fixture.dir.path().join("gone")).unwrap();
    assert_eq!(fixture.next_call().await, "deregister b");
}

#[tokio::test]
async fn registration_errors_are_reported_to_the_plugin() {
    let mut fixture = Fixture::start(|_| {});
    let mut unknown_plugin = start_plugin(&fixture.paths, "x.sock", "OtherPlugin", "x");
    let result = unknown_plugin.results.recv().await.unwrap();
    assert!(!result.plugin_registered);
    let message = "no handler registered for plugin type: OtherPlugin at socket ";
    assert!(result.error.starts_with(message), "{}", result.error);

    fixture.handler.errors.lock().push("registration refused".into());
    let mut rejected_plugin = start_plugin(&fixture.paths, "y.sock", "CSIPlugin", "y");
    let result = rejected_plugin.results.recv().await.unwrap();
    assert!(!result.plugin_registered && result.error.ends_with("registration refused"), "{}", result.error);
    // The next attempt succeeds.
    assert!(rejected_plugin.results.recv().await.unwrap().plugin_registered);
    for expected in ["register y", "deregister y", "register y"] {
        let call = fixture.next_call().await;
        assert!(call.starts_with(expected), "{call}");
    }
}

#[tokio::test]
async fn a_plugin_that_hangs_does_not_affect_others() {
    let mut fixture = Fixture::start(|paths| {
        // Regular files and hidden sockets are ignored.
        std::fs::write(paths.plugin_registry().join("file"), "").unwrap();
    });
    let _hidden = start_plugin(&fixture.paths, ".h.sock", "CSIPlugin", "hidden");
    let _unresponsive = UnixListener::bind(fixture.paths.plugin_registry().join("silent.sock")).unwrap();
    let mut plugin = start_plugin(&fixture.paths, "z.sock", "CSIPlugin", "z");
    assert!(plugin.results.recv().await.unwrap().plugin_registered);
    assert!(fixture.next_call().await.starts_with("register z "));
}
