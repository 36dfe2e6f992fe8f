//! Runs Debian's nginx on the node, with as many workers as Kybern's proxy has threads.

use super::Setup;
use crate::cluster;
use crate::network::testbed::{NODE, command_on_node};
use anyhow::Result;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rcgen::{CertifiedKey, KeyPair};
use std::process::Child;

/// The ports for HTTP and HTTPS.
pub(super) const PORTS: (u16, u16) = (8001, 8444);

/// The master process.
pub(super) struct Nginx(pub(super) Child);

impl Nginx {
    /// Starts nginx if it is installed. It sets the same headers as Kybern, keeps connections open and logs nothing.
    pub(super) fn start(setup: &Setup, certificate: &CertifiedKey<KeyPair>) -> Result<Option<Self>> {
        let search_path = std::env::var_os("PATH").unwrap_or_default();
        let directories = std::env::split_paths(&search_path).chain(["/usr/sbin".into()]);
        let Some(program) = directories.map(|dir| dir.join("nginx")).find(|file| file.exists()) else {
            return Ok(None);
        };
        let workers = std::thread::available_parallelism()?.get().clamp(2, 8);
        let (dir, (http, https), backend) = (cluster::data_dir(NODE), PORTS, &setup.testbed.same_node_pod.address);
        let config = format!(
            "daemon off; pid nginx.pid; error_log stderr; worker_processes {workers};
             events {{ worker_connections 1000; }}
             http {{
               access_log off;
               client_body_temp_path nginx.tmp; proxy_temp_path nginx.tmp;
               fastcgi_temp_path nginx.tmp; uwsgi_temp_path nginx.tmp; scgi_temp_path nginx.tmp;
               keepalive_requests 100000000;
               upstream page {{ server {backend}:8080; keepalive 320; keepalive_requests 100000000; }}
               server {{
                 listen {http} reuseport;
                 listen {https} ssl reuseport;
                 server_name page.test;
                 ssl_protocols TLSv1.3;
                 ssl_certificate nginx.pem;
                 ssl_certificate_key nginx.pem;
                 location / {{
                   proxy_pass http://page;
                   proxy_http_version 1.1;
                   proxy_buffering off;
                   proxy_set_header Connection '';
                   proxy_set_header Host $http_host;
                   proxy_set_header X-Real-IP $remote_addr;
                   proxy_set_header X-Forwarded-For $remote_addr;
                   proxy_set_header X-Forwarded-Host $http_host;
                   proxy_set_header X-Forwarded-Port $server_port;
                   proxy_set_header X-Forwarded-Proto $scheme;
                 }}
               }}
             }}\n"
        );
        std::fs::write(dir.join("nginx.conf"), config)?;
        std::fs::write(dir.join("nginx.pem"), certificate.cert.pem() + &certificate.signing_key.serialize_pem())?;
        Ok(Some(Self(command_on_node(&program).args(["-c", "nginx.conf", "-p"]).arg(dir).spawn()?)))
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        // After SIGKILL, the workers would keep running.
        _ = kill(Pid::from_raw(self.0.id() as i32), Signal::SIGTERM);
        _ = self.0.wait();
    }
}
