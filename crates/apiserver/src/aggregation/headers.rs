//! Headers in requests to extension API servers. The client's credentials are replaced by headers that identify the
//! authenticated user.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use kybern_api::attributes::UserInfo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

pub(super) const USER: &str = "X-Remote-User";
pub(super) const UID: &str = "X-Remote-Uid";
pub(super) const GROUP: &str = "X-Remote-Group";
pub(super) const EXTRA_PREFIX: &str = "X-Remote-Extra-";

/// Prefixes of the headers that are removed from client requests, because a client could use them to claim another
/// identity.
const REMOVED_PREFIXES: [&str; 2] = ["x-remote-", "impersonate-"];
/// Characters that are percent-encoded in header names: every character that is not allowed there, and the percent
/// sign.
const ESCAPED_CHARACTERS: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'!')
    .remove(b'#')
    .remove(b'$')
    .remove(b'&')
    .remove(b'\'')
    .remove(b'*')
    .remove(b'+')
    .remove(b'-')
    .remove(b'.')
    .remove(b'^')
    .remove(b'_')
    .remove(b'`')
    .remove(b'|')
    .remove(b'~');

/// Removes the client's credentials, and any headers that could claim another identity.
pub(super) fn remove_credentials(headers: &mut HeaderMap) {
    let is_removed = |name: &&HeaderName| REMOVED_PREFIXES.iter().any(|prefix| name.as_str().starts_with(prefix));
    let names: Vec<HeaderName> = headers.keys().filter(is_removed).cloned().collect();
    for name in names.into_iter().chain([header::AUTHORIZATION]) {
        headers.remove(name);
    }
}

/// Adds the headers that identify the authenticated user.
///
/// # Errors
/// If a value contains characters that are not allowed in headers.
pub(super) fn set_user(headers: &mut HeaderMap, user: &UserInfo) -> Result<(), String> {
    append_header(headers, USER, &user.name)?;
    if !user.uid.is_empty() {
        append_header(headers, UID, &user.uid)?;
    }
    for group in &user.groups {
        append_header(headers, GROUP, group)?;
    }
    for (key, values) in &user.extra {
        let name = format!("{EXTRA_PREFIX}{}", utf8_percent_encode(key, ESCAPED_CHARACTERS));
        for value in values {
            append_header(headers, &name, value)?;
        }
    }
    Ok(())
}

fn append_header(headers: &mut HeaderMap, name: &str, value: &str) -> Result<(), String> {
    let invalid = || format!("invalid value for header {name}: {value:?}");
    let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?;
    let name = HeaderName::try_from(name).map_err(|_| format!("invalid header {name:?}"))?;
    headers.append(name, value);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_credentials_and_identity_headers_are_removed() {
        let mut headers = HeaderMap::new();
        for name in ["authorization", "x-remote-user", "x-remote-extra-a", "impersonate-user", "accept"] {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static("x"));
        }
        remove_credentials(&mut headers);
        assert_eq!(headers.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["accept"]);
    }

    #[test]
    fn user_name_uid_groups_and_extra_are_sent_as_headers() {
        let extra = [("Example.com/a%b".to_owned(), vec!["1".to_owned(), "2".to_owned()])].into();
        let user = UserInfo { name: "jané".into(), uid: "u".into(), groups: vec!["a".into(), "b".into()], extra };
        let mut headers = HeaderMap::new();
        set_user(&mut headers, &user).unwrap();
        let values_of = |name: &str| headers.get_all(name).iter().map(|v| v.as_bytes()).collect::<Vec<_>>();
        assert_eq!((values_of(USER), values_of(UID)), (vec!["jané".as_bytes()], vec![&b"u"[..]]));
        assert_eq!(
            (values_of(GROUP), values_of("x-remote-extra-example.com%2fa%25b")),
            (vec![&b"a"[..], b"b"], vec![&b"1"[..], b"2"])
        );
        let user_with_invalid_name = UserInfo { name: "a\nb".into(), ..UserInfo::default() };
        assert!(set_user(&mut headers, &user_with_invalid_name).is_err());
    }
}
