//! `kybern server list` and `kybern server remove`: manage the cluster's servers.

use super::recover;
use crate::cli::ServerSubcommand;
use crate::kubeconfig::KubeconfigPaths;
use crate::roles::members::{PATH, ServerEntry, ServersRequest};
use crate::runtime::AsyncRuntime;
use anyhow::{Context, Result, bail};
use kybern_client::http::HttpTransport;

/// Runs a subcommand of `kybern server`.
///
/// # Errors
/// Fails with a message that gives the cause and how to fix it.
pub fn run(command: ServerSubcommand) -> Result<()> {
    let runtime = AsyncRuntime::current_thread()?;
    match command {
        ServerSubcommand::List { kubeconfig } => {
            let servers = runtime.block_on(send_request(&kubeconfig, &ServersRequest::default()))?;
            println!("{:<24} {:<6} {:<24} {:<8} {:<8} LOG", "NAME", "ID", "ADDRESS", "PART", "DISK");
            for ServerEntry { id, name, address, role, disk, log, .. } in servers {
                let line = format!("{name:<24} {id:<6} {address:<24} {role:<8} {disk:<8} {log}");
                println!("{}", line.trim_end());
            }
        }
        ServerSubcommand::Remove { server, kubeconfig } => runtime.block_on(async {
            let id = find_server_id(&send_request(&kubeconfig, &ServersRequest::default()).await?, &server)?;
            let request = ServersRequest { remove: Some(id), ..ServersRequest::default() };
            send_request(&kubeconfig, &request).await.map(drop)
        })?,
        ServerSubcommand::Recover(args) => recover::run(&args)?,
    }
    Ok(())
}

pub(super) async fn send_request(kubeconfig: &KubeconfigPaths, request: &ServersRequest) -> Result<Vec<ServerEntry>> {
    let transport = HttpTransport::new(kubeconfig.connection()?)?;
    let response = transport
        .post_raw(PATH, kybern_json::to_vec(request)?.into())
        .await
        .context("the cluster rejected the request")?;
    kybern_json::from_slice(&response).context("cannot read the server's response")
}

/// Returns the ID of the server with this name or ID. Names can be ambiguous, because a reinstalled server has the same
/// name as the member that it replaces.
fn find_server_id(servers: &[ServerEntry], name_or_id: &str) -> Result<u64> {
    let matching_servers: Vec<&ServerEntry> =
        servers.iter().filter(|s| s.name == name_or_id || s.id.to_string() == name_or_id).collect();
    match matching_servers[..] {
        [server] => Ok(server.id),
        [] => bail!("no server is named {name_or_id}; see `kybern server list`"),
        _ => bail!("several servers are named {name_or_id}; use an id from `kybern server list`"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_is_found_by_id_or_unique_name() {
        let entry = |id, name: &str| ServerEntry { id, name: name.into(), ..ServerEntry::default() };
        let servers = [entry(1, "a"), entry(2, "b"), entry(4, "b")];
        assert_eq!((find_server_id(&servers, "a").unwrap(), find_server_id(&servers, "4").unwrap()), (1, 4));
        assert!(find_server_id(&servers, "b").unwrap_err().to_string().contains("use an id"));
        assert!(find_server_id(&servers, "c").is_err());
    }
}
