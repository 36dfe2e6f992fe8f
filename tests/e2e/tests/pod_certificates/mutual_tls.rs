//! Two pods that authenticate each other with their certificates and the signer's trust bundles.

use super::{issue, pod, set_up, wait_for_requests};
use kybern_e2e::{Namespace, Signer, ensure, eventually, operators_image};
use serde_json::{Value, json};

const PEER_COMMAND: [&str; 3] = ["python3.11", "-c", include_str!("peer.py")];

/// The pods `server` and `client`, and their signer.
pub(crate) struct Peers {
    pub(crate) ns: Namespace,
    signer: Signer,
    /// The client has one certificate for each of these key types.
    key_types: &'static [&'static str],
}

impl Peers {
    /// Starts the pods with certificates from the CA `first`. `annotations` are the client's user annotations.
    pub(crate) fn start(test: &str, key_types: &'static [&'static str], annotations: Value) -> Option<Self> {
        let image = operators_image()?;
        let (ns, signer) = set_up(test);
        let trust = json!({"clusterTrustBundle": {"signerName": signer.name, "labelSelector": {}, "path": "ca"}});
        for (name, key_types, annotations) in
            [("server", &["ECDSAP256"][..], json!({})), ("client", key_types, annotations)]
        {
            let certificates = key_types.iter().map(|key_type| {
                json!({"podCertificate": {"signerName": signer.name, "keyType": key_type,
                    "credentialBundlePath": key_type, "userAnnotations": annotations}})
            });
            let sources: Vec<Value> = certificates.chain([trust.clone()]).collect();
            ns.apply(&pod(name, &image, &PEER_COMMAND, &sources).to_string());
        }
        for request in wait_for_requests(&ns, 1 + key_types.len()) {
            issue(&ns, &signer, &request);
        }
        ns.wait_until_ready("server");
        ns.wait_until_ready("client");
        Some(Self { ns, signer, key_types })
    }

    /// Waits until the client connects with each of its keys, and both pods see a certificate from `ca`.
    pub(crate) fn wait_for_handshakes(&self, client_path: &str, ca: &str) {
        let address = self.ns.jsonpath(&["pod/server"], "{.status.podIP}").unwrap();
        let args = [&["exec", "client", "--"][..], &PEER_COMMAND, &[address.as_str()], self.key_types].concat();
        let line = format!("spiffe://example.com/{client_path} from {ca} to spiffe://example.com/server from {ca}\n");
        eventually("the pods authenticate each other", || {
            let output = self.ns.kubectl(&args)?;
            ensure(output == line.repeat(self.key_types.len()), || output.clone())
        });
    }

    /// Answers the nodes' renewal requests with a new CA, and checks that the running containers get the new files.
    pub(crate) fn renew_with_second_ca(&self) {
        let requests = wait_for_requests(&self.ns, 1 + self.key_types.len());
        self.wait_for_handshakes("client", "first");
        self.signer.add_cas(&["second"]);
        for request in requests {
            issue(&self.ns, &self.signer, &request);
        }
        self.wait_for_handshakes("client", "second");
        let restarts = self.ns.jsonpath(&["pods"], "{.items[*].status.containerStatuses[0].restartCount}");
        assert_eq!(restarts.unwrap(), "0 0");

        // If the bundles go missing, the pods keep their last files.
        self.ns.run(&["delete", "clustertrustbundle", &self.signer.bundle_name("first")]);
        self.ns.run(&["delete", "clustertrustbundle", &self.signer.bundle_name("second")]);
        self.ns.wait_for_event("FailedMount", "matched zero ClusterTrustBundles");
        self.wait_for_handshakes("client", "second");
    }
}
