//! Regular expressions with RE2's syntax, run by the `regex` crate.

use super::OverloadSpec;
use crate::cost::Cost;
use crate::error::{EvalError, Result};
use crate::value::Value;
use regex::Regex;
use std::borrow::Cow;
use std::sync::Arc;

/// Maximum size of a compiled regular expression, in bytes.
const MAX_COMPILED_SIZE: usize = 10 << 20;

pub(super) const TABLE: &[OverloadSpec] = &[
    // Kubernetes charges by string length only for `text.matches(pattern)`, not for `matches(text, pattern)`.
    ("matches(string, string) -> bool", Cost::Fixed(1), matches),
    (".matches(string, string) -> bool", Cost::RegexSearch, matches),
    (".find(string, string) -> string", Cost::RegexSearch, find),
    (".findAll(string, string) -> list(string)", Cost::RegexSearch, find_all),
    (".findAll(string, string, int) -> list(string)", Cost::RegexSearch, find_all),
];

/// Functions whose second argument is a regular expression. If it is a literal, it is compiled only once, together with
/// the program.
pub(crate) const PATTERN_FUNCTIONS: [&str; 3] = ["matches", "find", "findAll"];

/// A compiled regular expression and its source text.
#[derive(Debug)]
pub struct Pattern {
    source: String,
    regex: Regex,
}

impl Pattern {
    /// Compiles a pattern.
    ///
    /// # Errors
    /// When the text is not a valid regular expression.
    pub fn new(source: &str) -> std::result::Result<Self, String> {
        Ok(Self { source: source.to_owned(), regex: compile(source)? })
    }
    /// Returns the source text.
    pub fn source(&self) -> &str {
        &self.source
    }
}

/// Compiles a regular expression in RE2's syntax, which Kubernetes uses for CEL and for schemas.
///
/// # Errors
/// When the text is not a valid regular expression.
pub fn compile(source: &str) -> std::result::Result<Regex, String> {
    let compiled = regex::RegexBuilder::new(&from_re2(source)).size_limit(MAX_COMPILED_SIZE).build();
    compiled.map_err(|e| match e {
        regex::Error::CompiledTooBig(_) => "expression too large".to_owned(),
        other => other.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned(),
    })
}

/// Rewrites RE2 syntax that means something else in the `regex` crate. In RE2, classes such as `\d` match only ASCII,
/// and some characters that are special in the `regex` crate have no special meaning.
fn from_re2(source: &str) -> Cow<'_, str> {
    let is_plain = |c: char| !matches!(c, '\\' | '{' | '[' | '&' | '~' | '-');
    if source.chars().all(is_plain) {
        return Cow::Borrowed(source);
    }
    let mut out = String::with_capacity(source.len() + 16);
    let mut rest = source;
    let mut in_class = false;
    while let Some(c) = rest.chars().next() {
        let after = &rest[c.len_utf8()..];
        rest = match c {
            '\\' => translate_escape(after, in_class, &mut out),
            '[' if !in_class => {
                in_class = true;
                copy_class_start(after, &mut out)
            }
            '[' if after.starts_with(':') => {
                let end = after.find(":]").map_or(0, |end| end + 2);
                out.push('[');
                out.push_str(&after[..end]);
                &after[end..]
            }
            ']' if in_class => {
                in_class = false;
                out.push(c);
                after
            }
            '[' | '&' | '~' if in_class => {
                out.push('\\');
                out.push(c);
                after
            }
            '-' if in_class && after.starts_with('-') => {
                out.push_str("\\-");
                after
            }
            '{' if !in_class && !is_repetition(after) => {
                out.push_str("\\{");
                after
            }
            other => {
                out.push(other);
                after
            }
        };
    }
    Cow::Owned(out)
}

/// Copies the start of a character class and returns the remaining text. A `]` at the very start of a class is an
/// ordinary character, so it is escaped.
fn copy_class_start<'s>(mut rest: &'s str, out: &mut String) -> &'s str {
    out.push('[');
    if let Some(after) = rest.strip_prefix('^') {
        out.push('^');
        rest = after;
    }
    if let Some(after) = rest.strip_prefix(']') {
        out.push_str("\\]");
        rest = after;
    }
    rest
}

/// Returns true if the text after a `{` completes a repetition such as `{2,5}`.
fn is_repetition(after: &str) -> bool {
    let Some((inside, _)) = after.split_once('}') else { return false };
    let (min, max) = inside.split_once(',').unwrap_or((inside, ""));
    let is_all_digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit());
    !min.is_empty() && is_all_digits(min) && is_all_digits(max)
}

