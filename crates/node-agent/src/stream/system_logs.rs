//! Serves the machine's logs below `/logs/`, as the kubelet does. A directory is returned as a page of links, and a
//! file is returned unchanged. A directory path without a trailing slash is redirected. With the `query` parameter, the
//! logs of system services are returned.

use super::PendingChannel;
use super::log_query::{self, LogOptions, LogQuery};
use bytes::Bytes;
use kybern_api::error::{Reason, Status};
use kybern_stream::mux::Channel;
use kybern_wire::node::Opened;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::fmt::Write;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The directory that holds the machine's logs.
pub(super) const LOG_DIR: &str = "/var/log";

const TEXT_TYPE: &str = "text/plain; charset=utf-8";

/// The chunk size in bytes for sending a file.
const CHUNK_SIZE: usize = 64 << 10;

/// The ID of the stream within the channel that carries the response body.
const DATA_STREAM: u32 = 0;

/// The characters that are percent-encoded in links: all except RFC 3986's unreserved characters.
const ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_').remove(b'~');

enum LogDirEntry {
    Directory(String),
    File(File),
}

/// Sends the file or directory for a path (`/logs/...`), or the result of a query.
pub(super) async fn send_log(root: &str, path: &str, query: &str, pending_channel: PendingChannel) {
    let subpath = path.strip_prefix("/logs").unwrap_or(path);
    let name = match LogQuery::parse(query) {
        Ok(None) => percent_decode_str(subpath).decode_utf8_lossy().trim_start_matches('/').to_owned(),
        Ok(Some(LogQuery::File(file))) => file.trim_start_matches('/').to_owned(),
        Ok(Some(LogQuery::Services(services, options))) => {
            let channel = pending_channel.accept(200, TEXT_TYPE);
            let sent = send_service_logs(Path::new(root), &services, &options, &channel).await;
            return channel.sender.close(&sent.err().map(|e| e.to_string()).unwrap_or_default());
        }
        Err(status) => return pending_channel.reject(&status),
    };
    let (root, entry_name, link_prefix) = (PathBuf::from(root), name.clone(), relative_link_prefix(path));
    let location = redirect_location(&link_prefix, query);
    let entry = tokio::task::spawn_blocking(move || open_log_dir_entry(&root, &entry_name, &link_prefix)).await;
    let entry = match entry.map_err(io::Error::from).flatten() {
        Ok(entry) => entry,
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return pending_channel.reject(&Status::new(Reason::NotFound, format!("the node has no log {name}")));
        }
        Err(e) => return pending_channel.reject(&Status::internal(format!("cannot read the log {name}: {e}"))),
    };
    // If the connection to the server is lost, the transfer just ends.
    match entry {
        LogDirEntry::Directory(page) => {
            let content_type = "text/html; charset=utf-8".into();
            let channel =
                pending_channel.accept_with(Opened { code: 200, content_type, location, ..Opened::default() });
            if channel.sender.send(DATA_STREAM, page.into()).await.is_ok() {
                channel.sender.close("");
            }
        }
        LogDirEntry::File(file) => {
            let channel = pending_channel.accept(200, TEXT_TYPE);
            let sent = send_all(tokio::fs::File::from_std(file), &channel).await;
            channel.sender.close(&sent.err().map(|e| e.to_string()).unwrap_or_default());
        }
    }
}

/// Sends all of the reader's data.
///
/// # Errors
/// When reading fails, or the client has disconnected.
pub(super) async fn send_all(mut reader: impl AsyncRead + Unpin, channel: &Channel) -> io::Result<()> {
    loop {
        let mut chunk = Vec::with_capacity(CHUNK_SIZE);
        if reader.read_buf(&mut chunk).await? == 0 {
            return Ok(());
        }
        channel.sender.send(DATA_STREAM, Bytes::from(chunk)).await.map_err(io::Error::other)?;
    }
}

/// Sends the logs of system services: from the journal or else from `NAME`, `NAME.log` or `NAME/NAME.log` in `root`.
async fn send_service_logs(
    root: &Path,
    services: &[String],
    options: &LogOptions,
    channel: &Channel,
) -> io::Result<()> {
    for service in log_query::send_journal(services, options, channel).await? {
        let names = [service.to_owned(), format!("{service}.log"), format!("{service}/{service}.log")];
        let mut files = names.iter().filter_map(|name| match open_log_dir_entry(root, name, "") {
            Ok(LogDirEntry::File(file)) => Some(file),
            _ => None,
        });
        let note = match files.next() {
            Some(file) if *options == LogOptions::default() => {
                send_all(tokio::fs::File::from_std(file), channel).await?;
                continue;
            }
            Some(_) => format!("{service} logs to a file; try again without options\n"),
            None => format!("{service} has no logs\n"),
        };
        send_all(note.as_bytes(), channel).await?;
    }
    Ok(())
}

