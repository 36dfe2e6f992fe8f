//! Signs requests to S3 with AWS Signature Version 4.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;

/// The value of `x-amz-content-sha256` for a body that is not signed. Snapshots have checksums of their own.
pub(super) const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";

/// The names of the headers that the signature covers.
const SIGNED_HEADERS: &str = "host;x-amz-content-sha256;x-amz-date";

/// The credentials that sign a request.
pub(super) struct Credentials<'a> {
    pub(super) access_key: &'a str,
    pub(super) secret_key: &'a str,
    pub(super) region: &'a str,
}

/// The signed parts of a request. The path and query are encoded exactly as they are sent, with the query parameters in
/// alphabetical order.
pub(super) struct RequestToSign<'a> {
    pub(super) method: &'a str,
    pub(super) host: &'a str,
    pub(super) path: &'a str,
    pub(super) query: &'a str,
    /// SHA-256 of the body, or [`UNSIGNED_PAYLOAD`].
    pub(super) payload_hash: &'a str,
    /// The time in the format of `x-amz-date`, such as `20130524T000000Z`.
    pub(super) time: &'a str,
}

/// Returns the value of the `Authorization` header.
pub(super) fn authorization(credentials: &Credentials<'_>, request: &RequestToSign<'_>) -> String {
    let Credentials { access_key, secret_key, region } = credentials;
    let RequestToSign { method, host, path, query, payload_hash, time } = request;
    let date = time.split('T').next().unwrap_or_default();
    let scope = format!("{date}/{region}/s3/aws4_request");
    let canonical_request = format!(
        "{method}\n{path}\n{query}\nhost:{host}\nx-amz-content-sha256:{payload_hash}\nx-amz-date:{time}\n\n\
         {SIGNED_HEADERS}\n{payload_hash}"
    );
    let hash = hex::encode(digest(&SHA256, canonical_request.as_bytes()));
    let string_to_sign = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{hash}");
    let initial_key = format!("AWS4{secret_key}").into_bytes();
    let key = [date, region, "s3", "aws4_request"].into_iter().fold(initial_key, |key, part| hmac_sha256(&key, part));
    let signature = hex::encode(hmac_sha256(&key, &string_to_sign));
    format!("AWS4-HMAC-SHA256 Credential={access_key}/{scope},SignedHeaders={SIGNED_HEADERS},Signature={signature}")
}

fn hmac_sha256(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The "GET Bucket (List Objects)" example from the S3 API reference.
    #[test]
    fn signature_matches_the_example_in_the_s3_reference() {
        let credentials = Credentials {
            access_key: "AKIAIOSFODNN7EXAMPLE",
            secret_key: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY",
            region: "us-east-1",
        };
        let request = RequestToSign {
            method: "GET",
            host: "examplebucket.s3.amazonaws.com",
            path: "/",
            query: "max-keys=2&prefix=J",
            payload_hash: &hex::encode(digest(&SHA256, b"")),
            time: "20130524T000000Z",
        };
        let expected = "AWS4-HMAC-SHA256 \
            Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,\
            SignedHeaders=host;x-amz-content-sha256;x-amz-date,\
            Signature=34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7";
        assert_eq!(authorization(&credentials, &request), expected);
    }
}
