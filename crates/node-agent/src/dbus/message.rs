//! The D-Bus wire format for the values that systemd and logind use (D-Bus specification, "Message Protocol").

use std::io;

/// Message types.
pub(crate) const METHOD_CALL: u8 = 1;
pub(crate) const METHOD_RETURN: u8 = 2;
pub(crate) const ERROR: u8 = 3;
pub(crate) const SIGNAL: u8 = 4;

/// Codes of the header fields.
pub(crate) const PATH: u8 = 1;
pub(crate) const INTERFACE: u8 = 2;
pub(crate) const MEMBER: u8 = 3;
pub(crate) const ERROR_NAME: u8 = 4;
pub(crate) const REPLY_SERIAL: u8 = 5;
pub(crate) const DESTINATION: u8 = 6;
const SIGNATURE: u8 = 8;
pub(crate) const UNIX_FDS: u8 = 9;

/// The length of the fixed part of the header, which precedes the header fields.
const FIXED_HEADER_LEN: usize = 16;
/// The maximum size of a message. The protocol allows 128 MiB, but no expected message comes close to 1 MiB.
const MAX_MESSAGE_LEN: usize = 1 << 20;

/// A value in a header or body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Value {
    /// A string (`s`), object path (`o`) or signature (`g`). The `char` is that D-Bus type code.
    Text(char, String),
    /// A number (`u`, `i`) or boolean (`b`). The `char` is that D-Bus type code.
    Number(char, u32),
    /// The properties of a systemd unit (`a(sv)`), each with its name and a 64-bit value (`t`).
    Properties(Vec<(&'static str, u64)>),
    /// An empty array of structs. The text is the array's signature.
    NoStructs(&'static str),
}

impl Value {
    pub(crate) fn text(text: &str) -> Self {
        Self::Text('s', text.to_owned())
    }
    fn signature(&self) -> String {
        match self {
            Self::Text(kind, _) | Self::Number(kind, _) => kind.to_string(),
            Self::Properties(_) => "a(sv)".to_owned(),
            Self::NoStructs(signature) => (*signature).to_owned(),
        }
    }
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Text('g', text) => {
                out.push(u8::try_from(text.len()).unwrap_or(u8::MAX));
                out.extend(text.as_bytes());
                out.push(0);
            }
            Self::Text(_, text) => {
                write_u32(out, u32::try_from(text.len()).unwrap_or(u32::MAX));
                out.extend(text.as_bytes());
                out.push(0);
            }
            Self::Number(_, n) => write_u32(out, *n),
            Self::Properties(properties) => {
                let mut structs = Vec::new();
                for (name, value) in properties {
                    Self::text(name).write(&mut structs);
                    Self::Text('g', "t".to_owned()).write(&mut structs);
                    // This also aligns the next struct.
                    pad(&mut structs, 8);
                    structs.extend(value.to_ne_bytes());
                }
                write_structs(out, &structs);
            }
            Self::NoStructs(_) => write_structs(out, &[]),
        }
    }
}

/// A D-Bus message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) kind: u8,
    pub(crate) serial: u32,
    /// The header fields by code. The body's signature is added by [`Self::encode`].
    pub(crate) fields: Vec<(u8, Value)>,
    /// The encoded body.
    pub(crate) body: Vec<u8>,
}

fn pad(out: &mut Vec<u8>, alignment: usize) {
    out.resize(out.len().next_multiple_of(alignment), 0);
}

fn write_u32(out: &mut Vec<u8>, n: u32) {
    pad(out, 4);
    out.extend(n.to_ne_bytes());
}

/// Writes an array of encoded structs. Its length does not include the padding before the first struct.
fn write_structs(out: &mut Vec<u8>, structs: &[u8]) {
    write_u32(out, u32::try_from(structs.len()).unwrap_or(u32::MAX));
    pad(out, 8);
    out.extend(structs);
}

