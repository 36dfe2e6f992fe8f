//! Kubeconfig files: creates the administrator's kubeconfig from a server's keys, renews it in place, and loads the
//! kubeconfigs that commands use.

use crate::yaml::parse_yaml;
use anyhow::{Context, Result};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use kybern_api::certificates::renew_at;
use kybern_authn::pki::{self, ClusterKeys, write_private};
use kybern_client::http::HttpConfig;
use kybern_client::kubeconfig::Kubeconfig;
use kybern_json::Value;
use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// Path of the administrator's kubeconfig on a server.
pub const DEFAULT_PATH: &str = "/etc/kybern/kybern.yaml";

/// The kubeconfig files that a command uses: one path, or several separated by `:`, as in the KUBECONFIG environment
/// variable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KubeconfigPaths(Vec<PathBuf>);

impl FromStr for KubeconfigPaths {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        if Path::new(text).is_file() {
            return Ok(Self(vec![text.into()]));
        }
        let paths: Vec<PathBuf> = text.split(':').filter(|f| !f.is_empty()).map(PathBuf::from).collect();
        Ok(Self(if paths.is_empty() { vec![DEFAULT_PATH.into()] } else { paths }))
    }
}

impl KubeconfigPaths {
    /// Returns the connection settings for the current context's cluster.
    ///
    /// # Errors
    /// Fails if no file can be read, or if one is not a kubeconfig.
    pub fn connection(&self) -> Result<HttpConfig> {
        Ok(self.load()?.http_config()?)
    }

    /// Reads the files and merges them.
    ///
    /// # Errors
    /// Fails if no file can be read, or if one is not a kubeconfig.
    pub fn load(&self) -> Result<Kubeconfig> {
        let mut merged: Option<Kubeconfig> = None;
        for path in self.existing_paths() {
            let config = Kubeconfig::load(path).with_context(|| path.display().to_string())?;
            merged = Some(match merged {
                Some(first) => first.merge(config),
                None => config,
            });
        }
        Ok(merged.unwrap_or_default())
    }

    /// Returns the paths in the format of the KUBECONFIG environment variable.
    pub fn to_env_value(&self) -> OsString {
        self.0.iter().map(|path| path.as_os_str()).collect::<Vec<_>>().join(OsStr::new(":"))
    }

    /// Returns the first file that sets `current-context`, or the first path if none does.
    pub fn current_context_file(&self) -> &Path {
        let sets_context = |path: &&Path| Kubeconfig::load(path).is_ok_and(|config| !config.current_context.is_empty());
        self.existing_paths().into_iter().find(sets_context).unwrap_or(&self.0[0])
    }

    /// Returns the files that exist. If there are none, returns the first path, so that loading fails with an error
    /// that names it.
    fn existing_paths(&self) -> Vec<&Path> {
        let existing: Vec<&Path> = self.0.iter().map(PathBuf::as_path).filter(|path| path.exists()).collect();
        if existing.is_empty() { self.0.iter().take(1).map(PathBuf::as_path).collect() } else { existing }
    }
}

/// Writes the administrator's kubeconfig.
///
/// # Errors
/// Fails if the certificate cannot be created or the file cannot be written.
pub fn create(path: &Path, cluster: &str, server: &str, keys: &ClusterKeys, now: Timestamp) -> Result<()> {
    let kubeconfig = pki::Kubeconfig {
        cluster,
        server,
        ca: &keys.server_ca.trusted_pem(),
        user: "kybern-admin",
        identity: &keys.admin_certificate(now)?,
    };
    Ok(kubeconfig.write(path)?)
}

/// Sets the mode of a kubeconfig, which controls whether other users can read it.
///
/// # Errors
/// Fails if the file system returns an error.
pub fn set_mode(path: &Path, mode: u32) -> Result<()> {
    let error_context = || format!("cannot change the mode of {}", path.display());
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).with_context(error_context)
}

