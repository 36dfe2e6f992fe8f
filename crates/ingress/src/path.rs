//! Normalises request paths for routing.
//!
//! Backends treat `/%61dmin` and `//admin` like `/admin`, so the routes must too: otherwise a protected path
//! could be reached by another spelling. The backend receives the path as the client sent it.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Decodes percent escapes once, as a backend would, and merges consecutive slashes.
pub(crate) fn normalize(path: &str) -> Cow<'_, str> {
    if !path.contains('%') && !path.contains("//") {
        return Cow::Borrowed(path);
    }
    let (mut out, mut rest) = (Vec::with_capacity(path.len()), path.as_bytes());
    while let Some((first, after)) = rest.split_first() {
        let escaped_byte = if *first == b'%' { decode_hex_byte(after) } else { None };
        rest = if escaped_byte.is_some() { &after[2..] } else { after };
        let byte = escaped_byte.unwrap_or(*first);
        if byte != b'/' || out.last() != Some(&b'/') {
            out.push(byte);
        }
    }
    Cow::Owned(String::from_utf8_lossy(&out).into_owned())
}

/// Returns the rest of a path after the part that normalises to `length` bytes.
pub(crate) fn after_prefix(path: &str, mut length: usize) -> &str {
    let (bytes, mut index, mut previous) = (path.as_bytes(), 0, 0);
    while length > 0 && index < bytes.len() {
        let escaped_byte = if bytes[index] == b'%' { decode_hex_byte(&bytes[index + 1..]) } else { None };
        let byte = escaped_byte.unwrap_or(bytes[index]);
        index += if escaped_byte.is_some() { 3 } else { 1 };
        length -= usize::from(byte != b'/' || previous != b'/');
        previous = byte;
    }
    path.get(index..).unwrap_or_default()
}

/// Returns the byte that two hexadecimal digits encode.
fn decode_hex_byte(text: &[u8]) -> Option<u8> {
    let mut byte = [0];
    hex::decode_to_slice(text.get(..2)?, &mut byte).ok()?;
    Some(byte[0])
}

/// Returns true if backends may disagree about the meaning of a decoded path. This applies to dot segments, including
/// those between backslashes or followed by parameters (`..;x`), and to NUL bytes, at which some programs stop reading.
pub(crate) fn is_ambiguous(decoded: &str) -> bool {
    let is_dot_segment = |segment: &str| matches!(segment.split(';').next(), Some("." | ".."));
    decoded.contains('\0') || decoded.split(['/', '\\']).any(is_dot_segment)
}

/// Escapes text for use in a path.
pub(crate) fn escape(decoded: &[u8]) -> String {
    let mut out = String::with_capacity(decoded.len());
    for &byte in decoded {
        if byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@/".contains(&byte) {
            out.push(char::from(byte));
        } else {
            _ = write!(out, "%{byte:02X}");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_paths_normalize_to_the_same_path() {
        for raw in ["/admin/x", "/%61dmin/x", "//admin///x", "/%2Fadmin%2fx", "/admin/%78"] {
            assert_eq!(normalize(raw), "/admin/x", "{raw}");
        }
        for (raw, expected) in [("/%2561", "/%61"), ("/%zz%", "/%zz%"), ("/%+1", "/%+1"), ("/%C3%A9", "/é"), ("*", "*")]
        {
            assert_eq!(normalize(raw), expected);
        }
    }

    #[test]
    fn paths_that_backends_interpret_differently_are_ambiguous() {
        for path in ["/a/../b", "/.", "/a/%2e%2E/b", "/a%2F..%2Fb", "/a/..%5Cb", "/a/..;x=y/b", "/a%00"] {
            assert!(is_ambiguous(&normalize(path)), "{path}");
        }
        for path in ["/", "/a..b/...", "/.well-known/x", "/a;b", "/a%5Cb"] {
            assert!(!is_ambiguous(&normalize(path)), "{path}");
        }
    }

    #[test]
    fn escape_encodes_query_and_fragment_separators() {
        assert_eq!(escape("/a b?c#d%é".as_bytes()), "/a%20b%3Fc%23d%25%C3%A9");
    }
}
