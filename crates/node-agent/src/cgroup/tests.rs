use super::*;

#[test]
fn millicores_convert_to_shares_and_quota() {
    for (millicores, expected) in [(0, 2), (1, 2), (100, 102), (1000, 1024), (i64::MAX, 262_144)] {
        assert_eq!(cpu_shares(millicores), expected, "{millicores}m");
    }
    for (millicores, expected) in [(1, 1000), (100, 10_000), (2500, 250_000)] {
        assert_eq!(cpu_quota(millicores), expected, "{millicores}m");
    }
}

#[test]
fn concurrent_writability_checks_all_succeed() {
    let mount = tempfile::tempdir().unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| assert!((0..500).all(|_| can_create_cgroups(mount.path()))));
        }
    });
    assert!(!can_create_cgroups(&mount.path().join("nowhere")));
}

#[tokio::test]
async fn processes_that_block_the_removal_of_a_pod_cgroup_are_killed() {
    use std::os::unix::process::ExitStatusExt;
    let mount = tempfile::tempdir().unwrap();
    let container = mount.path().join("pids/n1/kubepods/podu1/container");
    std::fs::create_dir_all(&container).unwrap();
    std::fs::write(mount.path().join("pids/cgroup.procs"), "").unwrap();
    let mut process = std::process::Command::new("sleep").arg("600").spawn().unwrap();
    std::fs::write(container.join("cgroup.procs"), format!("0\n{}\n", process.id())).unwrap();
    assert!(Cgroups::with_mount(mount.path(), "n1").remove_pod(QosClass::Guaranteed, "u1").await.is_err());
    assert_eq!(process.wait().unwrap().signal(), Some(Signal::SIGKILL as i32));
}

#[test]
fn pod_cgroup_is_created_limited_and_removed() {
    let mount = tempfile::tempdir().unwrap();
    for controller in ["cpu", "hugetlb", "memory", "pids"] {
        std::fs::create_dir(mount.path().join(controller)).unwrap();
        std::fs::write(mount.path().join(controller).join("cgroup.procs"), "").unwrap();
    }
    let cgroups = Cgroups::with_mount(mount.path(), "/kybern/n1");
    let pod_cgroup = cgroups.pod_cgroup(QosClass::Burstable, "u1");
    assert_eq!(pod_cgroup, "/kybern/n1/kubepods/burstable/podu1");
    assert!(cgroups.has_hugetlb());
    let huge_pages = [("2MB".to_owned(), 4 << 20), ("1GB".to_owned(), 0)].into();
    let limits = Limits { shares: Some(512), quota: Some(50_000), memory: Some(1 << 20), pids: None, huge_pages };
    cgroups.ensure(&pod_cgroup, &limits).unwrap();
    let read = |p: &str| std::fs::read_to_string(mount.path().join(p)).unwrap();
    assert_eq!(read("cpu/kybern/n1/kubepods/burstable/podu1/cpu.cfs_quota_us"), "50000");
    assert_eq!(read("memory/kybern/n1/kubepods/burstable/podu1/memory.limit_in_bytes"), "1048576");
    assert_eq!(read("hugetlb/kybern/n1/kubepods/burstable/podu1/hugetlb.2MB.limit_in_bytes"), "4194304");
    assert_eq!(read("hugetlb/kybern/n1/kubepods/burstable/podu1/hugetlb.1GB.limit_in_bytes"), "0");
    assert!(!mount.path().join("pids/kybern").exists(), "a controller without a limit gets no directory");
    std::fs::write(mount.path().join("memory").join(&pod_cgroup[1..]).join("memory.usage_in_bytes"), "4096\n").unwrap();
    assert_eq!((cgroups.memory_limit(&pod_cgroup), cgroups.memory_usage(&pod_cgroup)), (Some(1 << 20), Some(4096)));
    assert_eq!(cgroups.limits(&pod_cgroup).quota, Some(50_000));
    std::fs::write(mount.path().join("cpu").join(&pod_cgroup[1..]).join("cpu.cfs_quota_us"), "-1\n").unwrap();
    assert_eq!(cgroups.limits(&pod_cgroup).quota, None);
    // In a real hierarchy the files disappear with the directory. Here they must be removed first.
    for controller in ["cpu", "hugetlb", "memory"] {
        for entry in std::fs::read_dir(mount.path().join(controller).join(&pod_cgroup[1..])).unwrap() {
            std::fs::remove_file(entry.unwrap().path()).unwrap();
        }
    }
    cgroups.remove_all().unwrap();
    assert!(!mount.path().join("cpu/kybern").exists() && mount.path().join("cpu").exists());
}

#[test]
fn cgroup_v2_limits_huge_pages_if_hugetlb_is_available() {
    let mount = tempfile::tempdir().unwrap();
    let controllers_file = mount.path().join("cgroup.controllers");
    std::fs::write(&controllers_file, "cpu memory pids\n").unwrap();
    assert!(!Cgroups::with_mount(mount.path(), "x").has_hugetlb());
    std::fs::write(&controllers_file, "cpu memory hugetlb pids\n").unwrap();
    let cgroups = Cgroups::with_mount(mount.path(), "x");
    assert!(cgroups.has_hugetlb());
    let huge_pages = [("2MB".to_owned(), 4 << 20)].into();
    cgroups.ensure("/x/p", &Limits { huge_pages, ..Limits::default() }).unwrap();
    assert_eq!(std::fs::read_to_string(mount.path().join("x/p/hugetlb.2MB.max")).unwrap(), "4194304");
}

