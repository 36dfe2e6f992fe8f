//! Takes objects from creation to deletion, with each combination of credentials, HTTP version and encoding.

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::future::try_join_all;
use http_body_util::BodyExt;
use kybern_harness::client::{ApiClient, Connection, PROTOBUF};
use kybern_harness::cluster::Cluster;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const CLIENTS: usize = 20;
const NAMESPACE_PATH: &str = "/api/v1/namespaces/default";
const JSON: &str = "application/json";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

pub(super) async fn run(cluster: &Cluster, admin: &ApiClient, phase: Duration) -> Result<()> {
    let templates: Vec<Value> = serde_saphyr::from_multiple(include_str!("requests.yaml"))?;
    let operator = admin.with_token(cluster.kubectl(&["create", "token", "operator"])?.trim());
    let apis = [admin.with_http2(), operator.with_http2(), admin.clone(), operator];
    let mut watchers = JoinSet::new();
    for (server, api) in apis.iter().enumerate() {
        for (resource, encoding) in [("pods", PROTOBUF), ("pods", JSON), ("configmaps", JSON)] {
            let (mut connection, path) =
                (api.connect(server).await?, format!("{NAMESPACE_PATH}/{resource}?watch=true"));
            let mut events = connection.send("GET", &path, encoding, Bytes::new()).await?;
            watchers.spawn(async move {
                while let Some(Ok(_)) = events.frame().await {}
                drop(connection);
            });
        }
    }
    let (end, apis, templates) = (Instant::now() + phase * 4, &apis, &templates);
    let client = |index: usize| async move {
        let (mut connection, mut count) = (apis[index % apis.len()].connect(index).await?, 0);
        while count == 0 || Instant::now() < end {
            use_object(&mut connection, templates[index % templates.len()].clone(), index, count).await?;
            count += 1;
        }
        anyhow::Ok(count)
    };
    let count: usize = try_join_all((0..CLIENTS).map(client)).await?.into_iter().sum();
    println!("{count} objects created and changed");
    Ok(())
}

async fn use_object(connection: &mut Connection, mut object: Value, client: usize, round: usize) -> Result<()> {
    let collection = format!("{NAMESPACE_PATH}/{}s", object["kind"].as_str().context("a kind")?.to_lowercase());
    let name = format!("orders-{client}-{round}");
    let (path, body) = (format!("{collection}/{name}"), |value: &Value| Bytes::from(value.to_string()));
    object["metadata"] =
        json!({"name": name, "labels": {"app.kubernetes.io/instance": name, "shard": client.to_string()}});
    connection.call("POST", &collection, JSON, body(&object)).await?;
    for (index, (patch_type, encoding)) in [("merge", JSON), ("strategic-merge", PROTOBUF)].into_iter().enumerate() {
        let patch = body(&json!({"metadata": {"labels": {"stage": patch_type}}}));
        connection.call("PATCH", &path, &format!("application/{patch_type}-patch+json"), patch).await?;
        object["metadata"]["annotations"] = json!({"example.com/revision": index.to_string()});
        connection
            .call(
                "PATCH",
                &format!("{path}?fieldManager=operator&force=true"),
                "application/apply-patch+yaml",
                body(&object),
            )
            .await?;
        for _ in 0..4 {
            connection.call("GET", &path, encoding, Bytes::new()).await?;
        }
        let current = connection.call("GET", &path, encoding, Bytes::new()).await?;
        connection.call("PUT", &path, encoding, current).await?;
    }
    let query = ["limit=50", "labelSelector=shard%3D5", "fieldSelector=metadata.name%3Dshop", ""][round % 4];
    connection.call("GET", &format!("{collection}?{query}"), [JSON, PROTOBUF, TABLE][round % 3], Bytes::new()).await?;
    // The others remain for the lists.
    if round % 4 != 1 {
        connection.call("DELETE", &path, "", Bytes::new()).await?;
    }
    Ok(())
}
