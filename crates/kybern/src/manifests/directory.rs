//! Reads a server's manifests directory, whose manifests and Helm charts are applied to the cluster automatically.

use super::helm::release_name;
use crate::config::SKIP_SUFFIX;
use anyhow::{Context, Result, bail};
use kybern_api::environment::{IdGenerator, SystemIdGenerator};
use kybern_authn::pki::write_private;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Maximum size of a file or chart in bytes.
const MAX_SIZE: u64 = 32 << 20;
/// Maximum number of files in the directory.
const MAX_FILES: usize = 10_000;
/// Maximum depth of subdirectories. The limit also stops symlink loops.
const MAX_DEPTH: usize = 8;
/// File name suffix of a chart's values file, which is in the same directory as the chart.
const VALUES_SUFFIX: &str = ".values.yaml";
/// The file that makes a directory a chart.
const CHART_FILE: &str = "Chart.yaml";

/// A manifest or a chart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestFile {
    /// Path of the file, or of the chart's directory.
    pub path: PathBuf,
    /// True for a Helm chart.
    pub is_chart: bool,
    /// File with values for the chart.
    pub values: Option<PathBuf>,
    /// Hash of the content.
    pub hash: String,
    /// Time of the last change, in milliseconds since the Unix epoch.
    pub modified: i64,
}

impl ManifestFile {
    /// Returns the content of a manifest.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or if its content no longer matches `hash`, which can mean that it is being
    /// written.
    pub fn read(&self) -> Result<Vec<u8>> {
        let content = fs::read(&self.path)?;
        let mut digest = FileDigest::default();
        digest.add_content(&content);
        if hex::encode(digest.hash.finalize()) != self.hash {
            bail!("it changed while it was being read");
        }
        Ok(content)
    }
}

/// The content of the directory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DirectoryContent {
    /// The files, keyed by their path relative to the directory.
    pub files: BTreeMap<String, ManifestFile>,
    /// Paths that are not applied, but whose objects are not deleted either: files and directories with a `.skip` file,
    /// empty manifests, and files that cannot be read.
    skipped: BTreeSet<String>,
    /// All directories that have to be watched.
    pub directories: Vec<PathBuf>,
}

impl DirectoryContent {
    /// Reads the directory with its subdirectories.
    ///
    /// # Errors
    /// Fails if a directory cannot be read, because it is then unknown which files exist.
    pub fn read(root: &Path) -> Result<Self> {
        let mut content = Self::default();
        content.add_directory(root, "", 0)?;
        let skipped = &content.skipped;
        content.files.retain(|name, _| !contains_path_or_parent(skipped, name));
        Ok(content)
    }

    /// Returns true if a file is skipped: it is not applied, but its objects are not deleted either.
    pub fn is_skipped(&self, name: &str) -> bool {
        contains_path_or_parent(&self.skipped, name)
    }

    fn add_directory(&mut self, directory: &Path, prefix: &str, depth: usize) -> Result<()> {
        let error_context = || format!("cannot read {}", directory.display());
        self.directories.push(directory.to_owned());
        for entry in fs::read_dir(directory).with_context(error_context)? {
            let path = entry.with_context(error_context)?.path();
            let Some(file_name) = path.file_name().and_then(|name| name.to_str()) else { continue };
            let name = format!("{prefix}{file_name}");
            if let Some(skipped) = name.strip_suffix(SKIP_SUFFIX) {
                self.skipped.insert(skipped.to_owned());
            } else if path.is_dir() && !path.join(CHART_FILE).is_file() {
                if depth < MAX_DEPTH && !file_name.starts_with('.') {
                    self.add_directory(&path, &format!("{name}/"), depth + 1)?;
                }
            } else if let Some(kind) = classify_file(&path, file_name) {
                self.add_file(name, path, kind == FileKind::Chart)?;
            } else if !path.exists() {
                // A dangling symlink. It may point to a directory on a disk that is not mounted yet.
                self.skipped.insert(name);
            }
        }
        Ok(())
    }