#[test]
fn systemd_cgroups_are_slices() {
    let mount = tempfile::tempdir().unwrap();
    let cgroups = Cgroups::with_mount(mount.path(), "/kybern/node-1").with_driver(CgroupDriver::Systemd);
    let kubepods_slice = "/kybern.slice/kybern-node_1.slice/kybern-node_1-kubepods.slice";
    let qos_slice = format!("{kubepods_slice}/kybern-node_1-kubepods-besteffort.slice");
    assert_eq!(cgroups.qos_cgroup(QosClass::BestEffort), qos_slice);
    assert_eq!(
        cgroups.pod_cgroup(QosClass::BestEffort, "1a-2b"),
        format!("{qos_slice}/kybern-node_1-kubepods-besteffort-pod1a_2b.slice")
    );
    assert_eq!(
        cgroups.pod_cgroup(QosClass::Guaranteed, "u"),
        format!("{kubepods_slice}/kybern-node_1-kubepods-podu.slice")
    );
}

#[test]
fn memory_limit_without_a_memory_controller_is_an_error() {
    let (v1, v2) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    std::fs::create_dir(v1.path().join("cpu")).unwrap();
    std::fs::write(v1.path().join("cpu/cgroup.procs"), "").unwrap();
    std::fs::write(v2.path().join("cgroup.controllers"), "cpu pids\n").unwrap();
    for mount in [&v1, &v2] {
        let cgroups = Cgroups::with_mount(mount.path(), "x");
        assert!(!cgroups.can_limit_memory());
        let error = cgroups.ensure("/x/p", &Limits { memory: Some(1), ..Limits::default() }).unwrap_err();
        assert!(error.to_string().contains("cgroup_memory=1 cgroup_enable=memory"), "{error}");
        cgroups.ensure("/x/p", &Limits::default()).unwrap();
    }
    let empty_mount = tempfile::tempdir().unwrap();
    assert!(Cgroups::with_mount(empty_mount.path(), "x").can_limit_memory(), "without cgroups nothing is limited");
}

#[test]
fn supported_memory_settings_are_detected_from_the_cgroup_files() {
    let mount = tempfile::tempdir().unwrap();
    std::fs::write(mount.path().join("cgroup.controllers"), "memory\n").unwrap();
    let cgroups = Cgroups::with_mount(mount.path(), "x");
    cgroups.ensure("/x/p", &Limits::default()).unwrap();
    assert_eq!(cgroups.memory_control("/x/p"), MemoryControl::default());
    for file in ["memory.oom.group", "memory.swap.max"] {
        std::fs::write(mount.path().join("x/p").join(file), "").unwrap();
    }
    assert_eq!(cgroups.memory_control("/x/p"), MemoryControl { oom_group: true, swap: SwapControl::Separate });
}

#[test]
fn combined_controllers_are_found() {
    let mount = tempfile::tempdir().unwrap();
    std::fs::create_dir(mount.path().join("cpu,cpuacct")).unwrap();
    std::fs::write(mount.path().join("cpu,cpuacct/cgroup.procs"), "").unwrap();
    std::os::unix::fs::symlink("cpu,cpuacct", mount.path().join("cpu")).unwrap();
    let cgroups = Cgroups::with_mount(mount.path(), "x");
    cgroups.ensure("/x/p", &Limits { shares: Some(2), ..Limits::default() }).unwrap();
    assert!(mount.path().join("cpu,cpuacct/x/p/cpu.shares").exists());
    assert_eq!(cgroups.hierarchies.len(), 1);
    assert!(!cgroups.has_hugetlb());
}

#[test]
fn only_missing_controllers_are_delegated() {
    let cgroup = tempfile::tempdir().unwrap();
    let file = cgroup.path().join("cgroup.subtree_control");
    let all = "cpuset cpu io memory hugetlb pids\n";
    // A plain file keeps only the last write.
    for (enabled, expected) in [(all, all), ("cpuset io memory hugetlb pids\n", "+cpu")] {
        std::fs::write(&file, enabled).unwrap();
        delegate_controllers(cgroup.path());
        assert_eq!(std::fs::read_to_string(&file).unwrap(), expected);
    }
}

#[test]
fn a_pid_limit_without_a_pids_controller_is_an_error() {
    let mount = tempfile::tempdir().unwrap();
    std::fs::create_dir(mount.path().join("cpu")).unwrap();
    std::fs::write(mount.path().join("cpu/cgroup.procs"), "").unwrap();
    let limits = Limits { pids: Some(100), ..Limits::default() };
    let error = Cgroups::with_mount(mount.path(), "x").ensure("/x/p", &limits).unwrap_err();
    assert!(error.to_string().contains("no pids controller"), "{error}");
}
