//! Errors from operations on keys, certificates and tokens.

use std::path::PathBuf;

/// A failed operation on keys, certificates or tokens.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A key or certificate file cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// A key or certificate file cannot be written.
    #[error("cannot write {}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// A key cannot be created, loaded or used.
    #[error("cannot use a key for {purpose}")]
    Key {
        /// The purpose of the key.
        purpose: &'static str,
        /// The cause.
        #[source]
        source: rcgen::Error,
    },
    /// A cryptographic operation failed.
    #[error("cryptographic operation failed: {0}")]
    Crypto(&'static str),
    /// Malformed PEM, DER, JSON or token.
    #[error("malformed {item}: {reason}")]
    Malformed {
        /// The kind of item that was expected, for example "join token".
        item: &'static str,
        /// Description of the error.
        reason: String,
    },
    /// A certificate request, a token request or a rotation step is not allowed.
    #[error("{0}")]
    Refused(String),
    /// A service account token cannot be signed.
    #[error("cannot sign a token")]
    Sign(#[source] jsonwebtoken::errors::Error),
    /// The TLS configuration is invalid.
    #[error("cannot set up TLS")]
    Tls(#[source] rustls::Error),
    /// An encrypted (sealed) value cannot be decrypted with any key in the key ring.
    #[error("cannot open a sealed value: {0}")]
    Unseal(&'static str),
}

/// The result type of this crate.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub(crate) fn malformed(item: &'static str, reason: impl std::fmt::Display) -> Self {
        Self::Malformed { item, reason: reason.to_string() }
    }
    pub(crate) fn key(purpose: &'static str) -> impl FnOnce(rcgen::Error) -> Self {
        move |source| Self::Key { purpose, source }
    }
}