/// Creates the parent directory of a kubeconfig if it does not exist. `mode` is the file's mode: if it gives other
/// users any access, the directory is made accessible to them too.
///
/// # Errors
/// Fails if the file system returns an error.
pub fn create_parent_dir(path: &Path, mode: u32) -> Result<()> {
    let Some(dir) = path.parent() else { return Ok(()) };
    let dir_mode = if mode & 0o077 == 0 { 0o700 } else { 0o755 };
    let result = std::fs::DirBuilder::new().recursive(true).mode(dir_mode).create(dir);
    result.with_context(|| format!("cannot create {}", dir.display()))
}

/// Updates the credentials for a kubeconfig's current context, if that context points at this cluster. Replaces the
/// CAs, and renews the client certificate if it has passed 80 % of its lifetime or was not signed by the current CA.
/// Preserves everything else in the file. Returns true if the file was changed.
///
/// # Errors
/// Fails if the file cannot be read or written.
pub fn renew(path: &Path, keys: &ClusterKeys, now: Timestamp) -> Result<bool> {
    let mut config = read(path)?;
    if !renew_credentials(&mut config, keys, now)? {
        return Ok(false);
    }
    let permissions = std::fs::metadata(path)?.permissions();
    let restrict_dir = false;
    write_private(path, serde_saphyr::to_string(&config)?.as_bytes(), restrict_dir)?;
    std::fs::set_permissions(path, permissions)?;
    tracing::info!(path = %path.display(), "renewed the kubeconfig");
    Ok(true)
}

/// Appends `.old` to the kubeconfig's file name if the file is left over from a previous cluster, that is, if it has
/// this server's URL but an unknown CA. If both the CA and the URL differ, only logs a warning.
///
/// # Errors
/// Fails if the file cannot be read or renamed.
pub fn move_aside_if_stale(path: &Path, server: &str, keys: &ClusterKeys) -> Result<()> {
    if !path.exists() {
        return Ok(());
    }
    let mut config = read(path)?;
    let Some((_, cluster)) = current_cluster(&mut config) else { return Ok(()) };
    let Some(trusted_cas) = decode_base64(&cluster["certificate-authority-data"]) else { return Ok(()) };
    if contains_server_ca(&trusted_cas, keys) {
        return Ok(());
    }
    if cluster["server"] != server {
        tracing::warn!(path = %path.display(), "the kubeconfig belongs to another cluster; remove it and restart the server to create one for this cluster");
        return Ok(());
    }
    let mut old = path.as_os_str().to_owned();
    old.push(".old");
    std::fs::rename(path, &old).with_context(|| format!("cannot rename {}", path.display()))?;
    tracing::warn!(path = %path.display(), old = %Path::new(&old).display(), "replaced the kubeconfig of a previous cluster");
    Ok(())
}

fn read(path: &Path) -> Result<Value> {
    let error_context = || format!("cannot read {}", path.display());
    parse_yaml(&std::fs::read_to_string(path).with_context(error_context)?).with_context(error_context)
}

/// Returns the current context and its cluster.
fn current_cluster(config: &mut Value) -> Option<(Value, &mut Value)> {
    let current = text(&config["current-context"]);
    let context = named_entry(config, "contexts", &current)?["context"].clone();
    let cluster = named_entry(config, "clusters", &text(&context["cluster"]))?;
    Some((context, &mut cluster["cluster"]))
}

/// Returns true if one of the certificates in `pem` is a current or former server CA of this cluster.
fn contains_server_ca(pem: &str, keys: &ClusterKeys) -> bool {
    let is_cluster_ca = |certificate: &rustls::pki_types::CertificateDer<'_>| {
        keys.is_current_or_former_server_ca(&pki::fingerprint(certificate))
    };
    pki::certificates(pem).is_ok_and(|list| list.iter().any(is_cluster_ca))
}

