//! Runs Pebble on loopback. It accepts all challenges without a request; tests/acme/run.sh covers validation.

use kybern_json::{Value, json};
use kybern_prerequisites::require_program;
use kybern_testkit::wait_until;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU8, Ordering};
use tempfile::TempDir;
use tokio::process::{Child, Command};

pub(super) struct Pebble {
    directory: TempDir,
    address: SocketAddr,
    /// The ConfigMap that points the controller at this CA.
    pub(super) settings: Value,
    process: Option<Child>,
}

impl Pebble {
    /// Prepares a CA, on an address that no other test uses.
    pub(super) fn new() -> Option<Self> {
        static NEXT: AtomicU8 = AtomicU8::new(1);
        require_program("pebble", &["-help"])?;
        let [.., high, low] = std::process::id().to_be_bytes();
        let address = SocketAddr::from((Ipv4Addr::new(127, NEXT.fetch_add(1, Ordering::Relaxed), high, low), 14000));
        let identity = rcgen::generate_simple_self_signed([address.ip().to_string()]).unwrap();
        let (directory, certificate) = (TempDir::new().unwrap(), identity.cert.pem());
        let config = json!({"pebble": {
            "listenAddress": address.to_string(), "certificate": "tls.pem", "privateKey": "tls.pem",
            "domainBlocklist": ["blocked.test"], "certificateValidityPeriod": 3 * 24 * 3600,
        }});
        fs::write(directory.path().join("config.json"), config.to_string()).unwrap();
        fs::write(directory.path().join("tls.pem"), identity.signing_key.serialize_pem() + certificate.as_str())
            .unwrap();
        let url = format!("https://{address}/dir");
        let settings = json!({"data": {"email": "admin@a.test", "directory": url, "ca.crt": certificate}});
        Some(Self { directory, address, settings, process: None })
    }

    /// Starts or restarts the CA, without any accounts.
    pub(super) async fn start(&mut self) {
        if let Some(process) = &mut self.process {
            process.kill().await.unwrap();
        }
        let process = Command::new("pebble")
            .args(["-config", "config.json", "-dnsserver", self.address.to_string().as_str()])
            .envs([("PEBBLE_VA_ALWAYS_VALID", "1"), ("PEBBLE_VA_NOSLEEP", "1")])
            .envs([("PEBBLE_WFE_NONCEREJECT", "0"), ("PEBBLE_AUTHZREUSE", "0")])
            .current_dir(self.directory.path())
            .stdout(File::create(self.directory.path().join("log")).unwrap())
            .kill_on_drop(true)
            .spawn();
        self.process = Some(process.unwrap());
        let connect = async || tokio::net::TcpStream::connect(self.address).await.map(drop).map_err(|_| Value::Null);
        wait_until("Pebble", connect).await;
    }

    /// Returns the number of requests for a new order.
    pub(super) fn orders(&self) -> usize {
        fs::read_to_string(self.directory.path().join("log")).unwrap().matches("POST /order-plz").count()
    }
}
