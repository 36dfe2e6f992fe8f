//! The custom resource of the operators in `tests/clients`. An operator answers a Greeting: the status repeats its text
//! and names the operator's pod.

use crate::{Kubectl, Namespace, ensure, eventually, run};
use anyhow::Result;
use serde_json::{Value, json};

/// Returns the image with the operators, or None if the cluster does not have it.
pub fn operators_image() -> Option<String> {
    let image = std::env::var("KYBERN_OPERATORS").ok();
    if image.is_none() {
        eprintln!("skipped: KYBERN_OPERATORS is not set to the operator image");
    }
    image
}

/// Greetings in a separate API group for one test. Dropping this value deletes them and the group's cluster-scoped
/// objects.
#[derive(Debug)]
pub struct Greetings {
    group: String,
    namespace: String,
    client: Kubectl,
}

impl Greetings {
    /// Uses the API group `PREFIX.example.com`. Nothing is created yet.
    pub fn new(prefix: &str, ns: &Namespace) -> Self {
        Self { group: format!("{prefix}.example.com"), namespace: ns.name().to_owned(), client: ns.client() }
    }

    /// Returns the API group.
    pub fn group(&self) -> &str {
        &self.group
    }

    /// Returns the name of the operator's cluster-scoped objects: its webhook configurations and its ClusterRole.
    pub fn registration(&self) -> String {
        format!("{}.example.com", self.namespace)
    }

    /// Returns the plural with the group, for kubectl.
    pub fn plural(&self) -> String {
        format!("greetings.{}", self.group)
    }

    /// Creates the CustomResourceDefinition.
    ///
    /// # Panics
    /// If it is not established within 30 seconds.
    pub fn define(&self) {
        let definition = include_str!("../charts/greetings/crds/greetings.yaml");
        let definition = definition.replace("greetings.example.com", &self.group);
        run(&["create", "-f", "-"], Some(&definition)).expect("the definition");
        let crd = format!("crd/{}", self.plural());
        run(&["wait", "--for=condition=Established", &crd, "--timeout=30s"], None).expect("an established definition");
    }

    fn manifest(&self, name: &str, text: &str) -> String {
        let api_version = format!("{}/v1", self.group);
        json!({"apiVersion": api_version, "kind": "Greeting", "metadata": {"name": name}, "spec": {"text": text}})
            .to_string()
    }

    /// Creates a Greeting in a server-side dry run. Returns it with the webhooks' changes.
    ///
    /// # Errors
    /// If it is rejected.
    pub fn try_create(&self, text: &str) -> Result<Value> {
        let args = ["create", "--dry-run=server", "-o", "json", "-f", "-"];
        Ok(serde_json::from_str(&self.client.run(&args, Some(&self.manifest("trial", text)))?)?)
    }

    /// Creates a Greeting, and retries until the webhooks allow it. Each API server picks up their certificate
    /// independently.
    ///
    /// # Panics
    /// After a minute, with the last error.
    pub fn create(&self, name: &str, text: &str) {
        let manifest = self.manifest(name, text);
        eventually("a Greeting is created", || self.client.run(&["create", "-f", "-"], Some(&manifest)));
    }

    /// Waits until Greetings with this text are rejected with a message that contains `reason`.
    ///
    /// # Panics
    /// After a minute, with the last response.
    pub fn wait_until_rejected(&self, text: &str, reason: &str) {
        eventually(&format!("a Greeting {text:?} is rejected with: {reason}"), || {
            let response = match self.try_create(text) {
                Ok(accepted) => format!("accepted: {accepted}"),
                Err(error) => format!("{error:#}"),
            };
            ensure(response.contains(reason), || response.clone())
        });
    }

    /// Waits until a Greeting has been answered. Returns the operator's pod.
    ///
    /// # Panics
    /// After a minute, with the Greeting.
    pub fn wait_for_answer(&self, name: &str, text: &str) -> String {
        eventually(&format!("the Greeting {name} is answered with {text:?}"), || {
            let json = self.client.run(&["get", &self.plural(), name, "-o", "json"], None)?;
            let greeting: Value = serde_json::from_str(&json)?;
            ensure(greeting["status"]["text"] == text, || json.clone())?;
            Ok(greeting["status"]["operator"].as_str().unwrap_or_default().to_owned())
        })
    }

    /// Deletes the objects that a failed test left behind. Also removes their finalizers, because the operator may no
    /// longer be running.
    fn delete_all(&self) -> Result<()> {
        let (plural, registration) = (self.plural(), self.registration());
        let kinds = "mutatingwebhookconfiguration,validatingwebhookconfiguration,clusterrolebinding,clusterrole";
        run(&["delete", kinds, &registration, "--ignore-not-found", "--wait=false"], None)?;
        let crd = format!("crd/{plural}");
        if run(&["get", &crd, "--ignore-not-found", "-o", "name"], None)?.is_empty() {
            return Ok(());
        }
        self.client.run(&["delete", &plural, "--all", "--wait=false"], None)?;
        for greeting in self.client.run(&["get", &plural, "-o", "name"], None)?.lines() {
            let patch = r#"{"metadata":{"finalizers":null}}"#;
            // It may be gone by now.
            self.client.run(&["patch", greeting, "--type=merge", "-p", patch], None).ok();
        }
        run(&["delete", &crd, "--ignore-not-found", "--timeout=30s"], None).map(drop)
    }
}

impl Drop for Greetings {
    fn drop(&mut self) {
        if let Err(error) = self.delete_all() {
            eprintln!("cannot clean up {}: {error:#}", self.group);
        }
    }
}
