//! Tests `emptyDir` volumes on disk and in memory. Each test's comment quotes the name of the Kubernetes conformance
//! test that it mirrors.

use super::{namespace, pod, run_to_completion};
use serde_json::{Value, json};
use std::slice::from_ref;

const ROOT_UID: u32 = 0;
const NON_ROOT_UID: u32 = 1001;

fn on_disk() -> Value {
    json!({"emptyDir": {}})
}

fn in_memory() -> Value {
    json!({"emptyDir": {"medium": "Memory"}})
}

/// Checks that a file keeps the permissions that its container gives it.
fn check_mode(volume: &Value, user: u32, mode: &str) {
    let file = "/volumes/0/file";
    let script = format!("echo text > {file}; chmod {mode} {file}; stat -c '%a %u' {file}; cat {file}");
    let mut pod = pod(&format!("{script}; grep -c '^tmpfs /volumes/0 ' /proc/mounts || true"), from_ref(volume));
    pod["spec"]["securityContext"] = json!({"runAsUser": user});
    let tmpfs_mount_count = u32::from(*volume == in_memory());
    assert_eq!(run_to_completion(&namespace(), &pod), format!("{mode} {user}\ntext\n{tmpfs_mount_count}"));
}

/// Checks that everybody can write to the directory.
fn check_world_writable(volume: &Value, mode: &str) {
    assert_eq!(run_to_completion(&namespace(), &pod("stat -c %a /volumes/0", from_ref(volume))), mode);
}

/// "EmptyDir, medium default, volume mode default"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn directory_on_disk_is_world_writable() {
    check_world_writable(&on_disk(), "777");
}

/// "EmptyDir, medium memory, volume mode default"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn directory_in_memory_is_world_writable() {
    check_world_writable(&in_memory(), "1777");
}

/// "EmptyDir, Shared volumes between containers"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn directory_is_shared_by_two_containers() {
    let (ns, file) = (namespace(), "/volumes/0/file");
    let mut pod = pod(&format!("until cat {file} 2>/dev/null; do sleep 0.1; done"), &[on_disk()]);
    let mut writer = pod["spec"]["containers"][0].clone();
    writer["name"] = "writer".into();
    writer["command"][2] = format!("echo shared > {file}.new; mv {file}.new {file}").into();
    pod["spec"]["containers"].as_array_mut().expect("containers").push(writer);
    assert_eq!(run_to_completion(&ns, &pod), "shared");
}

/// "EmptyDir, medium default, volume mode 0644", as a non-root user
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn file_on_disk_keeps_mode_644_as_non_root() {
    check_mode(&on_disk(), NON_ROOT_UID, "644");
}

/// "EmptyDir, medium memory, volume mode 0644, non-root user"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn file_in_memory_keeps_mode_644_as_non_root() {
    check_mode(&in_memory(), NON_ROOT_UID, "644");
}

/// "EmptyDir, medium default, volume mode 0666", as a non-root user
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn file_on_disk_keeps_mode_666_as_non_root() {
    check_mode(&on_disk(), NON_ROOT_UID, "666");
}

/// "EmptyDir, medium memory, volume mode 0666,, non-root user"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn file_in_memory_keeps_mode_666_as_non_root() {
    check_mode(&in_memory(), NON_ROOT_UID, "666");
}

/// "EmptyDir, medium default, volume mode 0777", as a non-root user
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn file_on_disk_keeps_mode_777_as_non_root() {
    check_mode(&on_disk(), NON_ROOT_UID, "777");
}

/// "EmptyDir, medium memory, volume mode 0777, non-root user"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn file_in_memory_keeps_mode_777_as_non_root() {
    check_mode(&in_memory(), NON_ROOT_UID, "777");
}

/// "EmptyDir, medium default, volume mode 0644", as root
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn file_on_disk_keeps_mode_644_as_root() {
    check_mode(&on_disk(), ROOT_UID, "644");
}

/// "EmptyDir, medium memory, volume mode 0644"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn file_in_memory_keeps_mode_644_as_root() {
    check_mode(&in_memory(), ROOT_UID, "644");
}

/// "EmptyDir, medium default, volume mode 0666", as root
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn file_on_disk_keeps_mode_666_as_root() {
    check_mode(&on_disk(), ROOT_UID, "666");
}

/// "EmptyDir, medium memory, volume mode 0666"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn file_in_memory_keeps_mode_666_as_root() {
    check_mode(&in_memory(), ROOT_UID, "666");
}

/// "EmptyDir, medium default, volume mode 0777", as root
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn file_on_disk_keeps_mode_777_as_root() {
    check_mode(&on_disk(), ROOT_UID, "777");
}

/// "EmptyDir, medium memory, volume mode 0777"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn file_in_memory_keeps_mode_777_as_root() {
    check_mode(&in_memory(), ROOT_UID, "777");
}