impl Message {
    pub(crate) fn field(&self, code: u8) -> Option<&Value> {
        self.fields.iter().find(|(c, _)| *c == code).map(|(_, v)| v)
    }
    pub(crate) fn field_text(&self, code: u8) -> &str {
        match self.field(code) {
            Some(Value::Text(_, text)) => text,
            _ => "",
        }
    }
    pub(crate) fn field_number(&self, code: u8) -> u32 {
        match self.field(code) {
            Some(Value::Number(_, n)) => *n,
            _ => 0,
        }
    }
    /// Reads the first value in the body as a string. Its type is not checked.
    pub(crate) fn first_text(&self) -> Option<String> {
        Reader { bytes: &self.body, offset: 0 }.text().ok()
    }
    /// Reads the first value in the body as a number, which is also how a boolean is encoded. Its type is not checked.
    pub(crate) fn first_number(&self) -> Option<u32> {
        Reader { bytes: &self.body, offset: 0 }.number().ok()
    }

    /// Encodes the message with these values as its body.
    pub(crate) fn encode(&self, values: &[Value]) -> Vec<u8> {
        let mut body = Vec::new();
        values.iter().for_each(|v| v.write(&mut body));
        let mut fields = self.fields.clone();
        if !values.is_empty() {
            fields.push((SIGNATURE, Value::Text('g', values.iter().map(Value::signature).collect())));
        }
        let mut header = Vec::new();
        for (code, value) in fields {
            pad(&mut header, 8);
            header.push(code);
            Value::Text('g', value.signature()).write(&mut header);
            value.write(&mut header);
        }
        let byte_order = if cfg!(target_endian = "big") { b'B' } else { b'l' };
        let mut out = vec![byte_order, self.kind, 0, 1]; // No flags, protocol version 1.
        write_u32(&mut out, u32::try_from(body.len()).unwrap_or(u32::MAX));
        write_u32(&mut out, self.serial);
        write_u32(&mut out, u32::try_from(header.len()).unwrap_or(u32::MAX));
        out.extend(header);
        pad(&mut out, 8);
        out.extend(body);
        out
    }

    /// Decodes the first message in `bytes`, and returns it with its length. None if the message is incomplete.
    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Option<(Self, usize)>> {
        let mut reader = Reader { bytes, offset: 4 }; // Skips the byte order, type, flags and version.
        let (Ok(body_len), Ok(serial), Ok(header_len)) = (reader.number(), reader.number(), reader.number()) else {
            return Ok(None);
        };
        let header_end = FIXED_HEADER_LEN + header_len as usize;
        let total_len = header_end.next_multiple_of(8) + body_len as usize;
        if total_len > MAX_MESSAGE_LEN {
            return Err(protocol_error("an oversized message"));
        }
        let (Some(header_bytes), Some(body)) =
            (bytes.get(..header_end), bytes.get(header_end.next_multiple_of(8)..total_len))
        else {
            return Ok(None);
        };
        let mut reader = Reader { bytes: header_bytes, offset: FIXED_HEADER_LEN };
        let mut fields = Vec::new();
        while reader.offset < header_end {
            reader.align(8);
            let code = reader.take(1)?[0];
            let value = match reader.signature()?.as_str() {
                "s" => Value::Text('s', reader.text()?),
                "o" => Value::Text('o', reader.text()?),
                "g" => Value::Text('g', reader.signature()?),
                "u" => Value::Number('u', reader.number()?),
                other => return Err(protocol_error(&format!("a header field of type {other}"))),
            };
            fields.push((code, value));
        }
        Ok(Some((Self { kind: bytes[1], serial, fields, body: body.to_vec() }, total_len)))
    }
}

fn protocol_error(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the system bus sent {problem}"))
}

/// Decodes values in native byte order, because the bus runs on the same machine.
struct Reader<'a> {
    bytes: &'a [u8],
    offset: usize,
}

