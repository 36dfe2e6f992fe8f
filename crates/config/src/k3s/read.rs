//! Reads k3s' settings. In rising precedence, they come from its service's environment file, its configuration file,
//! that file's drop-in directory and the flags in its systemd unit.

use super::{Values, parse_bool};
use crate::file::{describe_error, parse_untyped, read_text};
use anyhow::{Context, Result, anyhow, bail, ensure};
use kybern_json::Map;
use kybern_node_support::settings_file::{self, without_empty_end};
use serde::de::{Deserializer, MapAccess, Visitor};
use std::path::{Path, PathBuf};

const CONFIG_FILE: &str = "/etc/rancher/k3s/config.yaml";
const UNIT_FILE: &str = "/etc/systemd/system/k3s.service";
const DATA_DIR: &str = "/var/lib/rancher/k3s";

/// Short flags and environment variables (without `K3S_`), with the keys that they stand for.
const ALIASES: [(&str, &str); 10] = [
    ("c", "config"),
    ("config-file", "config"),
    ("d", "data-dir"),
    ("i", "node-ip"),
    ("kubeconfig-mode", "write-kubeconfig-mode"),
    ("kubeconfig-output", "write-kubeconfig"),
    ("o", "write-kubeconfig"),
    ("s", "server"),
    ("t", "token"),
    ("url", "server"),
];

/// The settings of a k3s server.
pub struct K3sSettings {
    pub(super) values: Values,
    /// The path of k3s' configuration file, which need not exist.
    pub config_file: PathBuf,
    /// The files that were read.
    pub files: Vec<PathBuf>,
}

impl K3sSettings {
    /// Reads the settings from the given files, or else from k3s' default ones.
    ///
    /// # Errors
    /// Fails if a file is invalid, or if a given file is missing.
    pub fn read(config: Option<&Path>, unit: Option<&Path>) -> Result<Self> {
        for path in config.into_iter().chain(unit) {
            ensure!(path.exists() || path.with_added_extension("d").exists(), "there is no file {}", path.display());
        }
        let unit = unit.unwrap_or(Path::new(UNIT_FILE));
        let mut files = with_drop_ins(unit, &["conf"])?;
        let unit_text = files.iter().map(|file| read_text(file)).collect::<Result<Vec<_>>>()?.join("\n");
        let mut flags = parse_unit(&unit_text).with_context(|| unit.display().to_string())?;
        let environment_file = unit.with_added_extension("env");
        let mut environment = parse_environment(&read_text(&environment_file)?);
        files.push(environment_file);
        let configured = environment.remove("config").or(flags.remove("config")).and_then(|mut paths| paths.pop());
        let config_file = config.unwrap_or(Path::new(configured.as_deref().unwrap_or(CONFIG_FILE)));
        let mut values = Values::new();
        for file in with_drop_ins(config_file, &["yaml", "yml"])? {
            merge_file(&read_text(&file)?, &mut values).with_context(|| file.display().to_string())?;
            files.push(file);
        }
        for (key, items) in flags {
            values.entry(key).or_default().extend(items);
        }
        environment.append(&mut values);
        files.retain(|file| file.exists());
        Ok(Self { values: environment, config_file: std::path::absolute(config_file)?, files })
    }

    /// Returns the value of a setting, unless it is empty.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key)?.last().map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns k3s' data directory.
    pub fn data_dir(&self) -> &Path {
        Path::new(self.get("data-dir").unwrap_or(DATA_DIR))
    }

    /// Returns true if the server is also a node.
    pub fn has_agent(&self) -> bool {
        self.get("disable-agent").and_then(parse_bool) != Some(true)
    }
}

/// Returns `file`, followed by the files in `FILE.d` that have one of the extensions.
fn with_drop_ins(file: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>> {
    let (dir, mut files) = (file.with_added_extension("d"), vec![file.to_owned()]);
    if dir.exists() {
        for entry in dir.read_dir().with_context(|| format!("cannot read {}", dir.display()))? {
            let path = entry?.path();
            let extension = path.extension().unwrap_or_default();
            if path.is_file() && extensions.iter().any(|known| extension.eq_ignore_ascii_case(known)) {
                files.push(path);
            }
        }
    }
    files[1..].sort();
    Ok(files)
}

fn full_key(key: &str) -> String {
    ALIASES.iter().find(|(alias, _)| *alias == key).map_or(key, |(_, full)| full).to_owned()
}

fn parse_environment(text: &str) -> Values {
    let parse_line = |line: &str| {
        let (name, value) = line.trim().split_once('=').filter(|(name, _)| !name.starts_with(['#', ';']))?;
        let key = name.strip_prefix("K3S_").map(|name| full_key(&name.to_lowercase().replace('_', "-")));
        Some((key.unwrap_or_else(|| format!("${name}")), vec![value.trim_matches(['"', '\'']).to_owned()]))
    };
    text.lines().filter_map(parse_line).collect()
}

/// Returns the flags in the unit's last `ExecStart`.
fn parse_unit(text: &str) -> Result<Values> {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])).collect();
    let text = (lines.join("\n") + "\n").replace("\\\n", " ");
    let command = text.lines().rev().find_map(|line| line.strip_prefix("ExecStart=")).unwrap_or_default();
    let words = shlex::split(command).context("ExecStart has a quote that is not closed")?;
    let (mut words, mut flags) = (words.into_iter().skip(1).peekable(), Values::new());
    while let Some(word) = words.next() {
        let flag = word.trim_start_matches('-');
        let (key, value) = match flag.split_once('=') {
            _ if word == "server" => continue,
            _ if flag == word => {
                bail!("ExecStart must be `k3s server` with flags; pass a corrected copy with --k3s-unit")
            }
            Some((key, value)) => (key, value.to_owned()),
            // The value of `--kubelet-arg` and its like may begin with dashes.
            None if flag.ends_with("-arg") => (flag, words.next().unwrap_or_default()),
            None if flag == "debug" => (flag, "true".into()),
            None => (flag, words.next_if(|next| !next.starts_with('-')).unwrap_or_else(|| "true".into())),
        };
        flags.entry(full_key(key)).or_default().push(value);
    }
    Ok(flags)
}

/// Adds a file's settings to `values`. A key replaces earlier values, unless it ends in `+`.
pub(super) fn merge_file(text: &str, values: &mut Values) -> Result<()> {
    let text = without_empty_end(text);
    let untyped = parse_untyped(text)?;
    if untyped.is_empty() {
        return Ok(());
    }
    serde_saphyr::with_deserializer_from_str_with_options(text, settings_file::options(), |parser| {
        parser.deserialize_map(TextVisitor { untyped: &untyped, values })
    })
    .map_err(|error| anyhow!(describe_error(&error, text)))
}

/// Reads all values as text, so that `0644` stays as it is written.
struct TextVisitor<'a> {
    untyped: &'a Map,
    values: &'a mut Values,
}

impl<'de> Visitor<'de> for TextVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("keys with values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            let items = self.values.entry(full_key(key.trim_end_matches('+'))).or_default();
            if !key.ends_with('+') {
                items.clear();
            }
            if self.untyped.get(&key).is_some_and(|value| value.is_array()) {
                items.extend(map.next_value::<Vec<String>>()?);
            } else {
                items.extend(map.next_value::<Option<String>>()?);
            }
        }
        Ok(())
    }
}
