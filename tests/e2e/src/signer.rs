//! A signer of pod certificates, built on the `openssl` command.

use crate::{Namespace, TempDir, run};
use serde_json::{Value, json};
use std::process::Command;

/// The time before now at which a certificate becomes valid. The API server accepts less than five minutes.
const BACKDATE_SECONDS: i64 = 240;
/// The shortest time between `notBefore` and `beginRefreshAt` that the API server accepts.
const REFRESH_SECONDS: i64 = 600;
const CA_CONFIG: &str = "[ca]\ndefault_ca = test\n[test]\ndatabase = index\nserial = serial\nrand_serial = yes\n\
    new_certs_dir = .\ndefault_md = default\nunique_subject = no\npolicy = names\n[names]\ncommonName = supplied\n";

/// A signer for one test. Dropping it deletes its ClusterTrustBundles.
#[derive(Debug)]
pub struct Signer {
    /// The `signerName`.
    pub name: String,
    dir: TempDir,
}

impl Signer {
    /// Creates a signer that is named after a test's namespace. It has no CA yet.
    pub fn new(ns: &Namespace) -> Self {
        let signer = Self { name: format!("example.com/{}", ns.name()), dir: TempDir::new(ns.name()) };
        signer.write("config", CA_CONFIG);
        signer.write("index", "");
        signer
    }

    /// Returns the name of one of the signer's bundles.
    pub fn bundle_name(&self, ca: &str) -> String {
        format!("{}:{ca}", self.name.replace('/', ":"))
    }

    /// Creates a CA for each name, and publishes each in a bundle with the label `ca`. Returns their certificates. The
    /// last one issues all further certificates.
    ///
    /// # Panics
    /// If openssl or kubectl fails.
    pub fn add_cas(&self, names: &[&str]) -> Vec<String> {
        let (mut certificates, mut bundles) = (Vec::new(), Vec::new());
        for name in names {
            let pem =
                self.command(&format!("openssl req -x509 -newkey ed25519 -nodes -keyout ca.key -subj /CN={name}"));
            self.write("ca.crt", &pem);
            bundles.push(json!({
                "apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
                "metadata": {"name": self.bundle_name(name), "labels": {"ca": name}},
                "spec": {"signerName": self.name, "trustBundle": format!("# {name}\n{pem}")},
            }));
            certificates.push(pem);
        }
        let list = json!({"apiVersion": "v1", "kind": "List", "items": bundles});
        run(&["create", "--validate=false", "-f", "-"], Some(&list.to_string())).expect("new bundles");
        certificates
    }

    /// Returns the status fields of a certificate for a PodCertificateRequest's spec. The certificate has the pod's name
    /// and the longest allowed lifetime. The user annotation `example.com/path` is the path of its SPIFFE ID.
    ///
    /// # Panics
    /// If the spec is incomplete, or openssl fails.
    pub fn sign(&self, spec: &Value) -> Value {
        let pod = spec["podName"].as_str().expect("a pod");
        let path = spec["unverifiedUserAnnotations"]["example.com/path"].as_str().unwrap_or(pod);
        self.write("extensions", &format!("subjectAltName = DNS:{pod}, URI:spiffe://example.com/{path}\n"));
        self.write("request.b64", spec["stubPKCS10Request"].as_str().expect("a request"));
        self.command("openssl base64 -d -A -in request.b64 -out request.der");
        let start = self.command("date +%s").parse::<i64>().expect("a time") - BACKDATE_SECONDS;
        let end = start + spec["maxExpirationSeconds"].as_i64().expect("a lifetime");
        let [start, refresh, end] =
            [start, start + REFRESH_SECONDS, end].map(|time| self.command(&format!("date -u -d @{time} +%FT%TZ")));
        let [start_date, end_date] = [&start, &end].map(|time| time.replace(['-', 'T', ':'], ""));
        let chain = self.command(&format!(
            "openssl ca -batch -notext -config config -cert ca.crt -keyfile ca.key -inform DER -in request.der \
             -subj /CN={pod} -extfile extensions -startdate {start_date} -enddate {end_date}"
        ));
        json!({"certificateChain": chain, "notBefore": start, "beginRefreshAt": refresh, "notAfter": end})
    }

    fn write(&self, file: &str, content: &str) {
        std::fs::write(self.dir.path(file), content).expect("a file");
    }

    /// Runs a program in the signer's directory, and returns its output. Arguments are separated by spaces.
    fn command(&self, line: &str) -> String {
        let (program, args) = line.split_once(' ').expect("arguments");
        let output = Command::new(program).args(args.split(' ')).current_dir(self.dir.path("")).output().expect(line);
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }
}

impl Drop for Signer {
    fn drop(&mut self) {
        let path = "/apis/certificates.k8s.io/v1/clustertrustbundles";
        let _ = run(&["delete", "--raw", &format!("{path}?fieldSelector=spec.signerName={}", self.name)], None);
    }
}