    fn add_file(&mut self, name: String, path: PathBuf, is_chart: bool) -> Result<()> {
        if self.files.len() + self.skipped.len() >= MAX_FILES {
            bail!("the manifests directory has more than {MAX_FILES} files");
        }
        let values = path.with_file_name(format!("{}{VALUES_SUFFIX}", release_name(&path)));
        let values = Some(values).filter(|values| is_chart && values.is_file());
        let mut digest = FileDigest::default();
        let hash_result =
            digest.add_path(&path, 0).and_then(|()| values.iter().try_for_each(|values| digest.add_path(values, 0)));
        self.directories.append(&mut digest.directories);
        match hash_result {
            // An empty manifest is probably an accident, so its objects must be kept: `command > file` truncates the
            // file first, and leaves it empty if the command fails.
            Ok(()) if !is_chart && digest.size == 0 => {
                self.skipped.insert(name);
            }
            Ok(()) => {
                let (hash, modified) = (hex::encode(digest.hash.finalize()), digest.modified);
                self.files.insert(name, ManifestFile { path, is_chart, values, hash, modified });
            }
            Err(error) => {
                tracing::warn!("cannot read the manifest {name}: {error:#}");
                self.skipped.insert(name);
            }
        }
        Ok(())
    }
}

/// Returns true if `--disable NAME` applies to a file. As in k3s, NAME is the file name without its extension, or the
/// path of a parent directory. For a chart archive, NAME can also be the name of its Helm release.
pub fn matches_disable_name(file: &str, name: &str) -> bool {
    let path = Path::new(file);
    let is_inside = file.strip_prefix(name).is_some_and(|rest| rest.starts_with('/'));
    is_inside
        || path.file_stem().is_some_and(|stem| stem == name)
        || (file.ends_with(".tgz") && release_name(path) == name)
}

/// Returns true if a file or one of its parent directories is in `names`.
fn contains_path_or_parent(names: &BTreeSet<String>, file: &str) -> bool {
    names.contains(file) || file.match_indices('/').any(|(end, _)| names.contains(&file[..end]))
}

/// The kinds of files that are applied to the cluster.
#[derive(PartialEq, Eq)]
enum FileKind {
    Manifest,
    Chart,
}

/// Returns the kind of a file, or None if it is neither a manifest nor a chart.
fn classify_file(path: &Path, name: &str) -> Option<FileKind> {
    if name.starts_with('.') || name.ends_with(VALUES_SUFFIX) {
        return None;
    }
    if path.is_dir() {
        return Some(FileKind::Chart);
    }
    match path.extension()?.to_str()? {
        "yaml" | "yml" | "json" => Some(FileKind::Manifest),
        "tgz" => Some(FileKind::Chart),
        _ => None,
    }
}

/// Hashes files and directories, and finds the time of their last change.
#[derive(Default)]
struct FileDigest {
    hash: Sha256,
    modified: i64,
    size: u64,
    directories: Vec<PathBuf>,
}

impl FileDigest {
    fn add_path(&mut self, path: &Path, depth: usize) -> Result<()> {
        let metadata = fs::metadata(path)?;
        let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        self.modified = self.modified.max(i64::try_from(modified.as_millis())?);
        self.size += metadata.len();
        if self.size > MAX_SIZE || depth > MAX_DEPTH {
            bail!("it is larger than {} MiB, or has too many subdirectories", MAX_SIZE >> 20);
        }
        if depth > 0 {
            self.hash.update(path.file_name().unwrap_or_default().as_encoded_bytes());
            self.hash.update([0_u8]);
        }
        if metadata.is_dir() {
            self.directories.push(path.to_owned());
            let entries = fs::read_dir(path)?.map(|entry| Ok(entry?.path()));
            let mut entries = entries.collect::<Result<Vec<PathBuf>>>()?;
            entries.sort();
            return entries.iter().try_for_each(|entry| self.add_path(entry, depth + 1));
        }
        if !metadata.is_file() {
            bail!("it is neither a file nor a directory");
        }
        self.add_content(&fs::read(path)?);
        Ok(())
    }

    fn add_content(&mut self, content: &[u8]) {
        self.hash.update((content.len() as u64).to_be_bytes());
        self.hash.update(content);
    }
}

