//! Stores copies of snapshots in a bucket on S3 or a compatible service.

mod signature;

use super::directory::{EXTENSION, SnapshotEntry, UnfinishedSnapshot};
use super::format::{Header, MAX_PREAMBLE_BYTES, SnapshotFile};
use super::retention::{SnapshotOwner, outdated_snapshots};
use crate::yaml::{parse_yaml, read_text};
use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{Method, Request, Response, StatusCode, Uri, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use jiff::Timestamp;
use kybern_api::environment::{Clock, SystemClock};
use kybern_client::http::{Connector, TrustSource, tls_config_with_trust};
use serde::Deserialize;
use signature::{Credentials, RequestToSign, UNSIGNED_PAYLOAD, authorization};
use std::cmp::Reverse;
use std::fmt;
use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio_util::io::ReaderStream;

/// Timeout for the response to a request, and for each part of a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for an upload. It is longer, because the response only arrives once the whole file has been sent.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Number of snapshot headers that are read concurrently.
const CONCURRENT_READS: usize = 8;
/// Maximum size in bytes of an XML response: a bucket listing or an error message.
const MAX_DOCUMENT_BYTES: usize = 4 << 20;
/// The ALPN protocols that the client offers.
const PROTOCOLS: [&[u8]; 1] = [b"http/1.1"];
/// Size of the parts in which a file is read.
const PART_BYTES: usize = 128 << 10;

/// The content of an S3 configuration file.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct S3Config {
    /// URL of the service.
    endpoint: String,
    #[serde(default = "default_region")]
    region: String,
    bucket: String,
    /// Prefix for the snapshots' keys in the bucket.
    #[serde(default)]
    folder: String,
    access_key: String,
    secret_key: String,
    /// File with the CAs that verify the service's certificate. If None, the system's CAs are trusted.
    certificate_authority: Option<PathBuf>,
}

fn default_region() -> String {
    "us-east-1".to_owned()
}

impl fmt::Debug for S3Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Config")
            .field("endpoint", &self.endpoint)
            .field("bucket", &self.bucket)
            .finish_non_exhaustive()
    }
}

impl S3Config {
    /// Reads a configuration file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or a value is invalid.
    pub fn read(path: &Path) -> Result<Self> {
        let error_context = || format!("cannot use the S3 configuration {}", path.display());
        let config: Self = parse_yaml(&read_text(path).with_context(error_context)?).with_context(error_context)?;
        Bucket::new(config.clone()).with_context(error_context)?;
        Ok(config)
    }
}

type Body = UnsyncBoxBody<Bytes, std::io::Error>;

enum HttpClient {
    Tls(Client<Connector, Body>),
    Plain(Client<HttpConnector, Body>),
}

/// A client for one bucket.
pub struct Bucket {
    config: S3Config,
    /// Host and port of the service.
    host: String,
    client: HttpClient,
}

/// A request to the service.
struct S3Request<'a> {
    method: Method,
    /// The object's key, or empty for a request to the bucket itself.
    key: &'a str,
    /// The query string, percent-encoded and with its parameters in alphabetical order.
    query: &'a str,
    /// Number of bytes to return from the beginning of the object. If `None`, the whole object is returned.
    first_bytes: Option<usize>,
}

impl<'a> S3Request<'a> {
    fn new(method: Method, key: &'a str, query: &'a str) -> Self {
        Self { method, key, query, first_bytes: None }
    }
}

impl Bucket {
    /// Creates a client, which connects on its first request.
    ///
    /// # Errors
    /// Fails if the endpoint or the CAs are invalid.
    pub fn new(config: S3Config) -> Result<Self> {
        let endpoint: Uri = config.endpoint.parse().with_context(|| format!("endpoint {}", config.endpoint))?;
        let (Some(scheme), Some(host), "/" | "") = (endpoint.scheme_str(), endpoint.authority(), endpoint.path())
        else {
            bail!("endpoint {}: must be https://HOST or https://HOST:PORT", config.endpoint);
        };
        let builder = Client::builder(TokioExecutor::new());
        let client = match scheme {
            "https" => {
                let ca_pem = config.certificate_authority.as_deref().map(std::fs::read).transpose();
                let ca_pem = ca_pem.context("cannot read the file certificate-authority")?;
                let trust = ca_pem.as_deref().map_or(TrustSource::System, TrustSource::Pem);
                HttpClient::Tls(builder.build(Connector::new(tls_config_with_trust(trust, &PROTOCOLS)?)))
            }
            "http" => HttpClient::Plain(builder.build_http()),
            _ => bail!("endpoint {}: must begin with https:// or http://", config.endpoint),
        };
        let host = host.to_string();
        Ok(Self { config, host, client })
    }

