//! `kybern console`: opens the web console in a browser, logged in with the caller's kubeconfig.

use anyhow::{Context, Result};
use kybern_client::http::HttpTransport;
use kybern_client::kubeconfig::Kubeconfig;
use kybern_config::cli::ConsoleArgs;
use kybern_console_proxy::{KubeconfigContext, Proxy};
use kybern_support::runtime::AsyncRuntime;
use nix::sys::signal::{SigSet, Signal};
use std::ffi::OsString;
use std::io::BufRead;
use std::process::Stdio;
use tokio::process::Command;
use tokio::sync::mpsc;

/// Runs `kybern console` until it is interrupted.
///
/// # Errors
/// Fails if the cluster cannot be reached, or if the port is in use.
pub fn run(args: &ConsoleArgs) -> Result<()> {
    let kubeconfig = args.kubeconfig.load()?;
    let (connection, context) = (kubeconfig.http_config()?, current_context(&kubeconfig));
    AsyncRuntime::current_thread()?.block_on(async {
        HttpTransport::new(connection.clone())?.get_raw("/version").await.context("cannot use the cluster")?;
        let proxy = Proxy::bind(args.port.unwrap_or_default(), connection, context).await?;
        let stop = kybern_support::runtime::shutdown_token()?;
        let browser = find_browser(|name| std::env::var_os(name)).filter(|_| !args.no_browser);
        if let Some(browser) = browser {
            // Other users can read the browser's arguments, so this link must not work for them.
            open_browser(browser, &proxy.create_link(Some(nix::unistd::geteuid().as_raw()))?);
        }
        tokio::select! {
            () = proxy.serve() => Ok(()),
            () = stop.cancelled() => Ok(()),
            result = print_links(&proxy) => result,
        }
    })
}

fn current_context(kubeconfig: &Kubeconfig) -> KubeconfigContext {
    let name = kubeconfig.current_context.clone();
    let context = kubeconfig.contexts.iter().find(|context| context.name == name);
    let namespace = context.and_then(|context| context.entry.context.namespace.clone()).unwrap_or_default();
    KubeconfigContext { name, namespace }
}

/// Returns the program that opens a link. `variable` reads the environment.
fn find_browser(variable: impl Fn(&str) -> Option<OsString>) -> Option<OsString> {
    let value = |name: &str| variable(name).filter(|value| !value.is_empty());
    // Under sudo, the browser would run as root instead of in the user's session.
    let has_desktop = value("DISPLAY").or_else(|| value("WAYLAND_DISPLAY")).is_some() && value("SUDO_USER").is_none();
    value("BROWSER").or_else(|| has_desktop.then(|| "xdg-open".into()))
}

fn open_browser(browser: OsString, link: &str) {
    let mut command = Command::new(&browser);
    command.arg(link).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // In a process group of its own, the browser survives Ctrl-C.
    match command.process_group(0).spawn() {
        Ok(_) => println!("Opening the console in your browser. If it does not appear:"),
        Err(error) => eprintln!("cannot run {}: {error}", browser.display()),
    }
}

/// Prints a link, and another one for each line on standard input. Returns only if that fails.
async fn print_links(proxy: &Proxy) -> Result<()> {
    let (sender, mut lines) = mpsc::channel(1);
    // Tokio's own standard input would delay the exit until the next line.
    std::thread::spawn(move || {
        // In a background job, the read then fails instead of suspending the process.
        SigSet::from(Signal::SIGTTIN).thread_block().ok();
        std::io::stdin().lock().lines().map_while(Result::ok).try_for_each(|_| sender.blocking_send(())).ok();
    });
    loop {
        println!("Open this link. It works once, within ten minutes:\n{}", proxy.create_link(None)?);
        println!("Press Enter for a new link, or Ctrl-C to stop.");
        if lines.recv().await.is_none() {
            return std::future::pending().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_browser_is_opened_on_a_desktop_or_on_request() {
        let cases = [
            ("", None),
            ("DISPLAY= BROWSER=", None),
            ("DISPLAY=:0", Some("xdg-open")),
            ("WAYLAND_DISPLAY=wayland-0", Some("xdg-open")),
            ("DISPLAY=:0 SUDO_USER=ann", None),
            ("BROWSER=firefox", Some("firefox")),
        ];
        for (environment, expected) in cases {
            let variable = |name: &str| {
                let mut pairs = environment.split(' ').filter_map(|pair| pair.split_once('='));
                pairs.find(|(key, _)| *key == name).map(|(_, value)| OsString::from(value))
            };
            assert_eq!(find_browser(variable), expected.map(OsString::from), "{environment}");
        }
    }
}
