//! Tests that a pull ends when its registry stops answering.

use crate::credentials::Keyring;
use crate::pull::{ImagePuller, ImageReadiness, PullPolicy, PullRequest};
use crate::pull_records::{PullRecords, VerificationPolicy};
use crate::registries::Registries;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kybern_api::environment::{Clock, FixedClock};
use kybern_node_runtime::cri::CriClient;
use kybern_node_runtime::operation_metrics::RUNTIME_OPERATIONS;
use kybern_node_runtime::pull_monitor::*;
use kybern_node_runtime::stub::{StubResponse, serve};
use prost::Message;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use tokio::sync::Notify;

fn message(message: &impl Message) -> StubResponse {
    StubResponse::Message(message.encode_to_vec())
}

/// Simulates a containerd that has no downloads and whose registry never responds.
fn silent_registry(call: &str) -> StubResponse {
    match call {
        "/runtime.v1.ImageService/PullImage" => StubResponse::NoResponse,
        "/runtime.v1.ImageService/ImageFsInfo" => {
            let mountpoint = "/var/lib/containerd/io.containerd.snapshotter.v1.overlayfs".into();
            let fs_id = Some(pb::FilesystemIdentifier { mountpoint });
            let image_filesystems = vec![pb::FilesystemUsage { fs_id, ..Default::default() }];
            message(&pb::ImageFsInfoResponse { image_filesystems, ..Default::default() })
        }
        "/containerd.services.leases.v1.Leases/Create" => {
            let lease = Some(leases::Lease { id: "l".into(), ..Default::default() });
            message(&leases::CreateResponse { lease })
        }
        _ => StubResponse::Message(Vec::new()),
    }
}

/// Returns two credentials for the image `a.b/c:1`.
fn keyring() -> Keyring {
    let json =
        br#"{"auths": {"a.b": {"username": "u", "password": "p"}, "a.b/c": {"username": "u", "password": "q"}}}"#;
    let data = [(".dockerconfigjson".to_owned(), ByteString(json.to_vec()))].into();
    let mut keyring = Keyring::default();
    keyring.add_secret(&Secret { data: Some(data), ..Secret::default() }).unwrap();
    keyring
}

/// With the paused clock, ten minutes pass instantly.
#[tokio::test(start_paused = true)]
async fn pull_fails_if_the_registry_never_responds() {
    let pulls = Arc::new(AtomicI64::new(0));
    let counter = pulls.clone();
    let (channel, _dir) = serve(move |call| {
        counter.fetch_add(i64::from(call.ends_with("/PullImage")), SeqCst);
        silent_registry(call)
    });
    let clock = Arc::new(FixedClock::new(Timestamp::UNIX_EPOCH));
    let dir = tempfile::tempdir().unwrap();
    let records = Arc::new(PullRecords::new(dir.path(), VerificationPolicy::default()));
    let runtime = Arc::new(CriClient::new(channel));
    let puller = Arc::new(ImagePuller::new(runtime, clock.clone(), Registries::default(), records));
    let (notify, keyring) = (Arc::new(Notify::new()), keyring());
    let request =
        PullRequest { pod_uid: "u", image: "a.b/c:1", policy: PullPolicy::Always, notify: &notify, keyring: &keyring };
    let expected = "failed to pull image \"a.b/c:1\": the registry has sent no data for 10 minutes";
    for (attempt, backoff) in [(1, 10), (2, 20)] {
        let errors_before = RUNTIME_OPERATIONS.errors("pull_image");
        assert_eq!(puller.ensure(request).await, ImageReadiness::Pulling { started: true });
        notify.notified().await;
        assert_eq!(pulls.load(SeqCst), attempt, "the other credential is not tried");
        assert!(RUNTIME_OPERATIONS.errors("pull_image") > errors_before, "the metrics count the failure");
        let retry_at = Some(clock.now() + SignedDuration::from_secs(backoff));
        let failed = ImageReadiness::Waiting { reason: "ErrImagePull", message: expected.into(), retry_at };
        assert_eq!(puller.ensure(request).await, failed);
        clock.advance(Duration::from_secs(backoff.unsigned_abs()));
    }
}

