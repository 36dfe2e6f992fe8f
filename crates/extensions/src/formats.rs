//! The values of a schema's `format` keyword that Kubernetes validates, for strings and numbers. Other formats are
//! ignored.

use base64::Engine;
use kybern_api::meta::names;
use kybern_api::meta::time::parse_go_duration;
use std::net::{Ipv4Addr, Ipv6Addr};

/// Returns true if `text` is valid for `format`, or if the format is unknown. The caller must remove dashes from the
/// format's name (`datetime`, not `date-time`).
pub fn matches(format: &str, text: &str) -> bool {
    FORMATS.iter().find(|(name, _)| *name == format).is_none_or(|(_, check)| check(text))
}

/// Returns true if `format` is supported for the type `ty`. Both are spelled as in a schema, including any dashes.
pub fn is_known(ty: &str, format: &str) -> bool {
    match ty {
        "integer" => matches!(format, "int32" | "int64"),
        "number" => matches!(format, "float" | "double"),
        "string" => FORMATS.iter().any(|(name, _)| *name == format.replace('-', "")),
        _ => false,
    }
}

type NamedFormat = (&'static str, fn(&str) -> bool);

const FORMATS: [NamedFormat; 26] = [
    ("bsonobjectid", |text| text.len() == 24 && is_hex(text)),
    ("uri", is_uri),
    ("email", is_email),
    ("hostname", is_hostname),
    ("ipv4", |text| parse_ipv4(text).is_some()),
    ("ipv6", |text| text.parse::<Ipv6Addr>().is_ok()),
    ("cidr", is_cidr),
    ("mac", is_mac),
    ("uuid", |text| is_uuid(text, None)),
    ("uuid3", |text| is_uuid(text, Some('3'))),
    ("uuid4", |text| is_uuid(text, Some('4'))),
    ("uuid5", |text| is_uuid(text, Some('5'))),
    ("isbn", |text| is_isbn10(text) || is_isbn13(text)),
    ("isbn10", is_isbn10),
    ("isbn13", is_isbn13),
    ("creditcard", is_credit_card),
    ("ssn", |text| has_groups(text, &[3, 2, 4], |c| c.is_ascii_digit())),
    ("hexcolor", is_hex_color),
    ("rgbcolor", is_rgb_color),
    ("byte", |text| base64::engine::general_purpose::STANDARD.decode(text).is_ok()),
    ("password", |_| true),
    ("date", |text| text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok()),
    ("duration", is_duration),
    ("datetime", is_date_time),
    ("k8sshortname", |text| names::label(text).is_empty()),
    ("k8slongname", |text| names::subdomain(text).is_empty()),
];

fn is_hex(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_hexdigit())
}

/// Returns true if the dash-separated groups in `text` have the given lengths and contain only allowed characters.
fn has_groups(text: &str, lengths: &[usize], is_allowed: fn(char) -> bool) -> bool {
    let parts: Vec<&str> = text.split('-').collect();
    parts.iter().map(|part| part.len()).eq(lengths.iter().copied()) && parts.iter().all(|p| p.chars().all(is_allowed))
}

fn is_uuid(text: &str, version: Option<char>) -> bool {
    let is_hex_digit = |c: char| c.is_ascii_hexdigit();
    let digits: String = text.chars().filter(|c| *c != '-').collect();
    let is_well_formed = has_groups(text, &[8, 4, 4, 4, 12], is_hex_digit) || (text.len() == 32 && is_hex(text));
    is_well_formed && version.is_none_or(|version| digits.chars().nth(12) == Some(version))
}

fn is_uri(text: &str) -> bool {
    let scheme = text.split_once(':').map_or("", |(scheme, _)| scheme);
    let has_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
    (has_scheme || text.starts_with('/')) && !text.contains(|c: char| c.is_ascii_control() || c == ' ')
}

fn is_email(text: &str) -> bool {
    let Some((name, host)) = text.rsplit_once('@') else { return false };
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".!#$%&'*+/=?^_`{|}~-".contains(c) || !c.is_ascii();
    !name.is_empty() && !host.is_empty() && name.chars().all(is_allowed) && !host.contains(char::is_whitespace)
}

fn is_hostname(text: &str) -> bool {
    let is_valid_label = |label: &str| {
        let has_valid_chars = label.chars().all(|c| c.is_alphanumeric() || c == '-' || c == '_');
        !label.is_empty() && label.len() <= 63 && has_valid_chars && !label.starts_with('-') && !label.ends_with('-')
    };
    text.len() <= 255 && text.strip_suffix('.').unwrap_or(text).split('.').all(is_valid_label)
}

/// Parses an IPv4 address. Unlike the standard parser, it accepts leading zeros.
fn parse_ipv4(text: &str) -> Option<Ipv4Addr> {
    let parts = text.split('.').map(|part| {
        let is_numeric = !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
        if is_numeric { part.parse::<u8>().ok() } else { None }
    });
    let parts: [u8; 4] = parts.collect::<Option<Vec<_>>>()?.try_into().ok()?;
    Some(parts.into())
}

