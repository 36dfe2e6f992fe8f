//! Checks the clock and the connection to the server that this machine will join.

use super::{Finding, Outcome};
use anyhow::{Context, Result};
use jiff::{SignedDuration, Timestamp};
use kybern_api::environment::{Clock, SystemClock};
use kybern_authn::join::JoinToken;
use kybern_roles::agent;
use std::process::Command;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Maximum clock skew. Certificates are backdated by five minutes, so with a larger skew a newly issued certificate
/// would not be valid yet.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of response bytes to read. A normal response is much smaller.
const MAX_RESPONSE_BYTES: u64 = 64 << 10;

/// Checks whether systemd or an NTP client keeps the clock synchronized.
pub(super) fn check_synchronization() -> Finding {
    let output = Command::new("timedatectl").args(["show", "--property=NTPSynchronized", "--value"]).output();
    let stdout = output.ok().filter(|output| output.status.success()).map(|output| output.stdout);
    match stdout.as_deref() {
        Some(b"yes\n") => Finding::new("clock", Outcome::Passed, "synchronized"),
        Some(b"no\n") => {
            let text = "not synchronized; run `timedatectl set-ntp true`, or install an NTP client such as chrony";
            Finding::new("clock", Outcome::Warning, text)
        }
        _ => Finding::new("clock", Outcome::Skipped, "systemd does not report whether it is synchronized"),
    }
}

/// Checks that a server is reachable. If there is a token to verify the server with, also compares the clocks and,
/// unless this machine has already joined, checks that the token is accepted.
pub(super) async fn check_server(url: &str, token: Option<&str>, has_joined: bool) -> Finding {
    let address = url.trim_start_matches("https://").trim_end_matches('/');
    let problem = match tokio::time::timeout(TIMEOUT, send_request(address, token)).await {
        Ok(Ok(response)) => return evaluate_response(address, &response, has_joined, SystemClock::default().now()),
        Ok(Err(e)) if !e.root_cause().is::<std::io::Error>() => {
            return Finding::new("server", Outcome::Failed, crate::format_error(&e));
        }
        Ok(Err(e)) => crate::format_error(&e),
        Err(_) => format!("no response within {} s", TIMEOUT.as_secs()),
    };
    let remedy = "check the address, and open its port in the server's firewall";
    Finding::new("server", Outcome::Failed, format!("cannot reach {address}: {problem}; {remedy}"))
}

/// Evaluates the server's HTTP response. `response` is empty if there was no token, because then no request was sent.
fn evaluate_response(address: &str, response: &str, has_joined: bool, now: Timestamp) -> Finding {
    let is_rejected = response.split(' ').nth(1) == Some("401");
    // A machine that has already joined no longer needs its token, so the token may have expired.
    if is_rejected && !has_joined {
        let text = format!(
            "{address} rejected the token: it is invalid or has expired; create a new one with `kybern token create`"
        );
        return Finding::new("server", Outcome::Failed, text);
    }
    match parse_date(response) {
        Some(server_time) => compare_clocks(address, now, server_time),
        None => Finding::new("server", Outcome::Passed, format!("{address} can be reached")),
    }
}

fn compare_clocks(address: &str, local_time: Timestamp, server_time: Timestamp) -> Finding {
    let difference = local_time.duration_since(server_time).abs();
    if difference <= MAX_CLOCK_SKEW {
        return Finding::new("server", Outcome::Passed, format!("{address} can be reached and has the same time"));
    }
    let seconds = difference.as_secs();
    let text = format!(
        "the clocks of this machine and of {address} differ by {seconds} s; synchronize both, for example with `timedatectl set-ntp true`"
    );
    Finding::new("server", Outcome::Failed, text)
}

/// Sends a request with the token, and returns the response. Without a token, only connects.
async fn send_request(address: &str, token: Option<&str>) -> Result<String> {
    let Some(token) = token else {
        TcpStream::connect(address).await?;
        return Ok(String::new());
    };
    let token: JoinToken = token.parse().context("--token can't be used")?;
    let mut stream = agent::connect_pinned(address, &token).await?;
    let request = format!(
        "GET /version HTTP/1.1\r\nHost: kybern\r\nAuthorization: Bearer {}\r\nConnection: close\r\n\r\n",
        token.bearer()
    );
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    // The server may close the connection without a TLS close_notify. The response is still complete.
    let _ = stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// Returns the value of an HTTP response's Date header.
fn parse_date(response: &str) -> Option<Timestamp> {
    let mut headers = response.lines().take_while(|line| !line.is_empty()).filter_map(|line| line.split_once(':'));
    let (_, date) = headers.find(|(name, _)| name.eq_ignore_ascii_case("date"))?;
    jiff::fmt::rfc2822::parse(date.trim()).ok().map(|date| date.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_node_support::testing::stop_listening;

    #[test]
    fn date_header_is_parsed() {
        let response = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\ndate: Tue, 22 Dec 2026 07:56:41 GMT\r\n\r\nok";
        assert_eq!(parse_date(response), Some("2026-12-22T07:56:41Z".parse().unwrap()));
        for no_date in
            ["", "HTTP/1.1 200 OK\r\n\r\ndate: Tue, 22 Dec 2026 07:56:41 GMT", "HTTP/1.1 200 OK\r\ndate: now"]
        {
            assert_eq!(parse_date(no_date), None, "{no_date}");
        }
    }

    #[test]
    fn only_large_clock_skew_fails() {
        let local_time: Timestamp = "2026-12-22T07:56:41Z".parse().unwrap();
        for (seconds, outcome) in [(0, Outcome::Passed), (-240, Outcome::Passed), (3600, Outcome::Failed)] {
            let server_time = local_time + SignedDuration::from_secs(seconds);
            assert_eq!(compare_clocks("10.0.0.1:6443", local_time, server_time).outcome, outcome, "{seconds}");
        }
    }

    #[test]
    fn rejected_token_fails_the_check_only_before_the_machine_joins() {
        let now: Timestamp = "2026-12-22T07:56:41Z".parse().unwrap();
        let response = |status: &str| format!("HTTP/1.1 {status}\r\ndate: Tue, 22 Dec 2026 07:56:40 GMT\r\n\r\n");
        for (status, has_joined, outcome) in [
            ("200 OK", false, Outcome::Passed),
            ("401 Unauthorized", false, Outcome::Failed),
            ("401 Unauthorized", true, Outcome::Passed),
            ("403 Forbidden", false, Outcome::Passed),
        ] {
            let finding = evaluate_response("10.0.0.1:6443", &response(status), has_joined, now);
            assert_eq!(finding.outcome, outcome, "{status}: {finding}");
        }
        assert_eq!(evaluate_response("10.0.0.1:6443", "", false, now).text, "10.0.0.1:6443 can be reached");
    }

    #[tokio::test]
    async fn unreachable_server_fails_the_check_and_a_fix_is_suggested() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        assert_eq!(check_server(&url, None, false).await.outcome, Outcome::Passed);
        stop_listening(listener).unwrap();
        let finding = check_server(&url, None, false).await;
        assert!(finding.outcome == Outcome::Failed && finding.text.contains("open its port"), "{finding}");
    }
}
