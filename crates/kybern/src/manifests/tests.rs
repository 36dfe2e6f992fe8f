//! Runs the manifest controllers of one or two servers against an in-memory API server.

use super::record::NAMESPACE;
use super::*;
use kybern_api::environment::SystemIdGenerator;
use kybern_client::store::{NamespacedName, Store};
use kybern_client::transport::{Resource, Selection};
use kybern_client::write::Writer;
use kybern_json::{Value, json};
use kybern_node_support::testing::write_program;
use kybern_raftstore::Member;
use kybern_testkit::TestServer;
use std::io::Write;
use tempfile::TempDir;

struct Fixture {
    test_server: TestServer,
    members: watch::Sender<Arc<Vec<MemberInfo>>>,
    /// The first server is the leader.
    leadership: [watch::Sender<Leadership>; 2],
    stop: CancellationToken,
}

impl Fixture {
    async fn start(servers: &[&str]) -> Self {
        let to_member = |(id, name): (u64, &&str)| {
            let meta = [("name".to_owned(), (*name).to_owned())].into();
            MemberInfo { id, member: Member { peer: String::new(), meta }, voter: true }
        };
        let members = (1..).zip(servers).map(to_member).collect();
        let leading = |leading| watch::Sender::new(Leadership { leading, ..Leadership::default() });
        Self {
            test_server: TestServer::start().await,
            members: watch::Sender::new(Arc::new(members)),
            leadership: [true, false].map(leading),
            stop: CancellationToken::new(),
        }
    }

    /// Starts a server's controller, and returns its data directory, which contains the manifests directory.
    fn start_controller(&self, index: usize, server: &str) -> TempDir {
        let data_dir = tempfile::tempdir().unwrap();
        directory::create_or_read_id(&directory(data_dir.path())).unwrap();
        let writer = Writer::new(self.test_server.admin(), FIELD_MANAGER, 0);
        let (clock, ids) = (self.test_server.clock.clone(), Arc::new(SystemIdGenerator));
        let controller = ManifestController {
            data_dir: data_dir.path().to_owned(),
            server: server.to_owned(),
            disabled_manifests: vec![format!("not-on-{server}")],
            api: self.test_server.admin(),
            custom_kinds: self.test_server.server.custom_kinds(),
            members: self.members.subscribe(),
            leadership: self.leadership[index].subscribe(),
            helm: Helm {
                program: helm_program(&data_dir),
                kubeconfig: "/k".into(),
                home: data_dir.path().join("helm"),
            },
            events: EventRecorder::start(writer, FIELD_MANAGER, clock, ids, self.stop.clone()),
        };
        tokio::spawn(controller.run(self.stop.clone()));
        data_dir
    }

    /// Waits until the objects of a resource satisfy a condition.
    async fn wait_until(&self, resource: Resource, condition: impl Fn(&Store) -> bool) {
        let stop = self.stop.child_token();
        let informer = Informer::start(self.test_server.admin(), resource, Selection::default(), None, stop);
        let result = tokio::time::timeout(Duration::from_secs(60), informer.wait_until(condition)).await;
        result.unwrap_or_else(|_| panic!("the objects are {:?}", informer.list()));
    }

    /// Waits until the ConfigMap called `name` holds `value` or, if `value` is `None`, until it does not exist.
    async fn wait_for_config_map(&self, name: &str, value: Option<&str>) {
        let name = NamespacedName::new("default", name);
        let stored_value = |store: &Store| Some(store.get(&name)?.object.tree().ok()?["data"]["key"].clone());
        self.wait_until(Resource::new("", "v1", "configmaps"), |store| stored_value(store) == value.map(Value::from))
            .await;
    }

    /// Waits until the objects from a removed file are deleted.
    async fn wait_until_pruned(&self, file: &str) {
        let name = NamespacedName::new(NAMESPACE, ManifestRecord::name(file));
        self.wait_until(ManifestRecord::resource(), |store| store.get(&name).is_none()).await;
    }

    /// Returns the UID of a ConfigMap.
    async fn uid(&self, name: &str) -> String {
        let path = format!("/api/v1/namespaces/default/configmaps/{name}");
        let config_map = self.test_server.call("GET", &path, &Value::Null).await.json();
        config_map["metadata"]["uid"].as_str().expect("a ConfigMap").to_owned()
    }

