//! Tests with a small S3 service on loopback, which checks signatures and returns lists in pages of two objects.

use super::*;
use crate::snapshot::testing::{Sample, now};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::net::TcpListener;

type Objects = Arc<Mutex<BTreeMap<String, Bytes>>>;

const PAGE_SIZE: usize = 2;

/// Starts the service and returns its configuration.
async fn start_service(objects: Objects) -> S3Config {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = S3Config {
        endpoint: format!("http://{}", listener.local_addr().unwrap()),
        region: default_region(),
        bucket: "backups".into(),
        folder: "my cluster/".into(),
        access_key: "id".into(),
        secret_key: "secret".into(),
        certificate_authority: None,
    };
    let service_config = config.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (objects, config) = (objects.clone(), service_config.clone());
            let serve = service_fn(move |request| respond(objects.clone(), config.clone(), request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), serve));
        }
    });
    config
}

async fn respond(objects: Objects, config: S3Config, request: Request<Incoming>) -> Result<Response<Full<Bytes>>> {
    let header_value = |name: &str| request.headers()[name].to_str().unwrap().to_owned();
    let (path, query) = (request.uri().path().to_owned(), request.uri().query().unwrap_or_default().to_owned());
    let S3Config { access_key, secret_key, region, .. } = &config;
    let signed = RequestToSign {
        method: request.method().as_str(),
        host: &header_value("host"),
        path: &path,
        query: &query,
        payload_hash: &header_value("x-amz-content-sha256"),
        time: &header_value("x-amz-date"),
    };
    let is_authentic =
        header_value("authorization") == authorization(&Credentials { access_key, secret_key, region }, &signed);
    let reply = |code: u16, body: Bytes| -> Result<Response<Full<Bytes>>> {
        Ok(Response::builder().status(code).body(Full::new(body))?)
    };
    if !is_authentic {
        return reply(403, "<Error><Code>SignatureDoesNotMatch</Code><Message>a &amp; b</Message></Error>".into());
    }
    let range = request.headers().get("range").and_then(|range| range.to_str().ok());
    let range_end = range.and_then(|range| range.strip_prefix("bytes=0-")?.parse::<usize>().ok());
    let method = request.method().clone();
    let key = path.strip_prefix("/backups").unwrap().trim_start_matches('/').replace("%20", " ");
    if method == Method::PUT {
        let length: usize = header_value("content-length").parse()?;
        let body = request.into_body().collect().await?.to_bytes();
        assert_eq!(body.len(), length);
        objects.lock().insert(key, body);
        return reply(200, Bytes::new());
    }
    let mut objects = objects.lock();
    if method == Method::DELETE {
        return reply(if objects.remove(&key).is_some() { 204 } else { 404 }, Bytes::new());
    }
    if !key.is_empty() {
        return match objects.get(&key) {
            Some(content) => match range_end {
                Some(last) => reply(206, content.slice(..content.len().min(last + 1))),
                None => reply(200, content.clone()),
            },
            None => reply(404, "<Error><Code>NoSuchKey</Code></Error>".into()),
        };
    }
    assert!(query.ends_with("list-type=2&prefix=my%20cluster%2F"), "{query}");
    let start = query.split('&').find_map(|pair| pair.strip_prefix("continuation-token=")?.parse().ok()).unwrap_or(0);
    let page = objects
        .iter()
        .skip(start)
        .take(PAGE_SIZE)
        .map(|(key, content)| format!("<Contents><Key>{key}</Key><Size>{}</Size></Contents>", content.len()));
    let page: String = page.collect();
    let has_more = start + PAGE_SIZE < objects.len();
    let next_token = if has_more {
        format!("<NextContinuationToken>{}</NextContinuationToken>", start + PAGE_SIZE)
    } else {
        String::new()
    };
    reply(200, format!("<ListBucketResult>{page}{next_token}</ListBucketResult>").into())
}

#[tokio::test]
async fn snapshots_are_uploaded_listed_pruned_and_downloaded() {
    let sample = Sample::new(300).await;
    let objects = Objects::default();
    objects.lock().insert("my cluster/notes.txt".into(), Bytes::new());
    objects.lock().insert("my cluster/other.snapshot".into(), "no snapshot".into());
    let config = start_service(objects.clone()).await;
    let bucket = Bucket::new(config.clone()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let upload = async |name: &str, (cluster, server, revision): (&str, &str, u64)| {
        let file = sample.file_with(|header| {
            (header.cluster, header.server, header.revision) = (cluster.into(), server.into(), revision);
            header.created = Timestamp::from_second(1_900_000_000 + i64::try_from(revision).unwrap()).unwrap();
        });
        std::fs::write(dir.path().join(name), &file).unwrap();
        bucket.upload(&dir.path().join(name)).await.map(|()| file)
    };
    // Two clusters whose servers have the same names share the folder.
    let first = upload("scheduled-1.snapshot", ("c", "a", 1)).await.unwrap();
    upload("scheduled-2.snapshot", ("c", "a", 2)).await.unwrap();
    upload("scheduled-3.snapshot", ("other", "a", 3)).await.unwrap();
    upload("scheduled-4.snapshot", ("c", "b", 4)).await.unwrap();
    upload("manual-5.snapshot", ("c", "a", 5)).await.unwrap();
    assert_eq!(objects.lock()["my cluster/scheduled-1.snapshot"], first);
    let error = format!("{:#}", upload("scheduled-1.snapshot", ("other", "a", 6)).await.unwrap_err());
    assert!(error.contains("a snapshot of another cluster with this name"), "{error}");

    let list_names = async || {
        let entries = bucket.list().await.unwrap();
        let names = entries.iter().map(|entry| entry.name.trim_end_matches(".snapshot").to_owned());
        names.collect::<Vec<_>>().join(" ")
    };
    let all = "manual-5 scheduled-4 scheduled-3 scheduled-2 scheduled-1 other";
    assert_eq!(list_names().await, all, "newest first, from several pages");
    let entries = bucket.list().await.unwrap();
    assert_eq!((entries[4].size, entries[4].header.as_ref().unwrap().revision), (first.len() as u64, 1));
    assert!(entries[5].header.is_err());
    let owner = SnapshotOwner { cluster: "c".into(), server: "a".into() };
    assert_eq!(bucket.prune(Some(&owner), 1, now()).await.unwrap(), ["scheduled-1.snapshot"]);
    assert_eq!(list_names().await, all.replace(" scheduled-1", ""), "other owners' snapshots are kept");

    let mut file = UnfinishedSnapshot::create(dir.path(), u64::MAX).unwrap();
    bucket.download("scheduled-3.snapshot", &mut file).await.unwrap();
    let (copy, header) = file.finish(|_| "copy").unwrap();
    let stored = objects.lock()["my cluster/scheduled-3.snapshot"].to_vec();
    assert_eq!((header.revision, std::fs::read(copy).unwrap()), (3, stored));
    let mut file = UnfinishedSnapshot::create(dir.path(), u64::MAX).unwrap();
    let not_found_error = format!("{:#}", bucket.download("scheduled-1.snapshot", &mut file).await.unwrap_err());
    assert!(not_found_error.contains("404") && not_found_error.contains("NoSuchKey"), "{not_found_error}");
    let bucket_with_wrong_key = Bucket::new(S3Config { secret_key: "other".into(), ..config }).unwrap();
    let error = format!("{:#}", bucket_with_wrong_key.list().await.err().unwrap());
    assert!(error.contains("SignatureDoesNotMatch: a & b"), "{error}");
}
