//! Installs Helm charts with the machine's `helm`.

use super::objects::{ManifestObject, ObjectId};
use crate::process;
use anyhow::{Context, Result, bail};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use kybern_authn::pki::write_private;
use kybern_client::transport::Selection;
use kybern_json::Value;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;

/// Timeout for an installation, including its hooks.
const TIMEOUT: Duration = Duration::from_secs(600);
/// A made-up `apiVersion` and `kind`, so that a Helm release can be recorded with an `ObjectId` like the objects in a
/// manifest.
const RELEASE_API_VERSION: &str = "helm.sh/v3";
const RELEASE_KIND: &str = "Release";
/// The group of k3s' HelmChart objects.
const HELM_CHART_GROUP: &str = "helm.cattle.io";
/// The URL prefix under which k3s serves charts from its `static` directory.
const STATIC_CHARTS: &str = "https://%{KUBERNETES_API}%/static/";

/// Fields of a HelmChart's spec that only affect how k3s runs `helm`.
const IGNORED_FIELDS: [&str; 9] = [
    "backOffLimit",
    "bootstrap",
    "createNamespace",
    "failurePolicy",
    "helmVersion",
    "jobImage",
    "podSecurityContext",
    "securityContext",
    "timeout",
];

/// A chart to install.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChartRelease {
    /// Name of the release.
    pub name: String,
    /// Namespace of the release.
    pub namespace: String,
    /// Path or URL of the chart, or its name in `repo`.
    pub chart: String,
    /// URL of the repository, or empty.
    pub repo: String,
    /// Version of the chart, or empty for the latest.
    pub version: String,
    /// A file with values for the chart.
    pub values_file: Option<PathBuf>,
    /// Additional values as YAML.
    pub values: String,
    /// Individual values, as for `helm --set`.
    pub set: BTreeMap<String, Value>,
    /// The chart's archive. If not empty, it is used instead of `chart`.
    pub archive: Vec<u8>,
}

impl ChartRelease {
    /// Returns the release for a chart in the manifests directory. The chart is a directory or an archive.
    pub fn from_file(path: &Path, values_file: Option<PathBuf>) -> Self {
        Self {
            name: release_name(path),
            namespace: "default".into(),
            chart: path.display().to_string(),
            values_file,
            ..Self::default()
        }
    }

    /// Reads a k3s HelmChart object. Charts that k3s would serve itself are looked up in `static_dir`.
    ///
    /// # Errors
    /// Fails if a field is invalid or unsupported.
    pub fn from_object(object: &ManifestObject, static_dir: &Path) -> Result<Self> {
        let spec = HelmChartSpec::deserialize(&object.content["spec"]).context("spec")?;
        if let Some(field) = spec.other_fields.keys().find(|field| !IGNORED_FIELDS.contains(&field.as_str())) {
            bail!("spec.{field} is not supported");
        }
        let chart = match spec.chart.strip_prefix(STATIC_CHARTS) {
            Some(file) if file.split('/').any(|part| part == "..") => bail!("spec.chart: must not contain .."),
            Some(file) => static_dir.join(file).display().to_string(),
            None => spec.chart,
        };
        if chart.is_empty() && spec.chart_content.is_empty() {
            bail!("spec.chart is missing");
        }
        // As in k3s, the chart is installed in the HelmChart's namespace by default.
        let namespaces = [&spec.target_namespace, &object.id.namespace];
        let namespace = namespaces.into_iter().find(|namespace| !namespace.is_empty()).cloned();
        Ok(Self {
            name: object.id.name.clone(),
            namespace: namespace.unwrap_or_else(|| "default".into()),
            chart,
            repo: spec.repo,
            version: spec.version,
            values_file: None,
            values: spec.values_content,
            set: spec.set,
            archive: STANDARD.decode(spec.chart_content.trim()).context("spec.chartContent")?,
        })
    }

    /// Returns the ID under which the release is recorded.
    pub fn id(&self) -> ObjectId {
        let (name, namespace) = (self.name.clone(), self.namespace.clone());
        ObjectId { api_version: RELEASE_API_VERSION.into(), kind: RELEASE_KIND.into(), namespace, name }
    }
}

/// The supported fields of a HelmChart's spec.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct HelmChartSpec {
    chart: String,
    chart_content: String,
    repo: String,
    version: String,
    target_namespace: String,
    values_content: String,
    set: BTreeMap<String, Value>,
    /// All other fields.
    #[serde(flatten)]
    other_fields: BTreeMap<String, Value>,
}

/// Returns true if the ID refers to a k3s HelmChart object.
pub fn is_helm_chart(id: &ObjectId) -> bool {
    id.kind == "HelmChart" && id.group() == HELM_CHART_GROUP
}