fn is_cidr(text: &str) -> bool {
    let Some((address, length)) = text.split_once('/') else { return false };
    let length = length.parse::<u8>().unwrap_or(u8::MAX);
    (parse_ipv4(address).is_some() && length <= 32) || (address.parse::<Ipv6Addr>().is_ok() && length <= 128)
}

fn is_mac(text: &str) -> bool {
    let is_separated_by = |separator: char, length: usize| {
        let parts: Vec<&str> = text.split(separator).collect();
        let byte_count = parts.len() * length / 2;
        matches!(byte_count, 6 | 8 | 20) && parts.iter().all(|part| part.len() == length && is_hex(part))
    };
    is_separated_by(':', 2) || is_separated_by('-', 2) || is_separated_by('.', 4)
}

/// Returns the values of an ISBN's digits. `X` stands for 10, and an invalid character becomes 99.
fn isbn_digits(text: &str) -> Vec<u32> {
    let digits = text.chars().filter(|c| !matches!(c, '-' | ' '));
    // An ISBN has at most 13 digits. Stopping at 14 still detects a longer string, and keeps its checksum from
    // overflowing.
    digits.map(|c| if c == 'X' { 10 } else { c.to_digit(10).unwrap_or(99) }).take(14).collect()
}

fn is_isbn10(text: &str) -> bool {
    let digits = isbn_digits(text);
    let sum: u32 = digits.iter().zip(1..).map(|(digit, position)| digit * position).sum();
    digits.len() == 10 && digits[..9].iter().all(|digit| *digit < 10) && digits[9] <= 10 && sum.is_multiple_of(11)
}

fn is_isbn13(text: &str) -> bool {
    let digits = isbn_digits(text);
    let sum: u32 =
        digits.iter().enumerate().map(|(position, digit)| digit * if position % 2 == 0 { 1 } else { 3 }).sum();
    digits.len() == 13 && digits.iter().all(|digit| *digit < 10) && sum.is_multiple_of(10)
}

fn is_credit_card(text: &str) -> bool {
    let digits: Vec<u32> = text.chars().filter_map(|c| c.to_digit(10)).collect();
    let luhn_value = |(position, digit): (usize, &u32)| {
        let value = if position % 2 == 1 { digit * 2 } else { *digit };
        if value > 9 { value - 9 } else { value }
    };
    let sum: u32 = digits.iter().rev().enumerate().map(luhn_value).sum();
    (13..=19).contains(&digits.len())
        && sum.is_multiple_of(10)
        && text.chars().all(|c| c.is_ascii_digit() || "- ".contains(c))
}

fn is_hex_color(text: &str) -> bool {
    let digits = text.strip_prefix('#').unwrap_or(text);
    matches!(digits.len(), 3 | 6) && is_hex(digits)
}

fn is_rgb_color(text: &str) -> bool {
    let Some(inside) = text.strip_prefix("rgb(").and_then(|rest| rest.strip_suffix(')')) else { return false };
    let parts: Vec<_> = inside.split(',').map(|part| part.trim().parse::<u8>()).collect();
    parts.len() == 3 && parts.iter().all(Result::is_ok)
}

fn is_duration(text: &str) -> bool {
    let parse_words = || {
        let (number, unit) = text.trim().split_once(' ')?;
        let unit = unit.trim().trim_end_matches('s');
        let is_known_unit = matches!(unit, "second" | "sec" | "minute" | "min" | "hour" | "hr" | "day" | "week");
        (is_known_unit && number.parse::<i64>().is_ok()).then_some(())
    };
    parse_go_duration(text).is_ok() || parse_words().is_some()
}

fn is_date_time(text: &str) -> bool {
    let has_separator = text.as_bytes().get(10).is_some_and(|c| matches!(c, b'T' | b't' | b' '));
    has_separator && text.parse::<jiff::Timestamp>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_accept_valid_and_reject_invalid_strings() {
        let cases = [
            ("ipv4", "010.0.0.1", true),
            ("ipv4", "1.2.3", false),
            ("cidr", "10.0.0.0/33", false),
            ("cidr", "fd00::/8", true),
            ("uuid4", "f47ac10b-58cc-4372-a567-0e02b2c3d479", true),
            ("uuid3", "f47ac10b-58cc-4372-a567-0e02b2c3d479", false),
            ("duration", "3 days", true),
            ("duration", "1h30m", true),
            ("duration", "soon", false),
            ("datetime", "2026-01-02T03:04:05Z", true),
            ("datetime", "2026-01-02", false),
            ("isbn10", "3-16-148410-0", false),
            ("isbn", &"a".repeat(100_000), false),
            ("isbn13", "978-3-16-148410-0", true),
            ("creditcard", "4111 1111 1111 1111", true),
            ("mac", "01:23:45:67:89:ab", true),
            ("hostname", "-a", false),
            ("email", "a@example.com", true),
            ("hexcolor", "#fff", true),
            ("hexcolor", "00ff00", true),
            ("hexcolor", "##fff", false),
            ("unheard-of", "anything", true),
        ];
        for (format, text, expected) in cases {
            assert_eq!(matches(format, text), expected, "{format} {text}");
        }
        assert!(is_known("string", "date-time") && !is_known("array", "cidr") && is_known("integer", "int32"));
    }
}
