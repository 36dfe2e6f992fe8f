//! Tests Kybern's web console in Chromium, by running `console/console.mjs`.
//!
//! Needs a Kybern cluster, and KYBERN_PLAYWRIGHT must point to Playwright's directory. Screenshots are written to the
//! directory KYBERN_SCREENSHOTS, if it is set.

use kybern_e2e::{Namespace, TempDir, eventually, require_env, run, shell_pod, web_deployment};
use std::process::Command;

const CRD: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: consoletests.e2e.example.com}
spec:
  group: e2e.example.com
  scope: Namespaced
  names: {plural: consoletests, kind: ConsoleTest}
  versions:
  - name: v1
    served: true
    storage: true
    additionalPrinterColumns: [{name: Colour, type: string, jsonPath: .spec.colour}]
    schema:
      openAPIV3Schema:
        type: object
        properties: {spec: {type: object, properties: {colour: {type: string}}}}
"#;
const CUSTOM_OBJECT: &str =
    "apiVersion: e2e.example.com/v1\nkind: ConsoleTest\nmetadata: {name: leaf}\nspec: {colour: green}\n";

/// Deletes cluster-scoped objects when the test ends, even if it fails.
struct Cleanup(String);

impl Drop for Cleanup {
    fn drop(&mut self) {
        for object in ["crd/consoletests.e2e.example.com", &self.0] {
            run(&["delete", object, "--ignore-not-found"], None).ok();
        }
    }
}

/// Creates an administrator for the test and returns its token.
fn create_admin(ns: &Namespace, binding: &str) -> String {
    ns.run(&["create", "serviceaccount", "admin"]);
    let account = format!("--serviceaccount={}:admin", ns.name());
    run(&["create", "clusterrolebinding", binding, "--clusterrole=cluster-admin", &account], None).unwrap();
    ns.run(&["create", "token", "admin"])
}

#[test]
fn the_console_works_in_a_browser() {
    let Some([playwright, _]) = require_env(["KYBERN_PLAYWRIGHT", "KYBERN"]) else { return };
    let ns = Namespace::new("console");
    let binding = ns.name().to_owned();
    let _cleanup = Cleanup(format!("clusterrolebinding/{binding}"));
    run(&["apply", "-f", "-"], Some(CRD)).unwrap();
    eventually("the custom resource is served", || ns.kubectl_with(&["apply", "-f", "-"], CUSTOM_OBJECT));
    let crashing_pod = shell_pod("crash", "echo there is no configuration; exit 1");
    ns.apply(&crashing_pod.replace("restartPolicy: Never", "restartPolicy: Always"));
    ns.apply(&web_deployment("web", 1));
    ns.wait_for_rollout("web");
    let server = run(&["config", "view", "--minify", "-o", "jsonpath={.clusters[0].cluster.server}"], None).unwrap();
    let directory = TempDir::new("console");
    let screenshots = std::env::var("KYBERN_SCREENSHOTS").unwrap_or_else(|_| directory.path("screenshots"));
    let output = Command::new("node")
        .arg("console/console.mjs")
        .env("KYBERN_PLAYWRIGHT", playwright)
        .env("CONSOLE_URL", server)
        .env("CONSOLE_TOKEN", create_admin(&ns, &binding))
        .env("CONSOLE_NAMESPACE", ns.name())
        .env("CONSOLE_SCREENSHOTS", &screenshots)
        .output()
        .expect("node");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    println!("{stdout}screenshots: {screenshots}");
    assert!(output.status.success(), "{stdout}{stderr}");
}