    /// Waits until the record of a file shows an error that contains `error`. If `error` is empty, waits until the file
    /// has been applied successfully.
    async fn wait_for_result(&self, file: &str, error: &str) {
        let name = NamespacedName::new(NAMESPACE, ManifestRecord::name(file));
        let has_expected_result = |store: &Store| {
            let record = store.get(&name).and_then(|item| item.object.tree().ok());
            let result = record.map(|record| ManifestRecord::parse(&record).result).unwrap_or_default();
            !result.hash.is_empty() && result.error.contains(error) && result.error.is_empty() == error.is_empty()
        };
        self.wait_until(ManifestRecord::resource(), has_expected_result).await;
    }

    /// Waits until the record of a file lists the objects that are about to be created.
    async fn wait_until_started(&self, file: &str) {
        let name = NamespacedName::new(NAMESPACE, ManifestRecord::name(file));
        let is_started = |store: &Store| {
            let record = store.get(&name).and_then(|item| item.object.tree().ok());
            record.is_some_and(|record| !ManifestRecord::parse(&record).result.objects.is_empty())
        };
        self.wait_until(ManifestRecord::resource(), is_started).await;
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Returns the path of a server's `helm`, which most tests do not install.
fn helm_program(data_dir: &TempDir) -> PathBuf {
    data_dir.path().join("bin/helm")
}

fn write_config_map(data_dir: &TempDir, file: &str, name: &str, value: &str) {
    let text = format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\ndata: {{key: '{value}'}}\n");
    std::fs::write(directory(data_dir.path()).join(file), text).unwrap();
}

fn remove(data_dir: &TempDir, file: &str) {
    std::fs::remove_file(directory(data_dir.path()).join(file)).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_applied_changed_and_pruned() {
    let fixture = Fixture::start(&["a"]).await;
    let dir_a = fixture.start_controller(0, "a");
    write_config_map(&dir_a, "web.yaml", "web", "1");
    fixture.wait_for_config_map("web", Some("1")).await;
    write_config_map(&dir_a, "web.yaml", "web", "2");
    fixture.wait_for_config_map("web", Some("2")).await;
    write_config_map(&dir_a, "web.yaml", "other", "3");
    fixture.wait_for_config_map("other", Some("3")).await;
    fixture.wait_for_config_map("web", None).await;
    remove(&dir_a, "web.yaml");
    fixture.wait_for_config_map("other", None).await;
    fixture.wait_until_pruned("web.yaml").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_are_kept_when_they_move_to_another_file() {
    let fixture = Fixture::start(&["a"]).await;
    let dir_a = fixture.start_controller(0, "a");
    write_config_map(&dir_a, "web.yaml", "web", "1");
    fixture.wait_for_result("web.yaml", "").await;
    let uid = fixture.uid("web").await;
    let directory = directory(dir_a.path());
    std::fs::rename(directory.join("web.yaml"), directory.join("renamed.yaml")).unwrap();
    fixture.wait_until_pruned("web.yaml").await;
    assert_eq!(fixture.uid("web").await, uid);
    // The object moves to another file.
    write_config_map(&dir_a, "new.yaml", "web", "2");
    write_config_map(&dir_a, "renamed.yaml", "other", "1");
    fixture.wait_for_config_map("other", Some("1")).await;
    fixture.wait_for_config_map("web", Some("2")).await;
    fixture.wait_for_result("renamed.yaml", "").await;
    assert_eq!(fixture.uid("web").await, uid);
}

#[tokio::test(flavor = "multi_thread")]
async fn object_is_kept_when_its_file_adds_the_default_namespace() {
    let fixture = Fixture::start(&["a"]).await;
    let dir_a = fixture.start_controller(0, "a");
    write_config_map(&dir_a, "web.yaml", "web", "1");
    fixture.wait_for_result("web.yaml", "").await;
    let uid = fixture.uid("web").await;
    write_config_map(&dir_a, "web.yaml", "web, namespace: default", "2");
    fixture.wait_for_config_map("web", Some("2")).await;
    fixture.wait_for_result("web.yaml", "").await;
    assert_eq!(fixture.uid("web").await, uid);
}

#[tokio::test(flavor = "multi_thread")]
async fn object_in_two_files_is_pruned_when_both_are_removed() {
    let fixture = Fixture::start(&["a"]).await;
    let dir_a = fixture.start_controller(0, "a");
    for file in ["first.yaml", "second.yaml"] {
        write_config_map(&dir_a, file, "web", "1");
        fixture.wait_for_result(file, "").await;
    }
    let uid = fixture.uid("web").await;
    remove(&dir_a, "second.yaml");
    fixture.wait_until_pruned("second.yaml").await;
    assert_eq!(fixture.uid("web").await, uid);
    remove(&dir_a, "first.yaml");
    fixture.wait_for_config_map("web", None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn charts_are_installed_after_an_import_from_k3s() {
    let fixture = Fixture::start(&["a"]).await;
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let (plural, kind) = ("helmcharts", "HelmChart");
    let names = json!({"plural": plural, "singular": "helmchart", "kind": kind, "listKind": "HelmChartList"});
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let versions = json!([{"name": "v1", "served": true, "storage": true, "schema": schema}]);
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "helmcharts.helm.cattle.io"},
        "spec": {"group": "helm.cattle.io", "scope": "Namespaced", "names": names, "versions": versions}});
    assert_eq!(fixture.test_server.call("POST", path, &definition).await.code, 201);
    // A controller normally accepts a CRD's names and marks the CRD as established. That controller does not run here,
    // so the test sets the status itself.
    let condition = |name: &str| {
        let time = "2026-01-01T00:00:00Z";
        json!({"type": name, "status": "True", "reason": "T", "message": "", "lastTransitionTime": time})
    };
    let conditions = ["NamesAccepted", "Established"].map(condition);
    let status = json!({"status": {"conditions": conditions, "acceptedNames": names}});
    let path = format!("{path}/helmcharts.helm.cattle.io/status");
    assert_eq!(fixture.test_server.call("PATCH", &path, &status).await.code, 200);
    fixture.test_server.server.custom_kinds().wait_for(|kinds| !kinds.is_empty()).await.unwrap();
    let dir_a = fixture.start_controller(0, "a");
    let text = "apiVersion: helm.cattle.io/v1\nkind: HelmChart\nmetadata: {name: web}\nspec: {chart: web}\n";
    std::fs::write(directory(dir_a.path()).join("web.yaml"), text).unwrap();
    fixture.wait_for_result("web.yaml", "helm is not installed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_manifests_do_not_wait_for_a_slow_chart() {
    let fixture = Fixture::start(&["a"]).await;
    let dir_a = fixture.start_controller(0, "a");
    let program = helm_program(&dir_a);
    let (bin, pipe) = (program.parent().unwrap(), program.with_file_name("pipe"));
    std::fs::create_dir(bin).unwrap();
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
    // The fake helm exits once it has read a line from the pipe. The test keeps the pipe open for both reading and
    // writing, so that opening it never blocks.
    let mut pipe = std::fs::File::options().read(true).write(true).open(pipe).unwrap();
    write_program(&program, "#!/bin/sh\nread line < \"$(dirname \"$0\")/pipe\"\n").unwrap();
    std::fs::write(directory(dir_a.path()).join("slow-1.0.0.tgz"), "").unwrap();
    fixture.wait_until_started("slow-1.0.0.tgz").await;
    write_config_map(&dir_a, "web.yaml", "web", "1");
    fixture.wait_for_config_map("web", Some("1")).await;
    // A new version of the same chart waits for the first installation to finish.
    std::fs::write(directory(dir_a.path()).join("slow-1.1.0.tgz"), "").unwrap();
    fixture.wait_until_started("slow-1.1.0.tgz").await;
    pipe.write_all(b"\n\n").unwrap();
    fixture.wait_for_result("slow-1.0.0.tgz", "").await;
    fixture.wait_for_result("slow-1.1.0.tgz", "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_releases_that_a_file_has_installed_are_uninstalled() {
    let fixture = Fixture::start(&["a"]).await;
    let dir_a = fixture.start_controller(0, "a");
    let program = helm_program(&dir_a);
    std::fs::create_dir(program.parent().unwrap()).unwrap();
    write_program(&program, "#!/bin/sh\n[ \"$1\" = upgrade ] || echo \"$*\" >> \"$0.log\"\n").unwrap();
    let create_release = async |name: &str| {
        let metadata = json!({"name": name, "labels": {"owner": "helm", "name": name}});
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata});
        assert_eq!(fixture.test_server.call("POST", "/api/v1/namespaces/default/secrets", &secret).await.code, 201);
    };
    let manifests = directory(dir_a.path());
    create_release("db").await;
    for file in ["db-1.0.0.tgz", "web-1.0.0.tgz"] {
        std::fs::write(manifests.join(file), "").unwrap();
        fixture.wait_for_result(file, "").await;
    }
    create_release("web").await;
    // The next version takes the release over.
    std::fs::write(manifests.join("web-1.1.0.tgz"), "").unwrap();
    fixture.wait_for_result("web-1.1.0.tgz", "").await;
    for file in ["db-1.0.0.tgz", "web-1.0.0.tgz", "web-1.1.0.tgz"] {
        remove(&dir_a, file);
        fixture.wait_until_pruned(file).await;
    }
    let log = std::fs::read_to_string(program.with_extension("log")).unwrap();
    assert_eq!(log, "uninstall --namespace=default -- web\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disabled_file_counts_as_removed() {
    let fixture = Fixture::start(&["a", "b"]).await;
    let (dir_a, dir_b) = (fixture.start_controller(0, "a"), fixture.start_controller(1, "b"));
    write_config_map(&dir_a, "not-on-a.yaml", "web", "1");
    write_config_map(&dir_b, "not-on-a.yaml", "web", "2");
    fixture.wait_for_result("not-on-a.yaml", "").await;
    fixture.wait_for_config_map("web", Some("2")).await;
    remove(&dir_b, "not-on-a.yaml");
    fixture.wait_for_config_map("web", None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn newest_copy_wins_and_objects_are_pruned_with_the_last_copy() {
    let fixture = Fixture::start(&["a", "b"]).await;
    let (dir_a, dir_b) = (fixture.start_controller(0, "a"), fixture.start_controller(1, "b"));
    write_config_map(&dir_a, "web.yaml", "web", "1");
    fixture.wait_for_config_map("web", Some("1")).await;
    write_config_map(&dir_b, "web.yaml", "web", "2");
    fixture.wait_for_config_map("web", Some("2")).await;
    remove(&dir_b, "web.yaml");
    fixture.wait_for_config_map("web", Some("1")).await;
    remove(&dir_a, "web.yaml");
    fixture.wait_for_config_map("web", None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_manifests_are_recorded_until_they_are_corrected() {
    let fixture = Fixture::start(&["a"]).await;
    let dir_a = fixture.start_controller(0, "a");
    write_config_map(&dir_a, "web.yaml", "WEB", "1");
    fixture.wait_for_result("web.yaml", "ConfigMap WEB: ").await;
    write_config_map(&dir_a, "good.yaml", "good", "1");
    fixture.wait_for_config_map("good", Some("1")).await;
    write_config_map(&dir_a, "web.yaml", "web", "1");
    fixture.wait_for_result("web.yaml", "").await;
    std::fs::write(directory(dir_a.path()).join("chart-1.0.0.tgz"), "").unwrap();
    fixture.wait_for_result("chart-1.0.0.tgz", "helm is not installed on this machine").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_from_skipped_files_and_removed_servers_are_kept() {
    let fixture = Fixture::start(&["a", "b"]).await;
    let (dir_a, dir_b) = (fixture.start_controller(0, "a"), fixture.start_controller(1, "b"));
    write_config_map(&dir_a, "web.yaml", "web", "1");
    write_config_map(&dir_b, "lost.yaml", "lost", "1");
    fixture.wait_for_config_map("web", Some("1")).await;
    fixture.wait_for_config_map("lost", Some("1")).await;
    std::fs::write(directory(dir_a.path()).join("web.yaml.skip"), "").unwrap();
    write_config_map(&dir_a, "web.yaml", "web", "2");
    fixture.members.send_modify(|members| *members = Arc::new(members[..1].to_vec()));
    // Once this last file has been applied, the changes above have been processed too.
    write_config_map(&dir_a, "last.yaml", "last", "1");
    fixture.wait_for_config_map("last", Some("1")).await;
    fixture.wait_for_config_map("web", Some("1")).await;
    fixture.wait_for_config_map("lost", Some("1")).await;
}