    /// Uploads a snapshot file under its file name.
    ///
    /// # Errors
    /// Fails if the file cannot be read, if the bucket already has a snapshot with this name from another cluster, or
    /// if the service returns an error.
    pub async fn upload(&self, file: &Path) -> Result<()> {
        let error_context = || format!("cannot upload {}", file.display());
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let cluster = SnapshotFile::open(file).with_context(error_context)?.header().cluster.clone();
        if self.read_header(&name).await.is_ok_and(|existing| existing.cluster != cluster) {
            bail!(
                "{}: the bucket has a snapshot of another cluster with this name; choose another folder",
                error_context()
            );
        }
        let content = tokio::fs::File::open(file).await.with_context(error_context)?;
        let length = content.metadata().await.with_context(error_context)?.len();
        let parts = ReaderStream::with_capacity(content, PART_BYTES).map_ok(Frame::data);
        let key = self.object_key(&name);
        let request = self.send(S3Request::new(Method::PUT, &key, ""), StreamBody::new(parts).boxed_unsync(), length);
        let result =
            tokio::time::timeout(UPLOAD_TIMEOUT, request).await.context("no response").and_then(|result| result);
        result.map(drop).with_context(error_context)
    }

    /// Downloads a snapshot.
    ///
    /// # Errors
    /// Fails if the service returns an error, or if the file cannot be written.
    pub async fn download(&self, name: &str, file: &mut UnfinishedSnapshot) -> Result<()> {
        let error_context = || format!("cannot download {name}");
        let response = self.send_without_body(S3Request::new(Method::GET, &self.object_key(name), "")).await;
        let mut body = response.with_context(error_context)?.into_body();
        while let Some(frame) =
            tokio::time::timeout(RESPONSE_TIMEOUT, body.frame()).await.with_context(error_context)?
        {
            if let Ok(part) = frame.with_context(error_context)?.into_data() {
                file.write(&part)?;
            }
        }
        Ok(())
    }

    /// Returns the snapshots, newest first.
    ///
    /// # Errors
    /// Fails if the service returns an error.
    pub async fn list(&self) -> Result<Vec<SnapshotEntry>> {
        let names = self.list_names_and_sizes().await.context("cannot list the snapshots in the bucket")?;
        let entries = names.into_iter().map(|(name, size)| async move {
            let header = self.read_header(&name).await;
            SnapshotEntry { name, size, header }
        });
        let mut snapshots: Vec<SnapshotEntry> = stream::iter(entries).buffered(CONCURRENT_READS).collect().await;
        snapshots.sort_by_key(|entry| Reverse(entry.created()));
        Ok(snapshots)
    }

    /// Returns the names and sizes of the snapshots.
    async fn list_names_and_sizes(&self) -> Result<Vec<(String, u64)>> {
        let (prefix, mut continuation, mut names_and_sizes) = (self.object_key(""), String::new(), Vec::new());
        loop {
            let query = format!("{continuation}list-type=2&prefix={}", percent_encode(&prefix, ""));
            let document =
                read_document(self.send_without_body(S3Request::new(Method::GET, "", &query)).await?).await?;
            for object in xml_elements(&document, "Contents") {
                let name = xml_elements(object, "Key").first().map(|key| unescape(key)).unwrap_or_default();
                let size = xml_elements(object, "Size").first().and_then(|size| size.parse().ok()).unwrap_or_default();
                let name = name.strip_prefix(&prefix).filter(|name| is_snapshot_name(name)).map(str::to_owned);
                names_and_sizes.extend(name.map(|name| (name, size)));
            }
            let Some(token) = xml_elements(&document, "NextContinuationToken").first().map(|token| unescape(token))
            else {
                return Ok(names_and_sizes);
            };
            continuation = format!("continuation-token={}&", percent_encode(&token, ""));
        }
    }

    /// Reads the header of a snapshot.
    async fn read_header(&self, name: &str) -> Result<Header> {
        let key = self.object_key(name);
        let request = S3Request { first_bytes: Some(MAX_PREAMBLE_BYTES), ..S3Request::new(Method::GET, &key, "") };
        let (mut body, mut preamble) = (self.send_without_body(request).await?.into_body(), Vec::new());
        // Stop at `MAX_PREAMBLE_BYTES`, because the service may ignore the `Range` header and send the whole file.
        while preamble.len() < MAX_PREAMBLE_BYTES
            && let Some(frame) = tokio::time::timeout(RESPONSE_TIMEOUT, body.frame()).await?
        {
            if let Ok(part) = frame?.into_data() {
                preamble.extend_from_slice(&part);
            }
        }
        Ok(SnapshotFile::from_reader(Cursor::new(preamble))?.header().clone())
    }

