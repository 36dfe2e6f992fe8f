//! Envelope encryption of the cluster's keys on disk. They are encrypted with a data key, and the data key is only ever
//! stored in a form that a key management service (KMS) has encrypted.

use super::keys::ClusterKeys;
use crate::error::{Error, Result};
use crate::seal::KeyRing;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The associated data for AES-GCM: it is not encrypted, but is authenticated together with the ciphertext.
const ASSOCIATED_DATA: &[u8] = b"keys.json";

/// An encrypted data key, and the data that the KMS needs to decrypt it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct WrappedKey {
    /// The address of the KMS.
    pub endpoint: String,
    /// The ID of the KMS key that encrypted the data key.
    pub key_id: String,
    /// The encrypted data key in base64.
    pub ciphertext: String,
    /// Annotations that must be sent back to the KMS for decryption, in base64.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// A data key with its encrypted form.
#[derive(Debug, Clone)]
pub struct Envelope {
    ring: KeyRing,
    /// The encrypted data key, as stored on disk.
    pub wrapped_key: WrappedKey,
}

/// The cluster's keys as stored on disk.
#[derive(Debug)]
pub enum StoredKeys {
    /// Not encrypted: readable by everyone who can read the file.
    Plaintext(Box<ClusterKeys>),
    /// Encrypted with a data key that the KMS protects.
    Encrypted(EncryptedKeys),
}

/// The encrypted keys of a cluster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct EncryptedKeys {
    /// The encrypted data key, which the KMS must decrypt.
    pub wrapped_key: WrappedKey,
    keys: String,
}

impl Envelope {
    /// Creates an envelope from a data key and the KMS-encrypted copy of that key.
    pub fn new(data_key: [u8; 32], wrapped_key: WrappedKey) -> Self {
        Self { ring: KeyRing::from_key(data_key), wrapped_key }
    }

    pub(super) fn encrypt(&self, bundle: &str) -> Result<String> {
        let keys = STANDARD.encode(self.ring.seal(bundle.as_bytes(), ASSOCIATED_DATA)?);
        let encrypted = EncryptedKeys { wrapped_key: self.wrapped_key.clone(), keys };
        kybern_json::to_string(&encrypted).map_err(|e| Error::malformed("encrypted keys", e))
    }
}

impl EncryptedKeys {
    /// Parses encrypted keys. Returns `None` if the text has another format, such as that of unencrypted keys.
    pub(super) fn parse(text: &str) -> Option<Self> {
        kybern_json::from_str(text).ok()
    }

    /// Decrypts the keys with the data key that the KMS has decrypted.
    ///
    /// # Errors
    /// If the data key is wrong, or the file was changed.
    pub fn decrypt(self, data_key: &[u8]) -> Result<(ClusterKeys, Envelope)> {
        let data_key =
            <[u8; 32]>::try_from(data_key).map_err(|_| Error::Unseal("the data key is not 32 bytes long"))?;
        let envelope = Envelope::new(data_key, self.wrapped_key);
        let sealed = STANDARD.decode(&self.keys).map_err(|e| Error::malformed("encrypted keys", e))?;
        let bundle = envelope.ring.open(&sealed, ASSOCIATED_DATA)?;
        let bundle = std::str::from_utf8(&bundle).map_err(|e| Error::malformed("encrypted keys", e))?;
        Ok((ClusterKeys::from_bundle(bundle)?, envelope))
    }
}