/// Creates the manifests directory if it is missing, and returns the directory's ID, a random UID that is stored in a
/// file next to the directory. A newly created directory gets a new ID. That way, if the old directory was lost (for
/// example in a disk failure), its files do not count as deliberately removed, and their objects are kept.
///
/// # Errors
/// Fails if the file system returns an error.
pub fn create_or_read_id(root: &Path) -> Result<String> {
    let id_file = root.with_extension("id");
    if root.is_dir()
        && let Ok(id) = fs::read_to_string(&id_file)
    {
        return Ok(id);
    }
    let error_context = || format!("cannot create {}", root.display());
    fs::DirBuilder::new().recursive(true).mode(0o700).create(root).with_context(error_context)?;
    let id = SystemIdGenerator.uid();
    let restrict_dir = false;
    write_private(&id_file, id.as_bytes(), restrict_dir)?;
    Ok(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, files: &[(&str, &str)]) {
        for (name, content) in files {
            let path = root.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }

    #[test]
    fn manifests_and_charts_are_found() {
        let dir = tempfile::tempdir().unwrap();
        write(
            dir.path(),
            &[
                ("a.yaml", "a"),
                ("sub/b.json", "b"),
                ("notes.txt", ""),
                (".c.yaml.swp", ""),
                (".d.yaml", ""),
                ("e.yaml", ""),
                ("e.yaml.skip", ""),
                ("chart/Chart.yaml", "name: chart"),
                ("chart/templates/x.yaml", "x"),
                ("chart.values.yaml", "v: 1"),
                ("web-1.2.3.tgz", ""),
            ],
        );
        let content = DirectoryContent::read(dir.path()).unwrap();
        let is_chart_by_name: Vec<_> =
            content.files.iter().map(|(name, file)| (name.as_str(), file.is_chart)).collect();
        assert_eq!(
            is_chart_by_name,
            [("a.yaml", false), ("chart", true), ("sub/b.json", false), ("web-1.2.3.tgz", true)]
        );
        assert_eq!(content.skipped, ["e.yaml".to_owned()].into());
        let mut watched_directories = content.directories.clone();
        watched_directories.sort();
        let expected = ["", "chart", "chart/templates", "sub"].map(|name| dir.path().join(name));
        assert_eq!(watched_directories, expected);
        let chart = &content.files["chart"];
        assert_eq!(chart.values, Some(dir.path().join("chart.values.yaml")));
        write(dir.path(), &[("chart.values.yaml", "v: 2")]);
        let changed = DirectoryContent::read(dir.path()).unwrap();
        assert_ne!(changed.files["chart"].hash, chart.hash, "new values are a new version of the chart");
        assert_eq!(changed.files["a.yaml"].hash, content.files["a.yaml"].hash);
    }

    #[test]
    fn temporarily_unavailable_files_do_not_count_as_removed() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &[("a.yaml", "a"), ("empty.yaml", ""), ("off/b.yaml", "b"), ("off.skip", "")]);
        std::os::unix::fs::symlink("/nonexistent", dir.path().join("disk")).unwrap();
        let content = DirectoryContent::read(dir.path()).unwrap();
        assert_eq!(content.files.keys().map(String::as_str).collect::<Vec<_>>(), ["a.yaml"]);
        for name in ["empty.yaml", "off/b.yaml", "disk", "disk/apps/c.yaml"] {
            assert!(content.is_skipped(name), "{name}");
        }
        assert!(!content.is_skipped("disk.yaml") && !content.is_skipped("removed/c.yaml"));
        assert_eq!(content.files["a.yaml"].read().unwrap(), b"a");
        write(dir.path(), &[("a.yaml", "")]);
        assert!(content.files["a.yaml"].read().is_err(), "the file has changed since it was hashed");
    }

    #[test]
    fn a_new_directory_has_a_new_id() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("manifests");
        let id = create_or_read_id(&root).unwrap();
        assert_eq!(create_or_read_id(&root).unwrap(), id);
        fs::remove_dir(&root).unwrap();
        assert_ne!(create_or_read_id(&root).unwrap(), id);
    }

    #[test]
    fn disable_matches_file_names_as_in_k3s() {
        for file in ["web.yaml", "shop/web.json", "web/pods.yaml", "web", "web-1.2.3.tgz"] {
            assert!(matches_disable_name(file, "web") && !matches_disable_name(file, ""), "{file}");
        }
        for file in ["website.yaml", "website/pods.yaml", "shop/web/pods.yaml", "web-1.2.3.yaml"] {
            assert!(!matches_disable_name(file, "web"), "{file}");
        }
    }
}
