//! Reads the end of a file.

use std::fs::File;
use std::io::{Read, Result, Seek, SeekFrom};
use std::path::Path;

/// Returns the last `limit` bytes of a file as text, or the whole file if it is shorter. Empty if the file cannot be
/// read.
pub fn tail(path: &Path, limit: u64) -> String {
    String::from_utf8_lossy(&read_tail(path, limit).unwrap_or_default()).into_owned()
}

fn read_tail(path: &Path, limit: u64) -> Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let size = file.metadata()?.len();
    file.seek(SeekFrom::Start(size.saturating_sub(limit)))?;
    let mut bytes = Vec::new();
    // The file may still be growing.
    file.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("log");
        assert_eq!(tail(&file, 4), "");
        std::fs::write(&file, "one two").unwrap();
        assert_eq!((tail(&file, 3), tail(&file, 100)), ("two".into(), "one two".into()));
    }
}
