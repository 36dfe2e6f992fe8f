//! Tests the resource version semantics of get and list on three servers.

use super::{CONFIG_MAPS, TestCluster, names};
use std::ops::RangeInclusive;
use std::time::Duration;

/// A duration after which past changes have expired from the watch caches.
const EXPIRY_TIME: Duration = Duration::from_secs(600);

#[tokio::test]
async fn get_is_at_least_as_fresh_as_the_requested_resource_version() {
    for cluster in TestCluster::start_on_each_store().await {
        for round in 0..6 {
            let name = format!("m{round}");
            let written_revision = cluster.create_config_maps(&[&name]).await;
            let path = format!("{CONFIG_MAPS}/{name}");
            let read = cluster.get(&path).await;
            assert_eq!((read.code, read.revision()), (200, written_revision), "unset means latest");
            assert_eq!(
                cluster.get(&format!("{path}?resourceVersion={written_revision}")).await.revision(),
                written_revision
            );
            let cached_read = cluster.get(&format!("{path}?resourceVersion=0")).await;
            assert!(cached_read.code == 200 || cached_read.code == 404, "{}", cached_read.json);
            assert_eq!(cluster.get(&format!("{path}?resourceVersion=")).await.code, 200, "empty is unset");
        }
        assert_eq!(
            cluster.get(&format!("{CONFIG_MAPS}/m0?resourceVersion=x")).await.code_and_reason(),
            "400 BadRequest"
        );
        cluster.shut_down().await;
    }
}

#[tokio::test]
async fn too_large_resource_version_is_reported_with_its_cause() {
    let cluster = TestCluster::start().await;
    let newest_revision = cluster.create_config_maps(&["a"]).await;
    let future_revision = newest_revision + 1_000;
    // Each request waits three seconds, so they are sent concurrently, one to each server.
    let (get_path, list_path) = (
        format!("{CONFIG_MAPS}/a?resourceVersion={future_revision}"),
        format!("{CONFIG_MAPS}?resourceVersion={future_revision}"),
    );
    let exact_list_path = format!("{list_path}&resourceVersionMatch=Exact");
    let replies = tokio::join!(cluster.get(&get_path), cluster.get(&list_path), cluster.get(&exact_list_path));
    for reply in [replies.0, replies.1, replies.2] {
        assert_eq!(reply.code_and_reason(), "504 Timeout", "{}", reply.json);
        let message_prefix = format!("Timeout: Too large resource version: {future_revision}, current: ");
        let current_revision = reply.message().strip_prefix(&message_prefix).and_then(|n| n.parse::<u64>().ok());
        assert!(
            current_revision.is_some_and(|n| (newest_revision..future_revision).contains(&n)),
            "{}",
            reply.message()
        );
        assert_eq!(reply.json["details"]["causes"][0]["reason"], "ResourceVersionTooLarge");
        assert_eq!(reply.json["details"]["retryAfterSeconds"], 1);
        assert_eq!(reply.headers["retry-after"], "1");
    }
    cluster.shut_down().await;
}

#[tokio::test]
async fn list_waits_for_a_future_revision() {
    for cluster in TestCluster::start_on_each_store().await {
        let future_revision = cluster.create_config_maps(&["a"]).await + 5;
        let path = format!("{CONFIG_MAPS}?resourceVersion={future_revision}");
        let (list, ()) = tokio::join!(cluster.get(&path), async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            for round in 0..5 {
                cluster.create_config_maps(&[&format!("b{round}")]).await;
            }
        });
        assert_eq!(list.code, 200, "{}", list.json);
        // The servers also write objects of their own, so this need not be the revision of a ConfigMap.
        assert!(list.revision() >= future_revision, "{}", list.json);
        cluster.shut_down().await;
    }
}

#[tokio::test]
async fn lists_follow_the_resource_version_semantics_of_kubernetes() {
    for cluster in TestCluster::start_on_each_store().await {
        let old_revision = cluster.create_config_maps(&["a"]).await;
        let new_revision = cluster.create_config_maps(&["b", "c"]).await;
        let page = cluster.get(&format!("{CONFIG_MAPS}?limit=1")).await;
        let token = page.json["metadata"]["continue"].as_str().expect("a token").to_owned();
        // The servers also write objects of their own, so the newest revision may be higher than the last ConfigMap's.
        let latest = new_revision..=new_revision + 100;
        let only_page_revision = page.revision()..=page.revision();
        let ok = |names: &str, revisions: &RangeInclusive<u64>| (200, names.to_owned(), revisions.clone());
        let error = |code: u16| (code, String::new(), 0..=0);
        let only_old_revision = old_revision..=old_revision;
        // Columns: the query, then the expected code, names and range of revisions.
        let table = [
            (String::new(), ok("a b c", &latest)),
            (format!("resourceVersion={new_revision}"), ok("a b c", &latest)),
            ("limit=2".into(), ok("a b", &latest)),
            (format!("limit=2&resourceVersion={old_revision}"), ok("a", &only_old_revision)),
            (format!("limit=2&continue={token}"), ok("b c", &only_page_revision)),
            (format!("limit=2&continue={token}&resourceVersion=0"), ok("b c", &only_page_revision)),
            (format!("limit=2&continue={token}&resourceVersion={old_revision}"), error(400)),
            (format!("limit=2&continue={token}&resourceVersionMatch=Exact"), error(422)),
            (format!("resourceVersionMatch=Exact&resourceVersion={old_revision}"), ok("a", &only_old_revision)),
            (format!("resourceVersionMatch=Exact&resourceVersion={old_revision}&limit=5"), ok("a", &only_old_revision)),
            ("resourceVersionMatch=Exact".into(), error(422)),
            ("resourceVersionMatch=Exact&resourceVersion=0".into(), error(422)),
            (format!("resourceVersionMatch=NotOlderThan&resourceVersion={new_revision}"), ok("a b c", &latest)),
            (format!("resourceVersionMatch=NotOlderThan&resourceVersion={new_revision}&limit=9"), ok("a b c", &latest)),
            ("resourceVersionMatch=NotOlderThan".into(), error(422)),
            (format!("resourceVersionMatch=Newest&resourceVersion={old_revision}"), error(422)),
            ("resourceVersion=x".into(), error(400)),
            ("resourceVersion=-1".into(), error(400)),
            ("sendInitialEvents=true".into(), error(422)),
            ("continue=x".into(), error(400)),
            ("limit=x".into(), error(400)),
        ];
        for (query, (code, expected, revisions)) in table {
            let reply = cluster.get(&format!("{CONFIG_MAPS}?{query}")).await;
            assert_eq!(reply.code, code, "{query}: {}", reply.json);
            if code == 200 {
                assert_eq!(names(&reply.json).join(" "), expected, "{query}");
                assert!(revisions.contains(&reply.revision()), "{query}: {} is not in {revisions:?}", reply.revision());
            } else if code == 422 {
                assert_eq!(reply.json["details"]["kind"], "ListOptions", "{query}");
                assert_eq!(reply.json["details"]["group"], "meta.k8s.io", "{query}");
            }
        }
        // A list from the cache may be out of date, but must show a state that once existed.
        let cached_list = cluster.get(&format!("{CONFIG_MAPS}?resourceVersion=0")).await;
        assert!(
            ["", "a", "a b", "a b c"].contains(&names(&cached_list.json).join(" ").as_str()),
            "{}",
            cached_list.json
        );
        cluster.shut_down().await;
    }
}