/// Returns true if the ID refers to a Helm release.
pub fn is_release(id: &ObjectId) -> bool {
    id.kind == RELEASE_KIND && id.api_version == RELEASE_API_VERSION
}

/// Selects the Secrets in which Helm keeps the revisions of a release.
pub fn select_release_secrets(id: &ObjectId) -> Selection {
    Selection {
        namespace: id.namespace.clone(),
        labels: format!("owner=helm,name={}", id.name),
        ..Selection::default()
    }
}

/// Returns the name of the release for a chart such as `web-1.2.3.tgz` or a directory `web`.
pub fn release_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let name = name.strip_suffix(".tgz").unwrap_or(&name);
    let is_version = |text: &str| {
        let mut numbers = text.splitn(3, '.');
        let is_number = |part: Option<&str>| part.is_some_and(|part| part.starts_with(|c: char| c.is_ascii_digit()));
        is_number(numbers.next()) && is_number(numbers.next()) && is_number(numbers.next())
    };
    let version_separator = name.match_indices('-').find(|(index, _)| is_version(&name[index + 1..]));
    name[..version_separator.map_or(name.len(), |(index, _)| index)].to_owned()
}

/// Returns the `helm` flag (`set` or `set-string`) and its argument for one value. As in k3s, strings stay strings,
/// except for `true`, `false` and `null`.
fn to_set_flag(key: &str, value: &Value) -> (&'static str, String) {
    match value {
        Value::String(text) if !["true", "false", "null"].contains(&text.to_lowercase().as_str()) => {
            ("set-string", format!("{key}={}", escape_commas(text)))
        }
        Value::String(text) => ("set", format!("{key}={text}")),
        other => ("set", format!("{key}={other}")),
    }
}

/// Escapes any commas that are not escaped yet, because `helm` would treat them as separators between values.
fn escape_commas(text: &str) -> String {
    let (mut escaped, mut follows_backslash) = (String::new(), false);
    for c in text.chars() {
        if c == ',' && !follows_backslash {
            escaped.push('\\');
        }
        escaped.push(c);
        follows_backslash = c == '\\' && !follows_backslash;
    }
    escaped
}

/// Runs `helm`.
#[derive(Debug, Clone)]
pub struct Helm {
    /// Path of the `helm` executable.
    pub program: PathBuf,
    /// Kubeconfig of an administrator.
    pub kubeconfig: PathBuf,
    /// Home directory for `helm`, which holds its caches and temporary files.
    pub home: PathBuf,
}

impl Helm {
    /// Installs or upgrades a release.
    ///
    /// # Errors
    /// Fails if `helm` is missing or reports an error.
    pub async fn install(&self, release: &ChartRelease) -> Result<()> {
        let mut files = TemporaryFiles::default();
        // Without `--reset-values`, helm reuses the previous values if none are given.
        let base_arguments = ["upgrade", "--install", "--create-namespace", "--reset-values"];
        let mut arguments: Vec<String> = base_arguments.map(str::to_owned).into();
        let mut add_flag = |name: &str, value: &str| {
            if !value.is_empty() {
                arguments.push(format!("--{name}={value}"));
            }
        };
        add_flag("namespace", &release.namespace);
        add_flag("repo", &release.repo);
        add_flag("version", &release.version);
        add_flag("history-max", "5");
        if let Some(file) = &release.values_file {
            add_flag("values", &file.display().to_string());
        }
        if !release.values.is_empty() {
            let file = self.home.join(format!("{}-{}.values.yaml", release.namespace, release.name));
            add_flag("values", &files.write(file, release.values.as_bytes())?);
        }
        for (key, value) in &release.set {
            let (name, value) = to_set_flag(key, value);
            add_flag(name, &value);
        }
        let mut chart = release.chart.clone();
        if !release.archive.is_empty() {
            let file = self.home.join(format!("{}-{}.tgz", release.namespace, release.name));
            chart = files.write(file, &release.archive)?;
        }
        arguments.extend(["--".to_owned(), release.name.clone(), chart]);
        self.run(&arguments).await
    }

    /// Uninstalls a release. Succeeds if the release does not exist.
    ///
    /// # Errors
    /// Fails like [`Self::install`].
    pub async fn uninstall(&self, id: &ObjectId) -> Result<()> {
        let namespace = format!("--namespace={}", id.namespace);
        match self.run(&["uninstall".into(), namespace, "--".into(), id.name.clone()]).await {
            Err(error) if error.to_string().contains("release: not found") => Ok(()),
            result => result,
        }
    }

