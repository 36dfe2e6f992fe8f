//! The administrator's settings for the proxy. They are in `kube-system`, where tenants cannot write.

use super::hosts::config_map_data;
use super::{AuthUrl, values};
use crate::object::Object;
use ipnet::IpNet;
use smol_str::SmolStr;

/// Namespace and name of the ConfigMap that holds the [`ProxyPolicy`].
pub const POLICY_CONFIG_MAP: (&str, &str) = ("kube-system", "kybern-ingress");

/// The peers that the proxy trusts, and the destinations that tenants may name. By default there are none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProxyPolicy {
    /// The peers whose forwarding headers are believed.
    pub trusted_proxies: Vec<IpNet>,
    /// The header with the client's address, if it is not `X-Forwarded-For`.
    pub client_address_header: Option<String>,
    /// The peers whose connections begin with a PROXY protocol header.
    pub proxy_protocol_sources: Vec<IpNet>,
    auth_urls: Vec<AuthUrl>,
    external_names: Vec<SmolStr>,
    /// A message for each key that is ignored.
    pub problems: Vec<String>,
}

impl ProxyPolicy {
    /// Reads the policy from its ConfigMap.
    pub fn from_object(config_map: &Object) -> Self {
        let mut policy = Self::default();
        for (key, value) in config_map_data(config_map) {
            if let Err(reason) = policy.set(&key, value.trim()) {
                policy.problems.push(format!("key {key} is ignored: it {reason}"));
            }
        }
        policy
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            "trusted-proxies" => self.trusted_proxies = values::ranges(value)?,
            "client-address-header" => self.client_address_header = Some(values::token(value)?),
            "proxy-protocol-sources" => self.proxy_protocol_sources = values::ranges(value)?,
            "allowed-auth-urls" => self.auth_urls = values::list(value, AuthUrl::parse)?,
            "allowed-external-names" => self.external_names = values::list(value, values::host)?,
            _ => return Err("is not a setting of the proxy".into()),
        }
        Ok(())
    }

    /// Checks that an object in `namespace` may use an authentication service. The query is not compared.
    ///
    /// # Errors
    /// A message with the remedy.
    pub fn check_auth_url(&self, url: &AuthUrl, namespace: &str) -> Result<(), String> {
        let without_query = |url: &AuthUrl| {
            let path = url.path.expand(|_| String::new());
            (url.tls, url.host.clone(), url.port, path.split('?').next().map(str::to_owned))
        };
        if url.service().is_some_and(|(own, _)| own == namespace)
            || self.auth_urls.iter().any(|allowed| without_query(allowed) == without_query(url))
        {
            return Ok(());
        }
        Err(format!(
            "auth-url names {}, which is not a Service of this namespace, so all requests are denied; {}",
            url.host,
            remedy("the URL to allowed-auth-urls")
        ))
    }

    /// Checks that an ExternalName Service with this external name may be a backend.
    ///
    /// # Errors
    /// A message with the remedy.
    pub fn check_external_name(&self, name: &str) -> Result<(), String> {
        let name = name.trim_end_matches('.');
        let matches = |allowed: &SmolStr| allowed.strip_prefix('*').map_or(allowed == name, |end| name.ends_with(end));
        if self.external_names.iter().any(matches) {
            return Ok(());
        }
        Err(format!("it is an ExternalName; {}", remedy("the name to allowed-external-names")))
    }
}

fn remedy(addition: &str) -> String {
    format!("an administrator can add {addition} in the ConfigMap {}/{}", POLICY_CONFIG_MAP.0, POLICY_CONFIG_MAP.1)
}