    /// Deletes all but the newest snapshots (see [`outdated_snapshots`]). Returns the names of the deleted snapshots.
    ///
    /// # Errors
    /// Fails if the service returns an error.
    pub async fn prune(&self, owner: Option<&SnapshotOwner>, keep: usize, now: Timestamp) -> Result<Vec<String>> {
        let outdated_names = outdated_snapshots(self.list().await?, owner, keep, now)?;
        for name in &outdated_names {
            let result = self.send_without_body(S3Request::new(Method::DELETE, &self.object_key(name), "")).await;
            result.with_context(|| format!("cannot delete {name} in the bucket"))?;
            tracing::info!(name, keep, "deleted a snapshot in S3, because there are enough newer ones");
        }
        Ok(outdated_names)
    }

    fn object_key(&self, name: &str) -> String {
        match self.config.folder.trim_matches('/') {
            "" => name.to_owned(),
            folder => format!("{folder}/{name}"),
        }
    }

    /// Sends a request without a body.
    async fn send_without_body(&self, request: S3Request<'_>) -> Result<Response<Incoming>> {
        let body = Empty::new().map_err(|never| match never {}).boxed_unsync();
        tokio::time::timeout(RESPONSE_TIMEOUT, self.send(request, body, 0)).await.context("no response")?
    }

    async fn send(&self, s3_request: S3Request<'_>, body: Body, length: u64) -> Result<Response<Incoming>> {
        let S3Request { method, key, query, first_bytes } = s3_request;
        let S3Config { endpoint, region, bucket, access_key, secret_key, .. } = &self.config;
        let time = SystemClock::default().now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let path = format!("/{}/{}", percent_encode(bucket, ""), percent_encode(key, "/"));
        let path = path.trim_end_matches('/');
        let credentials = Credentials { access_key, secret_key, region };
        let request_to_sign = RequestToSign {
            method: method.as_str(),
            host: &self.host,
            path,
            query,
            payload_hash: UNSIGNED_PAYLOAD,
            time: &time,
        };
        let authorization = authorization(&credentials, &request_to_sign);
        let question_mark = if query.is_empty() { "" } else { "?" };
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}{question_mark}{query}", endpoint.trim_end_matches('/')))
            .header(header::HOST, &self.host)
            .header(header::AUTHORIZATION, authorization)
            .header(header::CONTENT_LENGTH, length)
            .header("x-amz-content-sha256", UNSIGNED_PAYLOAD)
            .header("x-amz-date", time);
        if let Some(count) = first_bytes {
            request = request.header(header::RANGE, format!("bytes=0-{}", count.saturating_sub(1)));
        }
        let response = match &self.client {
            HttpClient::Tls(client) => client.request(request.body(body)?).await?,
            HttpClient::Plain(client) => client.request(request.body(body)?).await?,
        };
        let status = response.status();
        if status.is_success() { Ok(response) } else { Err(service_error(status, &read_document(response).await?)) }
    }
}

/// Returns an error with the code and message from the service's response.
fn service_error(status: StatusCode, document: &str) -> anyhow::Error {
    let element_text =
        |name| xml_elements(document, name).first().map(|text| unescape(text).replace(char::is_control, ""));
    let reason: Vec<String> = [element_text("Code"), element_text("Message")].into_iter().flatten().collect();
    anyhow!("the service responded with {status}: {}", reason.join(": "))
}

async fn read_document(response: Response<Incoming>) -> Result<String> {
    let body_future = Limited::new(response.into_body(), MAX_DOCUMENT_BYTES).collect();
    let body = tokio::time::timeout(RESPONSE_TIMEOUT, body_future).await.context("the response is incomplete")?;
    let body = body.map_err(|error| anyhow!("the response cannot be read: {error}"))?;
    Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
}

/// Returns true if `name` is a valid snapshot name, and therefore safe to use as a file name.
pub fn is_snapshot_name(name: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(stem, extension)| !stem.is_empty() && extension == EXTENSION)
        && !name.contains(['/', '\0'])
}

/// Returns the contents of all XML elements with this name. In S3's responses, these elements have no attributes and
/// are not nested in elements of the same name.
fn xml_elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let (start, end) = (format!("<{name}>"), format!("</{name}>"));
    xml.split(start.as_str()).skip(1).filter_map(|rest| Some(rest.split_once(end.as_str())?.0)).collect()
}

fn unescape(text: &str) -> String {
    let entities = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&#39;", "'"), ("&amp;", "&")];
    entities.iter().fold(text.to_owned(), |text, (entity, character)| text.replace(entity, character))
}

/// Percent-encodes all characters except letters, digits, `-_.~` and those in `keep`.
fn percent_encode(text: &str, keep: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        match char::from(byte) {
            c if c.is_ascii_alphanumeric() || "-_.~".contains(c) || keep.contains(c) => encoded.push(c),
            _ => encoded.push_str(&format!("%{byte:02X}")),
        }
    }
    encoded
}

#[cfg(test)]
mod tests;