/// A large layer may take longer than ten minutes to unpack, and nothing is downloaded during that time.
#[tokio::test(start_paused = true)]
async fn unpacking_counts_as_progress() {
    const CHECKS_WITH_PROGRESS: i64 = 100;
    let checks = Arc::new(AtomicI64::new(0));
    let count = checks.clone();
    let (channel, _dir) = serve(move |call| match call {
        "/containerd.services.snapshots.v1.Snapshots/List" => {
            message(&snapshots::ListSnapshotsResponse { info: vec![snapshots::Info { name: "extract-1 a".into() }] })
        }
        "/containerd.services.snapshots.v1.Snapshots/Usage" => {
            message(&snapshots::UsageResponse { size: count.fetch_add(1, SeqCst).min(CHECKS_WITH_PROGRESS) })
        }
        _ => silent_registry(call),
    });
    PullMonitor::new(channel).wait_for_stall(Some("l")).await;
    assert_eq!(checks.load(SeqCst), 1 + CHECKS_WITH_PROGRESS + i64::from(MAX_IDLE_CHECKS));
}

/// The other pull keeps making progress for a hundred checks, long after the stalled pull must have failed.
#[tokio::test(start_paused = true)]
async fn a_stall_is_detected_while_another_pull_makes_progress() {
    let checks = Arc::new(AtomicI64::new(0));
    let count = checks.clone();
    let (channel, _dir) = serve(move |call| match call {
        "/containerd.services.leases.v1.Leases/ListResources" => {
            let resource = leases::Resource { id: "layer-sha256:stalled".into(), r#type: "ingests".into() };
            message(&leases::ListResourcesResponse { resources: vec![resource] })
        }
        "/containerd.services.content.v1.Content/ListStatuses" => {
            let status = |name: &str, offset| content::Status { r#ref: name.into(), offset };
            let other = status("layer-sha256:other", count.fetch_add(1, SeqCst).min(100));
            message(&content::ListStatusesResponse { statuses: vec![status("layer-sha256:stalled", 5), other] })
        }
        _ => silent_registry(call),
    });
    PullMonitor::new(channel).wait_for_stall(Some("l")).await;
    // The downloads are also listed twice before the first check.
    assert_eq!(checks.load(SeqCst), 2 + i64::from(MAX_IDLE_CHECKS));
}

#[test]
fn the_work_of_other_pulls_counts_only_if_it_is_shared() {
    let sizes = |list: &[&str]| list.iter().map(|name| ((*name).to_owned(), 1)).collect();
    let names = |list: &[&str]| list.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
    for (leased_resources, referenced, downloads, layers) in [
        // The registry has not responded yet.
        (&[][..], &[][..], &[][..], &[][..]),
        (&["layer-a", "extract-1"], &["a", "c"], &["layer-a"], &["extract-1"]),
        // Another pull downloads a layer of this image.
        (&["m"], &["b"], &["layer-b"], &[]),
        // Everything has been downloaded. Another pull may unpack a layer of this image.
        (&["m", "c"], &["c"], &[], &["extract-1", "extract-2"]),
    ] {
        let all_pulls = PullActivity {
            downloads: sizes(&["layer-a", "layer-b"]),
            layers: sizes(&["extract-1", "extract-2"]),
            ..Default::default()
        };
        let activity = all_pulls.filter_for_pull(names(leased_resources), &names(referenced));
        assert_eq!((activity.downloads, activity.layers), (sizes(downloads), sizes(layers)), "{leased_resources:?}");
    }
}

#[test]
fn any_change_counts_as_progress() {
    let sizes = |all: &[(&str, i64)]| all.iter().map(|(name, size)| ((*name).to_owned(), *size)).collect();
    let mut progress = PullProgress { last_activity: PullActivity::default(), idle_checks: 0 };
    for (downloads, layers, idle_checks) in [
        // The registry has not responded yet.
        (&[][..], &[][..], 1),
        (&[], &[], 2),
        (&[("a", 1)], &[], 0),
        (&[("a", 1)], &[], 1),
        (&[("a", 2)], &[], 0),
        (&[("a", 2), ("b", 0)], &[], 0),
        (&[("a", 2), ("b", 0)], &[], 1),
        (&[("b", 0)], &[("extract-a", 0)], 0),
        (&[("b", 0)], &[("extract-a", 5)], 0),
        (&[("b", 0)], &[("extract-a", 5)], 1),
        (&[("b", 0)], &[], 0),
    ] {
        progress.update(PullActivity { downloads: sizes(downloads), layers: sizes(layers), ..Default::default() });
        assert_eq!(progress.idle_checks, idle_checks, "{downloads:?} {layers:?}");
    }
}
