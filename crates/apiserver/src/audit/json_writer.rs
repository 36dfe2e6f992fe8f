//! A fast JSON writer for audit events. Nearly every request produces an event, and serde is slower because it scans
//! every field name and every value byte by byte for characters to escape.

use jiff::Timestamp;
use jiff::fmt::temporal::DateTimePrinter;
use kybern_api::codec::write_string;
use serde::Serialize;

/// Formats a Kubernetes `MicroTime`, which has six decimal places.
static MICRO_TIME_PRINTER: DateTimePrinter = DateTimePrinter::new().precision(Some(6));

/// Appends the members of a JSON object to a buffer.
pub(super) struct JsonObjectWriter<'a> {
    out: &'a mut Vec<u8>,
    is_empty: bool,
}

impl<'a> JsonObjectWriter<'a> {
    /// Starts an object. [`Self::finish`] must be called after its last member.
    pub(super) fn new(out: &'a mut Vec<u8>) -> Self {
        out.push(b'{');
        Self { out, is_empty: true }
    }

    /// Ends the object.
    pub(super) fn finish(self) {
        self.out.push(b'}');
    }

    /// Starts a member whose name needs no escaping, and returns the buffer for its value.
    #[inline]
    pub(super) fn field(&mut self, name: &'static str) -> &mut Vec<u8> {
        self.write_separator();
        self.out.push(b'"');
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(b"\":");
        self.out
    }

    /// Starts a member with an arbitrary key, and returns the buffer for its value.
    pub(super) fn entry(&mut self, key: &str) -> &mut Vec<u8> {
        self.write_separator();
        write_string(self.out, key);
        self.out.push(b':');
        self.out
    }

    /// Writes a string field.
    pub(super) fn string(&mut self, name: &'static str, value: &str) {
        write_string(self.field(name), value);
    }

    /// Writes a string field whose value needs no escaping.
    #[inline]
    pub(super) fn literal(&mut self, name: &'static str, value: &'static str) {
        let out = self.field(name);
        out.push(b'"');
        out.extend_from_slice(value.as_bytes());
        out.push(b'"');
    }

    /// Writes a `MicroTime` field.
    pub(super) fn timestamp(&mut self, name: &'static str, time: Timestamp) {
        let out = self.field(name);
        out.push(b'"');
        // Writing to memory cannot fail.
        let result = MICRO_TIME_PRINTER.print_timestamp(&time, &mut *out);
        debug_assert!(result.is_ok());
        out.push(b'"');
    }

    /// Writes a string field unless it is empty.
    pub(super) fn optional_string(&mut self, name: &'static str, value: &str) {
        if !value.is_empty() {
            self.string(name, value);
        }
    }

    fn write_separator(&mut self) {
        if !std::mem::take(&mut self.is_empty) {
            self.out.push(b',');
        }
    }
}

/// Appends an array of strings.
pub(super) fn write_strings(out: &mut Vec<u8>, strings: &[String]) {
    out.push(b'[');
    for (index, text) in strings.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_string(out, text);
    }
    out.push(b']');
}

/// Appends any value through serde.
pub(super) fn write_value<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) {
    // Serializing the parts of an event into memory cannot fail.
    let result = kybern_json::to_writer(out, value);
    debug_assert!(result.is_ok());
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    #[test]
    fn keys_and_strings_are_escaped_as_serde_escapes_them() {
        for character in ('\0'..='\u{100}').chain(['\u{2028}', '\u{1f600}']) {
            let text = format!("a{character}b");
            let mut out = Vec::new();
            let mut object = JsonObjectWriter::new(&mut out);
            write_strings(object.entry(&text), &[text.clone(), String::new()]);
            object.finish();
            assert_eq!(String::from_utf8_lossy(&out), json!({text.as_str(): [text.as_str(), ""]}).to_string());
        }
    }

    #[test]
    fn timestamps_are_formatted_as_micro_times() {
        for text in ["1970-01-01T00:00:00Z", "2026-01-02T03:04:05.1Z", "2026-12-31T23:59:59.999999999Z"] {
            let time: Timestamp = text.parse().expect("a time");
            let mut out = Vec::new();
            let mut object = JsonObjectWriter::new(&mut out);
            object.timestamp("time", time);
            object.finish();
            let expected = json!({"time": kybern_api::meta::time::rfc3339_micro(time)});
            assert_eq!(String::from_utf8_lossy(&out), expected.to_string());
        }
    }
}