#[tokio::test]
async fn pages_come_from_any_server_at_one_revision() {
    for cluster in TestCluster::start_on_each_store().await {
        let all_names = ["a", "b", "c", "d", "e", "f", "g"];
        cluster.create_config_maps(&all_names).await;
        let mut revision = None;
        let (mut query, mut listed_names, mut remaining_count) = ("limit=2".to_owned(), Vec::new(), all_names.len());
        loop {
            let page = cluster.get(&format!("{CONFIG_MAPS}?{query}")).await;
            assert_eq!(page.code, 200, "{}", page.json);
            assert_eq!(*revision.get_or_insert(page.revision()), page.revision());
            let page_names = names(&page.json);
            remaining_count -= page_names.len();
            listed_names.extend(page_names);
            let reported_count = &page.json["metadata"]["remainingItemCount"];
            let Some(continue_token) = page.json["metadata"]["continue"].as_str() else {
                assert!(reported_count.is_null());
                break;
            };
            assert_eq!(reported_count.as_u64(), Some(remaining_count as u64));
            query = format!("limit=2&continue={continue_token}");
            // Changes made between requests do not appear in later pages.
            let deleted_name = all_names[all_names.len() - 1 - remaining_count % 2];
            cluster.delete(&format!("{CONFIG_MAPS}/{deleted_name}"), &super::no_body()).await;
            cluster.create_config_maps(&[&format!("aa{remaining_count}")]).await;
        }
        assert_eq!(listed_names, all_names);
        let selected = cluster.get(&format!("{CONFIG_MAPS}?limit=1&labelSelector=!none")).await;
        assert!(selected.json["metadata"]["continue"].is_string());
        assert!(selected.json["metadata"]["remainingItemCount"].is_null(), "there is no count with a selector");
        let empty = cluster.get(&format!("{CONFIG_MAPS}?labelSelector=none")).await;
        assert_eq!(empty.json["items"], kybern_json::json!([]), "`items` is never null");
        cluster.shut_down().await;
    }
}

#[tokio::test]
async fn continue_token_for_a_compacted_revision_expires_and_offers_a_new_token() {
    let cluster = TestCluster::start().await;
    let old_revision = cluster.create_config_maps(&["a", "b", "c"]).await;
    let page = cluster.get(&format!("{CONFIG_MAPS}?limit=1")).await;
    let token = page.json["metadata"]["continue"].as_str().expect("a token").to_owned();
    for name in ["d", "e", "f"] {
        cluster.advance_clock(EXPIRY_TIME).await;
        cluster.create_config_maps(&[name]).await;
    }
    cluster.advance_clock(EXPIRY_TIME).await;
    let exact = cluster.get(&format!("{CONFIG_MAPS}?resourceVersion={old_revision}&resourceVersionMatch=Exact")).await;
    assert_eq!(exact.code_and_reason(), "410 Expired");
    assert_eq!(exact.message(), "The resourceVersion for the provided list is too old.");
    let expired = cluster.get(&format!("{CONFIG_MAPS}?limit=2&continue={token}")).await;
    assert_eq!(expired.code_and_reason(), "410 Expired");
    let new_token = expired.json["metadata"]["continue"].as_str().expect("a new continue token").to_owned();
    let second_page = cluster.get(&format!("{CONFIG_MAPS}?limit=2&continue={new_token}")).await;
    assert_eq!(names(&second_page.json), ["b", "c"]);
    let next_token = second_page.json["metadata"]["continue"].as_str().expect("a continue token");
    let third_page = cluster.get(&format!("{CONFIG_MAPS}?limit=9&continue={next_token}")).await;
    assert_eq!(names(&third_page.json), ["d", "e", "f"]);
    assert_eq!(third_page.revision(), second_page.revision(), "the later pages share the newer revision");
    cluster.shut_down().await;
}