/// Does the work of `renew` on a parsed kubeconfig. Returns true if it changed anything.
fn renew_credentials(config: &mut Value, keys: &ClusterKeys, now: Timestamp) -> Result<bool> {
    let Some((context, cluster)) = current_cluster(config) else { return Ok(false) };
    let trusted_cas = decode_base64(&cluster["certificate-authority-data"]);
    let Some(trusted_cas) = trusted_cas.filter(|pem| contains_server_ca(pem, keys)) else { return Ok(false) };
    let current_cas = keys.server_ca.trusted_pem();
    let mut changed = trusted_cas != current_cas;
    cluster["certificate-authority-data"] = STANDARD.encode(&current_cas).into();
    let Some(user) = named_entry(config, "users", &text(&context["user"])) else { return Ok(changed) };
    if let Some(chain) = decode_base64(&user["user"]["client-certificate-data"])
        && needs_renewal(&chain, keys, now)
        && let Some(issued) = keys.reissue_client_certificate(&chain, now)?
    {
        user["user"]["client-certificate-data"] = STANDARD.encode(&issued.chain).into();
        user["user"]["client-key-data"] = STANDARD.encode(&issued.key).into();
        changed = true;
    }
    Ok(changed)
}

/// Returns true if a certificate must be replaced. The last certificate of its chain is the CA that signed it.
fn needs_renewal(chain: &str, keys: &ClusterKeys, now: Timestamp) -> bool {
    let Ok(certificates) = pki::certificates(chain) else { return false };
    let signed_by_current_ca = certificates.last().is_some_and(|ca| ca == keys.client_ca.der());
    let validity = certificates.first().and_then(|leaf| pki::validity(leaf).ok());
    // `now` is before `not_before` if the clock has been set back since the certificate was issued.
    !signed_by_current_ca
        || validity.is_some_and(|(not_before, not_after)| now < not_before || renew_at(not_before, not_after) <= now)
}

