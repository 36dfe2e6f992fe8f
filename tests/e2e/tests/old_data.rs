//! Tests backup and restore with data written by an older release. tests/compatibility/upgrade.sh creates that data.

use kybern_e2e::{Kybern, LocalServer, TempDir, require_env};
use serde_json::Value;
use std::process::Command;

/// The kubectl arguments for listing the objects that tests/compatibility/upgrade.sh created.
const LIST_OBJECTS_ARGS: [&str; 6] =
    ["--namespace", "old", "get", "configmaps,secrets,roles,rolebindings", "-o", "json"];

/// Returns the user-created objects in a JSON list, without their resourceVersions.
fn objects(list: &str) -> Vec<Value> {
    let mut list: Value = serde_json::from_str(list).expect("JSON");
    let Value::Array(mut items) = list["items"].take() else { panic!("no list: {list}") };
    // A controller rewrites this ConfigMap.
    items.retain(|item| item["metadata"]["name"] != "kube-root-ca.crt");
    items.iter_mut().for_each(|item| drop(item["metadata"]["resourceVersion"].take()));
    items
}

#[test]
#[ignore = "needs data that an older release has written: run tests/compatibility/upgrade.sh"]
fn the_data_of_an_older_release_is_saved_and_restored() {
    let Some([program, old_dir]) = require_env(["KYBERN", "KYBERN_OLD_DATA"]) else { return };
    let (kybern, dir) = (Kybern { program, kubeconfig: String::new() }, TempDir::new("upgrade"));
    let expected = objects(&std::fs::read_to_string(format!("{old_dir}/objects.json")).expect("the objects"));
    assert!(expected.len() > 20, "{} objects", expected.len());
    let start = |name: &str, flags: &[&str]| {
        let server = LocalServer::start(&dir, name, flags);
        server.wait_until_ready();
        let actual = objects(&server.kubectl().run(&LIST_OBJECTS_ARGS, None).expect("the objects"));
        assert!(actual == expected, "{name}: {actual:#?} instead of {expected:#?}");
        server
    };
    let passphrase = dir.path("passphrase");
    std::fs::write(&passphrase, "correct horse battery staple").expect("a file");
    let snapshot = |command: &[&str]| {
        kybern.snapshot(&[command, &["--passphrase-file", &passphrase]].concat()).expect("success");
    };

    let (file, old_data_dir) = (dir.path("old.snapshot"), format!("{old_dir}/data"));
    snapshot(&["save", &file, "--local", "--data-dir", &old_data_dir]);
    snapshot(&["restore", &file, "--data-dir", &dir.path("second")]);
    drop(start("second", &[]));

    let cp_status = Command::new("cp").args(["--archive", &old_data_dir, &dir.path("first")]).status().expect("cp");
    assert!(cp_status.success());
    let upgraded = start("first", &[]);
    let file = dir.path("upgraded.snapshot");
    snapshot(&["save", &file, "--kubeconfig", upgraded.kubeconfig()]);
    drop(upgraded);
    snapshot(&["restore", &file, "--data-dir", &dir.path("third")]);
    let restored = start("third", &[]);
    let join_flags = restored.join_flags();
    let others = ["fourth", "fifth"].map(|name| start(name, &join_flags.each_ref().map(String::as_str)));
    others[1].kubectl().run(&["create", "configmap", "new"], None).expect("the new cluster accepts writes");
    others[0].kubectl().run(&["get", "configmap", "new"], None).expect("the three servers are one cluster");
}
