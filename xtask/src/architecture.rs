//! The CPU architectures that packages are built for.

use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The first bytes of every ELF file.
pub(crate) const ELF_MAGIC: &[u8] = b"\x7fELF";

/// A CPU architecture.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    /// Returns this machine's architecture.
    pub(crate) fn host() -> Result<Self> {
        let host = Self::value_variants().iter().copied().find(|architecture| architecture.is_host());
        host.context("cannot build packages on this machine; use an amd64 or arm64 machine")
    }

    /// Returns the architecture in a program's ELF header, or this machine's for a script.
    pub(crate) fn of_program(content: &[u8]) -> Result<Self> {
        if content.starts_with(b"#!") {
            return Self::host();
        }
        // The field e_machine in elf(5), in little-endian order.
        match content.get(18..20).filter(|_| content.starts_with(ELF_MAGIC)) {
            Some([62, 0]) => Ok(Self::Amd64),
            Some([183, 0]) => Ok(Self::Arm64),
            _ => bail!("it is not a Linux program for amd64 or arm64; pass a kybern binary"),
        }
    }

    /// Returns true if this machine has the architecture.
    pub(crate) fn is_host(self) -> bool {
        self.machine() == std::env::consts::ARCH
    }

    /// Returns the name that Debian, OCI images and the packages' file names use.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns the name that Linux, Rust and QEMU use.
    pub(crate) fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    /// Returns a command that runs a program of this architecture, under qemu-user if necessary.
    pub(crate) fn command(self, program: &Path) -> Command {
        if self.is_host() {
            return Command::new(program);
        }
        let mut command = self.emulator();
        command.arg(program);
        command
    }

    /// Fails if [`Self::command`] needs an emulator or libraries that are not installed.
    pub(crate) fn check_emulator(self) -> Result<()> {
        let has_libraries = self.library_root().join("lib/libc.so.6").exists();
        if !self.is_host() && (!has_libraries || self.emulator().arg("--version").output().is_err()) {
            bail!(
                "cannot run an {name} binary to generate its man pages: qemu-{machine} or its glibc is missing; \
                 run: apt-get install qemu-user libstdc++6-{name}-cross",
                name = self.name(),
                machine = self.machine(),
            );
        }
        Ok(())
    }

    fn emulator(self) -> Command {
        let mut command = Command::new(format!("qemu-{}", self.machine()));
        command.env("QEMU_LD_PREFIX", self.library_root());
        command
    }

    /// Returns the directory with the emulated program's libraries, by default that of Debian's cross packages.
    fn library_root(self) -> PathBuf {
        std::env::var_os("QEMU_LD_PREFIX").unwrap_or_else(|| format!("/usr/{}-linux-gnu", self.machine()).into()).into()
    }
}
