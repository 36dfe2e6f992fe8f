//! The kubelet's `/healthz`, the checks below it and `/metrics/slis`. A check runs only when it is requested.

use crate::node::health_metrics::HealthCheckMetrics;
use crate::pods::heartbeat::SyncLoopHeartbeat;
use kybern_api::quote;
use std::collections::BTreeSet;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

const PATH: &str = "/healthz";
/// Timeout for the `log` check, which fails if the log accepts no output for this long.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
enum Check {
    Ping,
    Log,
    SyncLoop,
}

const CHECKS: [(&str, Check); 3] = [("ping", Check::Ping), ("log", Check::Log), ("syncloop", Check::SyncLoop)];

impl Check {
    /// Runs the check. Returns the kubelet's message if it fails.
    async fn run(self, sync_loop: &SyncLoopHeartbeat) -> Result<(), &'static str> {
        let failure = match self {
            Self::Ping => None,
            Self::Log => is_log_blocked().await.then_some("logging blocked"),
            Self::SyncLoop => sync_loop.is_stuck().then_some("sync Loop took longer than expected"),
        };
        failure.map_or(Ok(()), Err)
    }
}

/// Returns the status code and the body of the response, or None if `path` is not a health check.
pub(super) async fn respond(
    sync_loop: &SyncLoopHeartbeat,
    metrics: &HealthCheckMetrics,
    path: &str,
    query: &str,
) -> Option<(u32, String)> {
    if path == PATH {
        return Some(run_all_checks(sync_loop, metrics, query).await);
    }
    let requested = path.strip_prefix(PATH)?.strip_prefix('/')?;
    let (_, check) = CHECKS.into_iter().find(|(name, _)| *name == requested)?;
    Some(match check.run(sync_loop).await {
        Ok(()) => (200, "ok".into()),
        Err(message) => (500, format!("internal server error: {message}\n")),
    })
}

/// Returns the response body for `/metrics/slis`. Runs the checks first, so that the results are current.
pub(super) async fn sli_metrics(sync_loop: &SyncLoopHeartbeat, metrics: &HealthCheckMetrics) -> String {
    run_all_checks(sync_loop, metrics, "").await;
    metrics.text()
}

/// Runs the checks that the query does not `exclude`. Lists their results if one fails, or if the query has `verbose`.
/// As in the kubelet, only these runs count in `metrics`; requests for a single check do not.
async fn run_all_checks(sync_loop: &SyncLoopHeartbeat, metrics: &HealthCheckMetrics, query: &str) -> (u32, String) {
    let (is_verbose, mut excluded) = parse_query(query);
    let (mut report, mut has_failed) = (String::new(), false);
    for (name, check) in CHECKS {
        let line = if excluded.remove(name) {
            format!("[+]{name} excluded: ok\n")
        } else if check.run(sync_loop).await.is_ok() {
            metrics.observe(name, true);
            format!("[+]{name} ok\n")
        } else {
            metrics.observe(name, false);
            has_failed = true;
            format!("[-]{name} failed: reason withheld\n")
        };
        report.push_str(&line);
    }
    if !excluded.is_empty() {
        let names: Vec<String> = excluded.iter().map(|name| quote::go(name)).collect();
        let names = names.join(",");
        report.push_str(&format!("warn: some health checks cannot be excluded: no matches for {names}\n"));
    }
    match (has_failed, is_verbose) {
        (true, _) => (500, report + "healthz check failed\n"),
        (false, true) => (200, report + "healthz check passed\n"),
        (false, false) => (200, "ok".into()),
    }
}

/// Returns whether the query has `verbose`, and the values of its `exclude` parameters.
fn parse_query(query: &str) -> (bool, BTreeSet<String>) {
    let parameters = || form_urlencoded::parse(query.as_bytes());
    let excluded = parameters().filter(|(name, _)| name == "exclude").map(|(_, value)| value.into_owned()).collect();
    (parameters().any(|(name, _)| name == "verbose"), excluded)
}

/// Returns true if the reader of standard error, where the agent logs, has stopped reading.
async fn is_log_blocked() -> bool {
    // Each check needs its own descriptor, because epoll accepts a descriptor only once.
    let Ok(log) = std::io::stderr().as_fd().try_clone_to_owned() else { return false };
    is_blocked(log).await
}