    async fn run(&self, arguments: &[String]) -> Result<()> {
        let mut command = Command::new(&self.program);
        // A systemd service has no home directory, so helm would write its caches to the root directory.
        command.args(arguments).env("KUBECONFIG", &self.kubeconfig).env("HOME", &self.home);
        for (variable, directory) in [("CACHE", "cache"), ("CONFIG", "config"), ("DATA", "data")] {
            command.env(format!("HELM_{variable}_HOME"), self.home.join(directory));
        }
        process::run(command, TIMEOUT).await.map(drop)
    }
}

/// Private files that are removed when this value is dropped.
#[derive(Default)]
struct TemporaryFiles(Vec<PathBuf>);

impl TemporaryFiles {
    /// Writes a file, and returns its path.
    fn write(&mut self, path: PathBuf, content: &[u8]) -> Result<String> {
        let restrict_dir = true;
        write_private(&path, content, restrict_dir)?;
        let text = path.display().to_string();
        self.0.push(path);
        Ok(text)
    }
}

impl Drop for TemporaryFiles {
    fn drop(&mut self) {
        for path in &self.0 {
            let _ = std::fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::objects::parse;
    use super::*;
    use kybern_node_support::testing::write_program;

    #[test]
    fn releases_are_named_after_their_charts() {
        for (file, expected) in [
            ("/m/web-1.2.3.tgz", "web"),
            ("/m/kube-prometheus-stack-61.3.2-rc.1.tgz", "kube-prometheus-stack"),
            ("/m/redis-6.tgz", "redis-6"),
            ("/m/web", "web"),
        ] {
            assert_eq!(release_name(Path::new(file)), expected);
        }
    }

    #[test]
    fn k3s_helm_charts_become_releases() {
        let read = |spec: &str| {
            let header =
                "apiVersion: helm.cattle.io/v1\nkind: HelmChart\nmetadata: {name: web, namespace: kube-system}";
            let text = format!("{header}\nspec: {spec}");
            let object = parse(text.as_bytes()).unwrap().remove(0);
            assert!(is_helm_chart(&object.id));
            ChartRelease::from_object(&object, Path::new("/static"))
        };
        let spec = "{chart: stable/web, repo: 'https://r', targetNamespace: shop, set: {a: 1, b: 'x,y'}}";
        let release = read(spec).unwrap();
        assert_eq!((release.id().to_string(), release.chart.as_str()), ("Release shop/web".into(), "stable/web"));
        let flags: Vec<_> = release.set.iter().map(|(key, value)| to_set_flag(key, value)).collect();
        assert_eq!(flags, [("set", "a=1"), ("set-string", "b=x\\,y")].map(|(name, value)| (name, value.to_owned())));
        let local = read("{chart: 'https://%{KUBERNETES_API}%/static/charts/web.tgz'}").unwrap();
        assert_eq!((local.chart.as_str(), local.namespace.as_str()), ("/static/charts/web.tgz", "kube-system"));
        assert!(read("{chart: 'https://%{KUBERNETES_API}%/static/../web.tgz'}").is_err());
        assert!(read("{}").unwrap_err().to_string().contains("spec.chart is missing"));
        assert!(read("{chart: web, bootstrap: true}").is_ok());
        let unsupported = read("{chart: web, authSecret: {name: login}}").unwrap_err().to_string();
        assert_eq!(unsupported, "spec.authSecret is not supported");
    }

    #[tokio::test]
    async fn helm_gets_its_arguments_and_its_error_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("helm");
        let helm = Helm { program: program.clone(), kubeconfig: "/k".into(), home: dir.path().join("home") };
        let release = ChartRelease {
            name: "web".into(),
            namespace: "shop".into(),
            chart: "-x".into(),
            values: "a: 1\n".into(),
            ..ChartRelease::default()
        };
        assert!(helm.install(&release).await.unwrap_err().to_string().contains("helm is not installed"));
        let script = "#!/bin/sh\nlog=$(dirname \"$0\")/log\necho \"$KUBECONFIG $*\" > \"$log\"\n\
            cat \"$HOME\"/*.yaml >> \"$log\"\n\
            [ \"$1\" = upgrade ] || { echo 'Error: no\u{7}' >&2; exit 1; }\n";
        write_program(&program, script).unwrap();
        helm.install(&release).await.unwrap();
        let log = std::fs::read_to_string(dir.path().join("log")).unwrap();
        let expected =
            "/k upgrade --install --create-namespace --reset-values --namespace=shop --history-max=5 --values=";
        assert!(log.starts_with(expected), "{log}");
        assert!(log.contains(" -- web -x\n") && log.ends_with("a: 1\n"), "{log}");
        assert!(std::fs::read_dir(dir.path().join("home")).unwrap().next().is_none(), "the values file is removed");
        assert_eq!(helm.uninstall(&release.id()).await.unwrap_err().to_string(), "helm: no");
    }
}