fn named_entry<'a>(config: &'a mut Value, list: &str, name: &str) -> Option<&'a mut Value> {
    config[list].as_array_mut()?.iter_mut().find(|e| e["name"] == name)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn decode_base64(value: &Value) -> Option<String> {
    String::from_utf8(STANDARD.decode(value.as_str()?).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR: i64 = 365 * 86_400;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(1_900_000_000 + seconds).unwrap()
    }

    fn read_ca_and_client_certificate(path: &Path) -> (String, String) {
        let config = Kubeconfig::load(path).unwrap();
        let decode_field = |data: &Option<String>| decode_base64(&data.clone().unwrap().into()).unwrap();
        let user = &config.users[0].entry.user;
        (
            decode_field(&config.clusters[0].entry.cluster.certificate_authority_data),
            decode_field(&user.client_certificate_data),
        )
    }

    #[test]
    fn a_kubeconfig_is_renewed_before_it_expires_and_during_a_ca_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config");
        let keys = ClusterKeys::create(at(0)).unwrap();
        create(&path, "kybern", "https://10.0.0.1:6443", &keys, at(0)).unwrap();
        let first = read_ca_and_client_certificate(&path);
        assert!(!renew(&path, &keys, at(YEAR / 2)).unwrap(), "the certificate is not yet due for renewal");
        assert!(renew(&path, &keys, at(-YEAR / 2)).unwrap(), "the clock was set back");
        assert!(renew(&path, &keys, at(2 * YEAR)).unwrap(), "expired certificates are renewed too");
        let second = read_ca_and_client_certificate(&path);
        assert!(second.0 == first.0 && second.1 != first.1);
        assert_eq!(Kubeconfig::load(&path).unwrap().clusters[0].entry.cluster.server, "https://10.0.0.1:6443");
        let announced_keys = keys.announce_new_cas("a", at(2 * YEAR)).unwrap();
        assert!(renew(&path, &announced_keys, at(2 * YEAR)).unwrap());
        assert_eq!(
            read_ca_and_client_certificate(&path),
            (announced_keys.server_ca.trusted_pem(), second.1.clone()),
            "both CAs are trusted, and the client certificate is unchanged"
        );
        let switched_keys = announced_keys.switch_to_new_keys().unwrap();
        assert!(renew(&path, &switched_keys, at(2 * YEAR)).unwrap());
        assert_ne!(read_ca_and_client_certificate(&path).1, second.1);
        let final_keys = switched_keys.drop_old_keys().unwrap();
        assert!(renew(&path, &final_keys, at(2 * YEAR)).unwrap() && !renew(&path, &final_keys, at(2 * YEAR)).unwrap());
        assert_eq!(read_ca_and_client_certificate(&path).0, final_keys.server_ca.trusted_pem());
        Kubeconfig::load(&path).unwrap().http_config().expect("a usable connection");
    }

    #[test]
    fn only_the_kubeconfig_of_a_previous_cluster_at_this_address_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config");
        let (keys, other_keys) = (ClusterKeys::create(at(0)).unwrap(), ClusterKeys::create(at(0)).unwrap());
        move_aside_if_stale(&path, "https://h:1", &keys).expect("a missing file is not an error");
        for (owner, address, is_kept) in
            [(&keys, "h:1", true), (&other_keys, "elsewhere:1", true), (&other_keys, "h:1", false)]
        {
            create(&path, "c", &format!("https://{address}"), owner, at(0)).unwrap();
            move_aside_if_stale(&path, "https://h:1", &keys).unwrap();
            assert_eq!(path.exists(), is_kept, "{address}");
        }
        assert!(dir.path().join("config.old").exists());
    }

    #[test]
    fn several_files_are_merged_as_in_kubectl() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = (dir.path().join("a"), dir.path().join("b"));
        let keys = ClusterKeys::create(at(0)).unwrap();
        create(&a, "a", "https://a:1", &keys, at(0)).unwrap();
        create(&b, "b", "https://b:1", &keys, at(0)).unwrap();
        let server = |text: &str| text.parse::<KubeconfigPaths>().unwrap().connection().map(|c| c.servers[0].clone());
        let (a, b) = (a.display(), b.display());
        assert_eq!(server(&format!("{a}:{b}")).unwrap(), "https://a:1");
        assert_eq!(server(&format!("/nonexistent:{b}:")).unwrap(), "https://b:1");
        let error = format!("{:#}", server("/nonexistent:/neither").unwrap_err());
        assert!(error.contains("/nonexistent"), "{error}");
        assert_eq!("".parse(), Ok(KubeconfigPaths(vec![DEFAULT_PATH.into()])), "an empty KUBECONFIG counts as unset");
    }

    #[test]
    fn other_clusters_and_other_entries_are_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config");
        let (keys, other_keys) = (ClusterKeys::create(at(0)).unwrap(), ClusterKeys::create(at(0)).unwrap());
        create(&path, "c", "https://h:1", &other_keys, at(0)).unwrap();
        let before = std::fs::read_to_string(&path).unwrap();
        assert!(!renew(&path, &keys, at(5 * YEAR)).unwrap(), "the file belongs to another cluster");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), before);
        create(&path, "c", "https://h:1", &keys, at(0)).unwrap();
        let mut config: Value = serde_saphyr::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
        config["preferences"] = kybern_json::json!({"colors": true});
        config["users"].as_array_mut().unwrap().push(kybern_json::json!({"name": "x", "user": {"token": "t"}}));
        assert!(renew_credentials(&mut config, &keys, at(5 * YEAR)).unwrap());
        assert_eq!(
            (&config["preferences"]["colors"], &config["users"][1]["user"]["token"]),
            (&true.into(), &"t".into())
        );
        let mut broken = kybern_json::json!({"current-context": "none"});
        assert!(!renew_credentials(&mut broken, &keys, at(0)).unwrap());
    }
}
