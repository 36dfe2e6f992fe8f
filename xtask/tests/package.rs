//! Runs `cargo xtask package` as a user would, with a small script in place of `kybern`, and checks that dpkg and tar
//! can read the result.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

const PROGRAM: &str = "#!/bin/sh
case $1 in
  --version) echo 'kybern 1.2.3' ;;
  completion) echo \"# $2\" ;;
  man) echo '.TH kybern 1' >\"$2/kybern.1\" ;;
esac
";

fn run(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn dpkg_and_tar_read_the_packages() {
    let dir = std::env::temp_dir().join(format!("kybern-package-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let (binary, out, base) = (dir.join("program"), dir.join("out"), dir.join("base.tar.gz"));
    std::fs::write(&binary, PROGRAM).unwrap();
    std::fs::set_permissions(&binary, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_xtask"));
    command.current_dir("..").arg("package");
    // Use a tiny lower layer for the image: the real one is a Debian file system, which takes a minute to build.
    run("tar", &["-C", dir.to_str().unwrap(), "-czf", base.to_str().unwrap(), "program"]);
    command.arg("--binary").arg(&binary).arg("--out").arg(&out).arg("--base").arg(&base);
    // Set the timestamp explicitly, because the source tree might not have a git history.
    command.env("SOURCE_DATE_EPOCH", "1700000000");
    assert!(command.status().unwrap().success());

    let find_package = |prefix: &str, suffix: &str| {
        let names = std::fs::read_dir(&out).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names = names.filter(|name| name.starts_with(prefix) && name.ends_with(suffix));
        out.join(names.next().expect("a package")).display().to_string()
    };
    let deb = find_package("kybern_1.2.3_", ".deb");
    assert_eq!(run("dpkg-deb", &["--field", &deb, "Package", "Version"]), "Package: kybern\nVersion: 1.2.3\n");
    let contents = run("dpkg-deb", &["--contents", &deb]);
    assert!(contents.lines().any(|line| line.starts_with("drwx------ root/root") && line.ends_with(" etc/kybern/")));
    assert!(contents.lines().any(|line| line.starts_with("-rwxr-xr-x root/root") && line.ends_with(" usr/bin/kybern")));
    let archive = find_package("kybern-1.2.3-linux-", ".tar.gz");
    assert!(run("tar", &["-tzf", &archive]).contains("kybern-1.2.3/install.sh\n"));
    let image = run("tar", &["-tf", &find_package("kybern-1.2.3-image-", ".tar")]);
    assert!(["index.json", "manifest.json", "oci-layout"].iter().all(|name| image.lines().any(|line| line == *name)));
    assert!(out.join("install.sh").exists());
    let sums = std::fs::read_to_string(out.join("SHA256SUMS")).unwrap();
    let name = Path::new(&deb).file_name().unwrap().to_str().unwrap();
    let sum = run("sha256sum", &[&deb]);
    assert!(sums.contains(&format!("{}  {name}\n", sum.split(' ').next().unwrap())), "{sums}");
    std::fs::remove_dir_all(dir).unwrap();
}

/// The binary is only an ELF header, and a script takes the place of QEMU.
#[test]
fn a_binary_of_another_architecture_is_recognised() {
    let (name, emulator, machine) =
        if cfg!(target_arch = "x86_64") { ("arm64", "qemu-aarch64", 183) } else { ("amd64", "qemu-x86_64", 62) };
    let dir = std::env::temp_dir().join(format!("kybern-foreign-package-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let (binary, out) = (dir.join("program"), dir.join("out"));
    let package = |machine: u8, kind: &str, path: &str| {
        let mut header = b"\x7fELF\x02\x01\x01".to_vec();
        header.resize(64, 0);
        header[18] = machine;
        std::fs::write(&binary, header).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_xtask"));
        command.current_dir("..").args(["package", kind, "--binary"]).arg(&binary).arg("--out").arg(&out);
        command.env("QEMU_LD_PREFIX", &dir);
        let output = command.env("PATH", path).env("SOURCE_DATE_EPOCH", "1700000000").output().unwrap();
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
    };
    let path = dir.to_str().unwrap();
    assert!(package(40, "deb", path).unwrap_err().contains("not a Linux program for amd64 or arm64"));
    assert!(package(machine, "image", path).unwrap_err().contains("pass the layer with --base"));
    assert!(package(machine, "deb", path).unwrap_err().contains("apt-get install qemu-user"));
    assert!(!out.exists());

    std::fs::write(dir.join("script"), PROGRAM.replace("case $1", "shift; case $1")).unwrap();
    run("install", &[&format!("{path}/script"), &format!("{path}/{emulator}")]);
    assert!(package(machine, "deb", path).unwrap_err().contains("its glibc is missing"));
    run("install", &["-D", "/dev/null", &format!("{path}/lib/libc.so.6")]);
    package(machine, "deb", &format!("{path}:{}", std::env::var("PATH").unwrap())).unwrap();
    let deb = format!("{path}/out/kybern_1.2.3_{name}.deb");
    assert_eq!(run("dpkg-deb", &["--field", &deb, "Architecture"]).trim(), name);
    std::fs::remove_dir_all(dir).unwrap();
}
