//! Proves that a certificate request comes from a machine with a certain ID, without revealing the ID.
//!
//! The holder of a join token can read all requests and, once it has joined, the Nodes. So the proof is a signature of
//! one request, with a key that is derived from the ID, and the Node holds only the public key.

use aws_lc_rs::hmac;
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

fn key_pair(machine_id: &str) -> Option<Ed25519KeyPair> {
    let id = hex::decode(machine_id.trim()).ok().filter(|id| id.len() == 16)?;
    let seed = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &id), b"kybern machine proof");
    Ed25519KeyPair::from_seed_unchecked(seed.as_ref()).ok()
}

/// Returns the public key for the contents of `/etc/machine-id`, or `None` if they are not an ID.
pub fn public_key(machine_id: &str) -> Option<String> {
    Some(hex::encode(key_pair(machine_id)?.public_key()))
}

/// Returns the proof for a request, or `None` if the machine has no ID.
pub fn sign(machine_id: &str, request: &[u8]) -> Option<String> {
    Some(hex::encode(key_pair(machine_id)?.sign(request)))
}

/// Returns true if the machine with this key has made the proof for this request. An ID in `published_ids` proves
/// nothing: cloned machines can share their ID, and the first one that joins publishes it.
pub fn verify(key: &str, request: &[u8], proof: &str, published_ids: &[String]) -> bool {
    let (Ok(key_bytes), Ok(proof)) = (hex::decode(key), hex::decode(proof)) else { return false };
    UnparsedPublicKey::new(&ED25519, key_bytes).verify(request, &proof).is_ok()
        && published_ids.iter().all(|id| public_key(id).as_deref() != Some(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_for_one_request_from_one_machine_whose_id_is_not_published() {
        let (id, other_id) = ("1".repeat(32), "2".repeat(32));
        let (key, proof) = (public_key(&id).expect("a key"), sign(&format!("{id}\n"), b"a").expect("a proof"));
        assert!(!verify(&key, b"a", &sign(&other_id, b"a").expect("a proof"), &[]));
        assert!(verify(&key, b"a", &proof, &[other_id, key.clone()]));
        assert!(!verify(&key, b"b", &proof, &[]));
        assert!(!verify(&key, b"a", &proof, &[id]));
        assert!(!verify("", b"a", "", &[]));
        assert_eq!([public_key(""), public_key("uninitialized")], [None, None]);
    }
}