/// Returns true if `output` does not become writable within `LOG_TIMEOUT`. Writes nothing.
#[expect(deprecated, reason = "AsyncFd is sound for an owned descriptor, and the replacement is unsafe")]
async fn is_blocked(output: OwnedFd) -> bool {
    // epoll rejects regular files, which have no reader to wait for.
    let Ok(output) = AsyncFd::with_interest(output, Interest::WRITABLE) else { return false };
    tokio::time::timeout(LOG_TIMEOUT, output.writable()).await.is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    #[tokio::test]
    async fn a_healthy_agent_responds_like_the_kubelet() {
        let (sync_loop, metrics) = (SyncLoopHeartbeat::default(), HealthCheckMetrics::default());
        let with_exclusions = "[+]ping ok\n[+]log excluded: ok\n[+]syncloop ok\n\
            warn: some health checks cannot be excluded: no matches for \"\\x1b\",\"x\"\nhealthz check passed\n";
        for (path, query, body) in [
            ("/healthz", "", Some("ok")),
            ("/healthz", "verbose", Some("[+]ping ok\n[+]log ok\n[+]syncloop ok\nhealthz check passed\n")),
            ("/healthz", "verbose=1&exclude=log&exclude=x&exclude=%1B", Some(with_exclusions)),
            ("/healthz/ping", "", Some("ok")),
            ("/healthz/log", "", Some("ok")),
            ("/healthz/syncloop", "", Some("ok")),
            ("/healthz/other", "", None),
            ("/healthzping", "", None),
        ] {
            let expected = body.map(|body| (200, body.to_owned()));
            assert_eq!(respond(&sync_loop, &metrics, path, query).await, expected, "{path}?{query}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stuck_sync_loop_fails_the_check() {
        let (sync_loop, metrics) = (SyncLoopHeartbeat::default(), HealthCheckMetrics::default());
        sync_loop.record();
        tokio::time::sleep(Duration::from_secs(600)).await;
        let report = "[+]ping ok\n[+]log excluded: ok\n[-]syncloop failed: reason withheld\nhealthz check failed\n";
        assert_eq!(respond(&sync_loop, &metrics, "/healthz", "exclude=log").await, Some((500, report.to_owned())));
        let message = "internal server error: sync Loop took longer than expected\n";
        assert_eq!(respond(&sync_loop, &metrics, "/healthz/syncloop", "").await, Some((500, message.to_owned())));
        sync_loop.record();
        assert_eq!(respond(&sync_loop, &metrics, "/healthz/syncloop", "").await, Some((200, "ok".to_owned())));
    }

    #[tokio::test(start_paused = true)]
    async fn metrics_show_the_last_result_and_count_all_results() {
        let (sync_loop, metrics) = (SyncLoopHeartbeat::default(), HealthCheckMetrics::default());
        sync_loop.record();
        for path in ["/healthz", "/healthz/ping"] {
            assert_eq!(respond(&sync_loop, &metrics, path, "exclude=log").await, Some((200, "ok".to_owned())));
        }
        assert!(!metrics.text().contains("name=\"log\""), "an excluded check has no result");
        tokio::time::sleep(Duration::from_secs(600)).await;
        let text = sli_metrics(&sync_loop, &metrics).await;
        // The result of `log` depends on the test's standard error.
        let is_compared = |line: &&str| !line.starts_with('#') && !line.contains("name=\"log\"");
        let samples: Vec<&str> = text.lines().filter(is_compared).collect();
        let expected = [
            r#"kubernetes_healthcheck{name="ping",type="healthz"} 1"#,
            r#"kubernetes_healthcheck{name="syncloop",type="healthz"} 0"#,
            r#"kubernetes_healthchecks_total{name="ping",status="success",type="healthz"} 2"#,
            r#"kubernetes_healthchecks_total{name="syncloop",status="error",type="healthz"} 1"#,
            r#"kubernetes_healthchecks_total{name="syncloop",status="success",type="healthz"} 1"#,
        ];
        assert_eq!(samples, expected);
    }

    #[tokio::test]
    async fn output_is_blocked_only_if_its_buffer_stays_full() {
        assert!(!is_blocked(tempfile::tempfile().unwrap().into()).await);
        let (mut writer, _reader) = UnixStream::pair().unwrap();
        assert!(!is_blocked(writer.try_clone().unwrap().into()).await);
        writer.set_nonblocking(true).unwrap();
        while writer.write_all(&[0; 4096]).is_ok() {}
        tokio::time::pause();
        assert!(is_blocked(writer.into()).await);
    }
}
