//! Tests of bandwidth limits.

use kybern_e2e::{Namespace, eventually};
use std::time::{Duration, Instant};

/// The limit in bits per second.
const BANDWIDTH: &str = "8M";
/// A shell command that serves a file which takes two seconds to transfer at that limit.
const SERVE_FILE: &str = "dd if=/dev/zero of=/tmp/part bs=1M count=2 2>/dev/null; mv /tmp/part /tmp/zeros; \
    exec httpd -f -p 8080 -h /tmp";

/// Returns how long the pod `to` takes to download the file from the pod `from`.
fn fetch_duration(ns: &Namespace, from: &str, to: &str) -> Duration {
    let url = format!("http://{}:8080/zeros", ns.jsonpath(&["pod", from], "{.status.podIP}").unwrap());
    let start = Instant::now();
    ns.run(&["exec", to, "--", "timeout", "30", "wget", "-q", "-O", "/dev/null", &url]);
    start.elapsed()
}

#[test]
fn bandwidth_annotations_limit_ingress_and_egress() {
    if std::env::var("KYBERN").is_err() {
        eprintln!("skipped: KYBERN is not set, and other clusters may not support the bandwidth annotations");
        return;
    }
    let ns = Namespace::new("bandwidth");
    for (pod, annotation) in [
        ("unlimited", "example.com/limit"),
        ("receiver", "kubernetes.io/ingress-bandwidth"),
        ("sender", "kubernetes.io/egress-bandwidth"),
    ] {
        let annotation = format!("--annotations={annotation}={BANDWIDTH}");
        let image = "--image=kybern.local/web:1";
        ns.run(&["run", pod, image, &annotation, "--restart=Never", "--command", "--", "sh", "-c", SERVE_FILE]);
    }
    for pod in ["unlimited", "receiver", "sender"] {
        ns.wait_until_ready(pod);
        eventually("the pod's file exists", || ns.kubectl(&["exec", pod, "--", "test", "-f", "/tmp/zeros"]));
    }
    for (from, to) in [("unlimited", "receiver"), ("sender", "unlimited")] {
        let elapsed = fetch_duration(&ns, from, to);
        assert!(elapsed > Duration::from_millis(1500), "from {from} to {to}: {elapsed:?}");
    }
}
