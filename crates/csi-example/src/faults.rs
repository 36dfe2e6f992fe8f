//! Faults on request, for tests of what uses the driver.
//!
//! A file `faults/METHOD` in the driver's directory asks for one, for example `faults/NodeStageVolume` with the content
//! `crash`. The faults `hang` and `late` last as long as the file exists, and all others happen once.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Interval between looks at the file that delays an answer.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A fault in a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The driver never answers.
    Hang,
    /// The call fails without an effect.
    Fail,
    /// The driver dies after the effect and before the answer.
    Crash,
    /// The answer follows the effect only when the file has been removed.
    Late,
}

/// The requested faults.
#[derive(Debug)]
pub struct Faults {
    dir: PathBuf,
}

impl Faults {
    /// Creates the reader for a driver's directory.
    pub fn new(data: &Path) -> Self {
        Self { dir: data.join("faults") }
    }

    /// Returns the fault for a call, if there is one.
    pub fn take(&self, method: &str) -> Option<Fault> {
        let file = self.dir.join(method);
        let fault = match std::fs::read_to_string(&file).ok()?.trim() {
            "hang" => return Some(Fault::Hang),
            "late" => return Some(Fault::Late),
            "fail" => Fault::Fail,
            "crash" => Fault::Crash,
            unknown => {
                tracing::warn!(file = %file.display(), fault = unknown, "expected hang, fail, crash or late");
                return None;
            }
        };
        // Of two calls at the same time, only one removes the file.
        std::fs::remove_file(&file).ok().map(|()| fault)
    }

    /// Delays the answer to a call until the file is removed. Tests find the number of delayed calls in
    /// `faults/METHOD.delayed`, which has a line for each.
    pub async fn delay(&self, method: &str) {
        let (file, list) = (self.dir.join(method), self.dir.join(format!("{method}.delayed")));
        let result = File::options().create(true).append(true).open(&list).and_then(|mut list| list.write_all(b"x\n"));
        if let Err(error) = result {
            tracing::warn!(file = %list.display(), %error, "cannot list a delayed call");
        }
        while file.exists() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fail_and_crash_happen_once_but_hang_and_late_persist() {
        let dir = tempfile::tempdir().unwrap();
        let faults = Faults::new(dir.path());
        assert_eq!(faults.take("CreateVolume"), None);
        std::fs::create_dir(dir.path().join("faults")).unwrap();
        for (content, expected) in [
            ("fail\n", [Some(Fault::Fail), None]),
            ("crash", [Some(Fault::Crash), None]),
            ("hang", [Some(Fault::Hang), Some(Fault::Hang)]),
            ("late", [Some(Fault::Late), Some(Fault::Late)]),
            ("burn", [None, None]),
        ] {
            std::fs::write(dir.path().join("faults/CreateVolume"), content).unwrap();
            assert_eq!([faults.take("CreateVolume"), faults.take("CreateVolume")], expected, "{content}");
        }
    }

    #[tokio::test]
    async fn delayed_calls_return_when_the_fault_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (faults, file) = (Faults::new(dir.path()), dir.path().join("faults/CreateVolume"));
        std::fs::create_dir(dir.path().join("faults")).unwrap();
        std::fs::write(&file, "late").unwrap();
        let calls = async { tokio::join!(faults.delay("CreateVolume"), faults.delay("CreateVolume")) };
        let removal = async {
            while std::fs::read_to_string(file.with_extension("delayed")).unwrap_or_default() != "x\nx\n" {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            std::fs::remove_file(&file).unwrap();
        };
        tokio::join!(calls, removal);
    }
}
