//! The list of the node's pods that the kubelet API returns.

use super::static_pods::mirrored_uid;
use crate::error::{Error, Result};
use kybern_api::object::Object;
use kybern_api::static_pods::MIRROR_ANNOTATION;
use kybern_json::Value;

/// Encodes pods as a JSON PodList, with each mirror pod replaced by its static pod.
///
/// # Errors
/// When a mirror pod cannot be read.
pub fn encode_pod_list(pods: &[Object]) -> Result<Vec<u8>> {
    let mut list = br#"{"kind":"PodList","apiVersion":"v1","metadata":{},"items":["#.to_vec();
    for (index, pod) in pods.iter().enumerate() {
        if index > 0 {
            list.push(b',');
        }
        match mirrored_uid(pod) {
            Some(uid) => list.extend_from_slice(static_pod(pod, uid)?.to_string().as_bytes()),
            None => list.extend_from_slice(&pod.bytes.unpack()),
        }
    }
    list.extend_from_slice(b"]}");
    Ok(list)
}

/// Returns the static pod that a mirror pod represents, with the mirror pod's status.
fn static_pod(mirror: &Object, uid: String) -> Result<Value> {
    let mut pod = mirror.tree().map_err(|source| Error::Decode { target: "Pod", source })?;
    pod["metadata"]["uid"] = uid.into();
    if let Some(metadata) = pod["metadata"].as_object_mut() {
        metadata.remove("ownerReferences");
    }
    if let Some(annotations) = pod["metadata"]["annotations"].as_object_mut() {
        annotations.remove(MIRROR_ANNOTATION);
    }
    Ok(pod)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    #[test]
    fn static_pods_are_listed_under_their_own_uid() {
        let pod = |metadata: Value| {
            let pod = json!({ "metadata": metadata, "status": { "phase": "Running" } });
            kybern_client::codec::parse_object(pod.to_string().as_bytes()).unwrap()
        };
        let owner = json!([{ "apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "n" }]);
        let annotations = json!({ MIRROR_ANNOTATION: "static", "a": "b" });
        let pods = [
            pod(json!({ "name": "web", "uid": "u1" })),
            pod(json!({ "name": "dns-n1", "uid": "u2", "annotations": annotations, "ownerReferences": owner })),
        ];
        let list: Value = kybern_json::from_slice(&encode_pod_list(&pods).unwrap()).unwrap();
        assert_eq!((&list["kind"], &list["apiVersion"]), (&json!("PodList"), &json!("v1")));
        assert_eq!(list["items"][0]["metadata"]["uid"], "u1");
        assert_eq!(
            list["items"][1]["metadata"],
            json!({ "name": "dns-n1", "uid": "static", "annotations": { "a": "b" } })
        );
        assert_eq!(list["items"][1]["status"]["phase"], "Running");
        assert_eq!(list["items"].as_array().map(Vec::len), Some(2));
    }
}