fn translate_escape<'s>(rest: &'s str, in_class: bool, out: &mut String) -> &'s str {
    let Some(c) = rest.chars().next() else {
        out.push('\\');
        return rest;
    };
    let after = &rest[c.len_utf8()..];
    let ascii_class = match (c, in_class) {
        ('d', _) => "0-9",
        ('w', _) => "0-9A-Za-z_",
        ('s', _) => "\\t\\n\\x0C\\r ",
        ('D', _) => "^0-9",
        ('W', _) => "^0-9A-Za-z_",
        ('S', _) => "^\\t\\n\\x0C\\r ",
        ('b', false) => {
            out.push_str("(?-u:\\b)");
            return after;
        }
        ('<' | '>', _) => {
            out.push(c);
            return after;
        }
        ('Q', false) => {
            let end = after.find("\\E").unwrap_or(after.len());
            out.push_str(&regex::escape(&after[..end]));
            return after.get(end + 2..).unwrap_or_default();
        }
        ('0'..='7', _) if after.starts_with(|c: char| c.is_digit(8)) || c == '0' => {
            let digits: String = rest.chars().take(3).take_while(|c| c.is_digit(8)).collect();
            out.push_str(&format!("\\x{{{:x}}}", u32::from_str_radix(&digits, 8).unwrap_or_default()));
            return &rest[digits.len()..];
        }
        _ => {
            out.push('\\');
            out.push(c);
            return after;
        }
    };
    // A negated class needs brackets of its own, even inside another class.
    if in_class && !ascii_class.starts_with('^') {
        out.push_str(ascii_class);
    } else {
        out.push('[');
        out.push_str(ascii_class);
        out.push(']');
    }
    after
}

/// Calls `run` with the string in the first argument and the regular expression in the second.
fn with_regex<'a, T>(arguments: &[Value<'a>], run: impl FnOnce(&str, &Regex) -> T) -> Result<T> {
    match arguments {
        [Value::String(text), Value::Pattern(pattern), ..] => Ok(run(text, &pattern.regex)),
        [Value::String(text), Value::String(source), ..] => {
            let regex = compile(source).map_err(|e| EvalError::new(format!("Illegal regex: {e}")))?;
            Ok(run(text, &regex))
        }
        _ => Err(EvalError::NoSuchOverload),
    }
}

fn matches<'a>(arguments: &[Value<'a>]) -> Result<Value<'a>> {
    with_regex(arguments, |text, regex| Value::Bool(regex.is_match(text)))
}

fn find<'a>(arguments: &[Value<'a>]) -> Result<Value<'a>> {
    with_regex(arguments, |text, regex| Value::text(regex.find(text).map_or("", |found| found.as_str())))
}

fn find_all<'a>(arguments: &[Value<'a>]) -> Result<Value<'a>> {
    let limit = match arguments.get(2) {
        Some(Value::Int(limit)) => usize::try_from(*limit).unwrap_or(usize::MAX),
        Some(_) => return Err(EvalError::NoSuchOverload),
        None => usize::MAX,
    };
    with_regex(arguments, |text, regex| {
        Value::list(regex.find_iter(text).take(limit).map(|found| Value::text(found.as_str())).collect())
    })
}

/// Creates a value from a literal pattern, so that it is compiled once.
pub(crate) fn compile_literal(source: &str) -> std::result::Result<Value<'static>, String> {
    Pattern::new(source).map(|pattern| Value::Pattern(Arc::new(pattern)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_have_re2_semantics() {
        let cases = [
            (r"^\d+$", "12", true),
            (r"^\d+$", "\u{663}", false),
            (r"^\w$", "é", false),
            (r"^[a\W]+$", "aé", true),
            (r"^[^\D]$", "\u{663}", false),
            (r"^[\w.-]+$", "a.b-c", true),
            (r"^a{,2}$", "a{,2}", true),
            (r"^a{2}$", "aa", true),
            (r"^\{a\}$", "{a}", true),
            (r"^[[a]+$", "[a[", true),
            (r"^[a&&b]+$", "a&b", true),
            (r"^[]a]+$", "]a", true),
            (r"^\Qa.b\E$", "a.b", true),
            (r"^\Qa.b\E$", "aXb", false),
            (r"^[[:alpha:]]+$", "ab", true),
            (r"^\101$", "A", true),
            (r"(\d+(\.\d+)?%)", "25%", true),
        ];
        for (pattern, text, expected) in cases {
            assert_eq!(compile(pattern).expect(pattern).is_match(text), expected, "{pattern} on {text}");
        }
        assert!(compile("(").is_err() && compile(r"a{2000}{2000}").is_err());
    }
}
