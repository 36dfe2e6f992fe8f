//! Gives a node access to the repositories of one job, without the target's credentials.
//!
//! Each message is a JSON header and a body, both preceded by their lengths. There is no request to remove a file.

use bytes::Bytes;
use kybern_volume_jobs::Storage;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{Error, ErrorKind, Result};
use std::ops::Range;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::Mutex;

const MAX_HEADER_BYTES: usize = 64 << 10;
const MAX_BODY_BYTES: usize = 128 << 20;

#[derive(Serialize, Deserialize)]
struct Request {
    repository: usize,
    path: String,
    action: Action,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Action {
    List,
    Read(Option<Range<u64>>),
    Write,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Response {
    Done,
    NotFound,
    Failed(String),
}

/// Returns the `count` repositories that the server offers on a job's data stream.
pub fn connect(data: DuplexStream, count: usize) -> Vec<Arc<dyn Storage>> {
    let stream = Arc::new(Mutex::new(Some(data)));
    (0..count).map(|index| Arc::new(RemoteStorage { stream: stream.clone(), index }) as Arc<dyn Storage>).collect()
}

struct RemoteStorage {
    /// `None` once a request has been interrupted, because the next one would get its response.
    stream: Arc<Mutex<Option<DuplexStream>>>,
    index: usize,
}

impl RemoteStorage {
    async fn call(&self, path: &str, action: Action, body: &[u8]) -> Result<Bytes> {
        let mut slot = self.stream.lock().await;
        let mut stream = slot.take().ok_or_else(|| Error::other("a request to the backup target got no response"))?;
        send(&mut stream, &Request { repository: self.index, path: path.into(), action }, body).await?;
        let (response, body) = receive::<Response>(&mut stream).await?;
        *slot = Some(stream);
        match response {
            Response::Done => Ok(body),
            Response::NotFound => Err(ErrorKind::NotFound.into()),
            Response::Failed(message) => Err(Error::other(message)),
        }
    }
}

#[async_trait::async_trait]
impl Storage for RemoteStorage {
    async fn list(&self, dir: &str) -> Result<Vec<(String, u64)>> {
        Ok(kybern_json::from_slice(&self.call(dir, Action::List, &[]).await?)?)
    }

    async fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        self.call(path, Action::Read(range), &[]).await
    }

    async fn write(&self, path: &str, content: Bytes) -> Result<()> {
        self.call(path, Action::Write, &content).await.map(drop)
    }

    async fn remove(&self, _: &str) -> Result<()> {
        Err(Error::new(ErrorKind::PermissionDenied, "nodes cannot remove files from the backup target"))
    }
}

/// Responds to a node's requests. The repositories must check the paths, which come from the node.
///
/// # Errors
/// Returns only when the stream ends or a message is malformed.
pub async fn serve(mut data: DuplexStream, repositories: &[Arc<dyn Storage>]) -> Result<()> {
    loop {
        let (request, body) = receive::<Request>(&mut data).await?;
        let (response, body) = match handle(request, body, repositories).await {
            Ok(body) => (Response::Done, body),
            Err(error) if error.kind() == ErrorKind::NotFound => (Response::NotFound, Bytes::new()),
            Err(error) => (Response::Failed(error.to_string()), Bytes::new()),
        };
        send(&mut data, &response, &body).await?;
    }
}

async fn handle(request: Request, body: Bytes, repositories: &[Arc<dyn Storage>]) -> Result<Bytes> {
    let storage = repositories.get(request.repository).ok_or(ErrorKind::PermissionDenied)?;
    match request.action {
        Action::List => Ok(kybern_json::to_vec(&storage.list(&request.path).await?)?.into()),
        Action::Read(Some(range)) if range.start > range.end || range.end > MAX_BODY_BYTES as u64 => {
            Err(ErrorKind::InvalidInput.into())
        }
        Action::Read(range) => storage.read(&request.path, range).await,
        Action::Write => storage.write(&request.path, body).await.map(|()| Bytes::new()),
    }
}

async fn send(stream: &mut DuplexStream, header: &impl Serialize, body: &[u8]) -> Result<()> {
    let header = kybern_json::to_vec(header)?;
    for part in [header.as_slice(), body] {
        stream.write_u64(part.len() as u64).await?;
        stream.write_all(part).await?;
    }
    Ok(())
}

async fn receive<T: DeserializeOwned>(stream: &mut DuplexStream) -> Result<(T, Bytes)> {
    let header = kybern_json::from_slice(&receive_part(stream, MAX_HEADER_BYTES).await?)?;
    Ok((header, receive_part(stream, MAX_BODY_BYTES).await?))
}

async fn receive_part(stream: &mut DuplexStream, limit: usize) -> Result<Bytes> {
    let length = usize::try_from(stream.read_u64().await?).ok().filter(|length| *length <= limit);
    let mut part = vec![0; length.ok_or(ErrorKind::FileTooLarge)?];
    stream.read_exact(&mut part).await?;
    Ok(part.into())
}