impl<'a> Reader<'a> {
    fn align(&mut self, alignment: usize) {
        self.offset = self.offset.next_multiple_of(alignment);
    }
    fn take(&mut self, length: usize) -> io::Result<&'a [u8]> {
        let taken = self.bytes.get(self.offset..self.offset.saturating_add(length));
        self.offset = self.offset.saturating_add(length);
        taken.ok_or_else(|| protocol_error("an incomplete message"))
    }
    fn number(&mut self) -> io::Result<u32> {
        self.align(4);
        let bytes = self.take(4)?.try_into().map_err(io::Error::other)?;
        Ok(u32::from_ne_bytes(bytes))
    }
    fn string(&mut self, length: usize) -> io::Result<String> {
        let text = String::from_utf8(self.take(length)?.to_vec()).map_err(|_| protocol_error("an invalid string"))?;
        self.take(1)?; // The terminating NUL.
        Ok(text)
    }
    fn text(&mut self) -> io::Result<String> {
        let length = self.number()?;
        self.string(length as usize)
    }
    fn signature(&mut self) -> io::Result<String> {
        let length = self.take(1)?[0];
        self.string(length.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected bytes are the first message that libdbus sends on a connection.
    #[cfg(target_endian = "little")]
    #[test]
    fn call_encoding_matches_libdbus() {
        let text = |kind, text: &str| Value::Text(kind, text.to_owned());
        let hello = Message {
            kind: METHOD_CALL,
            serial: 1,
            fields: vec![
                (PATH, text('o', "/org/freedesktop/DBus")),
                (DESTINATION, text('s', "org.freedesktop.DBus")),
                (INTERFACE, text('s', "org.freedesktop.DBus")),
                (MEMBER, text('s', "Hello")),
            ],
            body: Vec::new(),
        };
        let expected = b"l\x01\0\x01\0\0\0\0\x01\0\0\0\x6e\0\0\0\
            \x01\x01o\0\x15\0\0\0/org/freedesktop/DBus\0\0\0\
            \x06\x01s\0\x14\0\0\0org.freedesktop.DBus\0\0\0\0\
            \x02\x01s\0\x14\0\0\0org.freedesktop.DBus\0\0\0\0\
            \x03\x01s\0\x05\0\0\0Hello\0\0\0";
        let sent = hello.encode(&[]);
        assert_eq!(sent, expected);
        assert_eq!(Message::decode(&sent).unwrap(), Some((hello, sent.len())));
    }

    #[test]
    fn invalid_messages_are_errors_and_incomplete_ones_are_not() {
        let encoded = Message { kind: SIGNAL, serial: 7, ..Message::default() }.encode(&[Value::text("abc")]);
        for length in 0..encoded.len() {
            assert_eq!(Message::decode(&encoded[..length]).unwrap(), None, "{length}");
        }
        let (message, _) = Message::decode(&encoded).unwrap().unwrap();
        assert_eq!((message.first_text().as_deref(), message.first_number()), (Some("abc"), Some(3)));
        let mut oversized = encoded.clone();
        oversized[4..8].copy_from_slice(&u32::MAX.to_ne_bytes());
        assert!(Message::decode(&oversized).is_err());
        let mut unknown_type = encoded;
        unknown_type[18] = b'x'; // The type code of the first header field.
        assert!(Message::decode(&unknown_type).is_err());
    }

    #[cfg(target_endian = "little")]
    #[test]
    fn structs_and_their_values_are_aligned() {
        let properties = Value::Properties(vec![("CPUWeight", 79), ("TasksMax", 5)]);
        let values = [Value::text("a.slice"), Value::text("replace"), properties, Value::NoStructs("a(sa(sv))")];
        let (message, _) = Message::decode(&Message::default().encode(&values)).unwrap().unwrap();
        assert_eq!(message.field_text(SIGNATURE), "ssa(sv)a(sa(sv))");
        let expected = b"\x07\0\0\0a.slice\0\x07\0\0\0replace\0\x38\0\0\0\0\0\0\0\
            \x09\0\0\0CPUWeight\0\x01t\0\0\0\0\0\0\0\0\x4f\0\0\0\0\0\0\0\
            \x08\0\0\0TasksMax\0\x01t\0\x05\0\0\0\0\0\0\0\
            \0\0\0\0\0\0\0\0";
        assert_eq!(message.body, expected);
    }
}