/// Returns the relative redirect target for a directory: its name with a trailing slash, followed by the request's
/// query. Returns `None` if the request's path already ends with a slash.
fn redirect_location(link_prefix: &str, query: &str) -> Option<String> {
    let separator = if query.is_empty() { "" } else { "?" };
    (!link_prefix.is_empty()).then(|| format!("{link_prefix}{separator}{query}"))
}

/// Returns the prefix for a page's relative links, which resolve against the last slash of the page's URL. If the URL
/// has no trailing slash and the server does not redirect the client, the links need the directory's name.
fn relative_link_prefix(path: &str) -> String {
    let last_segment = path.rsplit('/').next().unwrap_or_default();
    if last_segment.is_empty() {
        return String::new();
    }
    format!("{}/", utf8_percent_encode(&percent_decode_str(last_segment).decode_utf8_lossy(), ENCODE_SET))
}

/// Opens a file or directory. Symbolic links may point to other logs, but not outside `root`, because pods that mount
/// this directory can create links.
fn open_log_dir_entry(root: &Path, name: &str, link_prefix: &str) -> io::Result<LogDirEntry> {
    let root = root.canonicalize()?;
    let resolved = root.join(name).canonicalize()?;
    if !resolved.starts_with(&root) {
        return Err(io::ErrorKind::NotFound.into());
    }
    // Refuse symbolic links, because a path component may have been replaced by one since the check. Use `O_NONBLOCK`
    // in case the file is a named pipe.
    let flags = OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let how = OpenHow::new().flags(flags).resolve(ResolveFlag::RESOLVE_NO_SYMLINKS);
    let file = File::from(openat2(AT_FDCWD, &resolved, how)?);
    let file_type = file.metadata()?.file_type();
    if file_type.is_dir() {
        return directory_page(&file, link_prefix).map(LogDirEntry::Directory);
    }
    if file_type.is_file() { Ok(LogDirEntry::File(file)) } else { Err(io::ErrorKind::NotFound.into()) }
}

fn directory_page(directory: &File, link_prefix: &str) -> io::Result<String> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()))? {
        let entry = entry?;
        let slash = if entry.file_type()?.is_dir() { "/" } else { "" };
        names.push((entry.file_name().to_string_lossy().into_owned(), slash));
    }
    names.sort_unstable();
    let mut page = "<!doctype html>\n<pre>\n".to_owned();
    for (name, slash) in names {
        let text = name.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        // Writing to a string cannot fail.
        writeln!(page, "<a href=\"{link_prefix}{}{slash}\">{text}{slash}</a>", utf8_percent_encode(&name, ENCODE_SET))
            .ok();
    }
    Ok(page + "</pre>\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::os::unix::fs::symlink;

    #[test]
    fn only_files_inside_the_log_directory_are_served() {
        let dir = tempfile::tempdir().unwrap();
        let (root, outside) = (dir.path().join("log"), dir.path().join("secret"));
        std::fs::create_dir_all(root.join("pods")).unwrap();
        std::fs::write(&outside, "s").unwrap();
        std::fs::write(root.join("pods/a.log"), "hello").unwrap();
        std::fs::write(root.join("<b>"), "").unwrap();
        symlink(root.join("pods/a.log"), root.join("a.log")).unwrap();
        symlink(&outside, root.join("out")).unwrap();
        nix::unistd::mkfifo(&root.join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        for name in ["a.log", "pods/a.log", "pods/../a.log"] {
            let LogDirEntry::File(mut file) = open_log_dir_entry(&root, name, "").unwrap() else {
                panic!("{name} is not a file")
            };
            let mut text = String::new();
            file.read_to_string(&mut text).unwrap();
            assert_eq!(text, "hello", "{name}");
        }
        for name in ["out", "../secret", "pipe", "missing", "/etc/hostname"] {
            assert_eq!(
                open_log_dir_entry(&root, name, "").err().map(|e| e.kind()),
                Some(io::ErrorKind::NotFound),
                "{name}"
            );
        }
        let LogDirEntry::Directory(page) = open_log_dir_entry(&root, "", "").unwrap() else { panic!("no page") };
        assert!(page.contains("<a href=\"%3Cb%3E\">&lt;b&gt;</a>\n"), "{page}");
        assert!(page.contains("<a href=\"pods/\">pods/</a>\n"), "{page}");
    }

    #[test]
    fn links_are_correct_with_and_without_a_trailing_slash() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("a b")).unwrap();
        std::fs::write(dir.path().join("a b/c.log"), "").unwrap();
        for (path, link) in [("/logs/a%20b/", "c.log"), ("/logs/a%20b", "a%20b/c.log"), ("/logs/a%20b/.", "./c.log")] {
            let LogDirEntry::Directory(page) =
                open_log_dir_entry(dir.path(), "a b", &relative_link_prefix(path)).unwrap()
            else {
                panic!("no page")
            };
            assert!(page.contains(&format!("<a href=\"{link}\">c.log</a>")), "{path}: {page}");
        }
        assert_eq!(relative_link_prefix("/logs"), "logs/");
    }
}
