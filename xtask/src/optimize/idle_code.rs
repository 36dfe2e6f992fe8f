//! Places the functions that run in an idle cluster next to each other in the binary.
//!
//! When a function is first called, the kernel maps at least the 64 KiB around it. An idle process runs little code,
//! but that code is spread over the whole binary, so most of its resident memory would be code that it never runs.

use crate::programs::command_stdout;
use anyhow::{Context, Result, ensure};
use std::fmt::Write;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

/// The section in which an instrumented program counts how often its branches are taken.
const COUNTERS_SECTION: &str = "__llvm_prf_cnts";

/// The prefixes that LLVM gives to a function's section, depending on how often the profile says that it runs.
const SECTION_PREFIXES: [&str; 3] = [".text.", ".text.hot.", ".text.unlikely."];

/// Written over the upper halves of the first counters, which a process does not reach, to find them in its profile.
const MARKER: [u8; 4] = *b"idle";
/// The size of a counter in bytes.
const COUNTER_SIZE: usize = 8;
/// Number of counters that are marked.
const MARKED_COUNTERS: usize = 4;

/// Limits the profile of an instrumented process to a period of time, so that it leaves out startup and shutdown.
pub(crate) struct Recording {
    memory: File,
    /// The address of the counters in the process.
    address: u64,
    counters: Vec<u8>,
}

impl Recording {
    /// Sets the counters of a running process to zero.
    pub(crate) fn start(pid: u32) -> Result<Self> {
        let program = std::fs::read_link(format!("/proc/{pid}/exe"))?.display().to_string();
        let sections = command_stdout(Command::new("readelf").args(["--section-headers", "--wide", &program]))?;
        let (offset, size) = find_counters(&sections).with_context(|| format!("{program} is not instrumented"))?;
        let maps = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
        let (start, _) = maps
            .lines()
            .find(|mapping| mapping.ends_with(&program))
            .and_then(|mapping| mapping.split_once('-'))
            .with_context(|| format!("process {pid} has not mapped {program}"))?;
        let memory = File::options().read(true).write(true).open(format!("/proc/{pid}/mem"))?;
        let (address, counters) = (u64::from_str_radix(start, 16)? + offset, vec![0; size]);
        memory.write_all_at(&counters, address)?;
        Ok(Self { memory, address, counters })
    }

    /// Copies the counters. The process must still be running.
    pub(crate) fn stop(&mut self) -> Result<()> {
        self.memory.read_exact_at(&mut self.counters, self.address)?;
        let marked_counters = [[0; 4], MARKER].concat().repeat(MARKED_COUNTERS);
        Ok(self.memory.write_all_at(&marked_counters, self.address)?)
    }

    /// Puts the copied counters into the raw profile that the process wrote when it exited.
    pub(crate) fn save_to(&self, raw_profile: &Path) -> Result<()> {
        let name = raw_profile.display();
        let content = std::fs::read(raw_profile).with_context(|| name.to_string())?;
        let offset = find_marked_counters(&content).with_context(|| format!("cannot find the counters in {name}"))?;
        Ok(File::options().write(true).open(raw_profile)?.write_all_at(&self.counters, offset as u64)?)
    }
}

/// Returns the offset of the first counter in a raw profile.
fn find_marked_counters(content: &[u8]) -> Option<usize> {
    let is_marked = |counters: &[u8]| counters.chunks(COUNTER_SIZE).all(|counter| counter.ends_with(&MARKER));
    content.windows(MARKED_COUNTERS * COUNTER_SIZE).position(is_marked)
}

/// Returns the address and size of the counters, given the section headers as `readelf` prints them.
fn find_counters(sections: &str) -> Option<(u64, usize)> {
    // The name is followed by the type, the address, the offset in the file and the size.
    let columns: Vec<&str> = sections.split_once(COUNTERS_SECTION)?.1.split_whitespace().take(4).collect();
    Some((u64::from_str_radix(columns.get(1)?, 16).ok()?, usize::from_str_radix(columns.get(3)?, 16).ok()?))
}

/// Returns a linker script that groups the functions that have run, according to the raw profiles in `counts`.
pub(super) fn linker_script(llvm_profdata: &Path, counts: &Path) -> Result<String> {
    let profile =
        command_stdout(Command::new(llvm_profdata).args(["merge", "--sparse", "--text", "-o", "-"]).arg(counts))?;
    let functions = function_names(&profile);
    ensure!(!functions.is_empty(), "the idle cluster recorded no functions");
    let mut script = String::from("SECTIONS { .text.idle : { *(\n");
    for name in functions {
        // Link-time optimisation appends a number to some names, so a list of symbols would not match them.
        writeln!(script, "  {}", SECTION_PREFIXES.map(|prefix| format!("{prefix}{name}*")).join(" "))?;
    }
    Ok(script + ") } } INSERT BEFORE .text;\n")
}

/// Returns the symbol names in a profile in LLVM's text format. The name of a local function starts with its module.
fn function_names(profile: &str) -> Vec<&str> {
    let records = profile.lines().zip(profile.lines().skip(1)).filter(|(_, next)| *next == "# Func Hash:");
    let mut names: Vec<&str> = records.filter_map(|(name, _)| name.rsplit(';').next()).collect();
    names.sort_unstable();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_found_among_the_sections() {
        let sections = "  [13] __llvm_prf_names  PROGBITS  0000000000db39b0 db39b0 294167 00  Ao  0   0  1\n\
                        \x20 [31] __llvm_prf_cnts   PROGBITS  00000000067429a0 673f9a0 cc6480 00  WA  0   0  8\n";
        assert_eq!(find_counters(sections), Some((0x674_29a0, 0xcc_6480)));
        assert_eq!(find_counters("  [15] .text PROGBITS 0000000000e7f9c0 e7e9c0 30d65ec"), None);
    }

    #[test]
    fn marked_counters_are_found_after_they_have_counted_on() {
        let counter = |count: u32| [count.to_le_bytes(), MARKER].concat();
        let content = [counter(0), vec![0; 16], counter(0), counter(7), counter(70_000), counter(0), vec![0; 8]];
        assert_eq!(find_marked_counters(&content.concat()), Some(24));
        assert_eq!(find_marked_counters(&content[..5].concat()), None);
    }

    #[test]
    fn local_functions_are_named_once_and_without_their_module() {
        let record = |name: &str| format!("{name}\n# Func Hash:\n23\n# Num Counters:\n1\n# Counter Values:\n4\n\n");
        let profile = [":ir\n".into(), record("_ZN1bE"), record("x-cgu.0;_ZN1aE"), record("y-cgu.0;_ZN1aE")].concat();
        assert_eq!(function_names(&profile), ["_ZN1aE", "_ZN1bE"]);
    }
}
