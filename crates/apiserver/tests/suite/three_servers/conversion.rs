//! Tests conversion webhooks in a cluster: every server calls them, not only the leader.

use super::TestCluster;
use crate::conversion_webhooks::{DEFINITION, DEFINITIONS, V1, V2, Webhook, accepted_status, v1, v2};
use crate::helpers::names;
use kybern_json::{Value, json};

#[tokio::test]
async fn every_server_converts_objects_written_through_the_others() {
    for cluster in TestCluster::start_on_each_store().await {
        let webhook = Webhook::start().await;
        assert_eq!(cluster.post(DEFINITIONS, &webhook.definition("v1")).await.code, 201);
        assert_eq!(cluster.merge_patch(&format!("{DEFINITION}/status"), &accepted_status()).await.code, 200);
        let mut lines = cluster.watch(&format!("{V2}?watch=1")).await;
        let mut expected = Vec::new();
        // Requests go to the servers in turn. The storage version changes halfway through.
        for round in 0..12 {
            if round == 6 {
                let changed = cluster.merge_patch(DEFINITION, &json!({"spec": webhook.definition("v2")["spec"]})).await;
                assert_eq!(changed.code, 200, "{}", changed.json);
            }
            let name = format!("b{round:02}");
            let created = match round % 2 {
                0 => cluster.post(V1, &v1(&name, &format!("h:{round}"))).await,
                _ => cluster.post(V2, &v2(&name, "h", &round.to_string())).await,
            };
            assert_eq!(created.code, 201, "{}", created.json);
            if round < 6 {
                let event = lines.next().await.expect("an event");
                assert_eq!(
                    (&event["object"]["spec"]["port"], &event["type"]),
                    (&json!(round.to_string()), &json!("ADDED"))
                );
            }
            expected.push(name);
        }
        for _ in 0..3 {
            let (v1_list, v2_list) = (cluster.get(V1).await.json, cluster.get(V2).await.json);
            assert_eq!((names(&v1_list), names(&v2_list)), (expected.clone(), expected.clone()));
            let items = |list: &Value| list["items"].as_array().expect("items").clone();
            for (round, (v1_form, v2_form)) in items(&v1_list).iter().zip(items(&v2_list)).enumerate() {
                assert_eq!(v1_form["spec"]["hostPort"], format!("h:{round}"));
                assert_eq!(v2_form["spec"]["port"], round.to_string());
            }
        }
        cluster.shut_down().await;
    }
}
