//! Parses YAML files.

use serde::de::DeserializeOwned;

/// Parses YAML that may contain secrets. Errors do not quote the input.
///
/// # Errors
/// Fails if the text is not valid YAML or does not match the type `T`.
pub fn parse_yaml<T: DeserializeOwned>(text: &str) -> Result<T, serde_saphyr::Error> {
    serde_saphyr::from_str_with_options(text, serde_saphyr::options! { with_snippet: false })
}
