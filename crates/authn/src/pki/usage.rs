//! Key usages, named as in the CertificateSigningRequest API.

use crate::error::{Error, Result};

/// `1.3.6.1.5.5.7.3`, the OID prefix of the standard extended key usages (also called key purposes).
const KEY_PURPOSE_PREFIX: [u8; 7] = [0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03];

/// The encoding of a usage in a certificate: as a bit of keyUsage (counted from the most significant bit) or as an
/// extended key usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UsageEncoding {
    Bit(u8),
    Purpose(u8),
    /// An extended key usage with a different OID prefix: anyExtendedKeyUsage, or Microsoft's or Netscape's Server
    /// Gated Cryptography.
    Oid(&'static [u8]),
}

const ENCODINGS_BY_NAME: &[(&str, UsageEncoding)] = &[
    ("signing", UsageEncoding::Bit(0)),
    ("digital signature", UsageEncoding::Bit(0)),
    ("content commitment", UsageEncoding::Bit(1)),
    ("key encipherment", UsageEncoding::Bit(2)),
    ("data encipherment", UsageEncoding::Bit(3)),
    ("key agreement", UsageEncoding::Bit(4)),
    ("cert sign", UsageEncoding::Bit(5)),
    ("crl sign", UsageEncoding::Bit(6)),
    ("encipher only", UsageEncoding::Bit(7)),
    ("decipher only", UsageEncoding::Bit(8)),
    ("any", UsageEncoding::Oid(&[0x55, 0x1d, 0x25, 0x00])),
    ("server auth", UsageEncoding::Purpose(1)),
    ("client auth", UsageEncoding::Purpose(2)),
    ("code signing", UsageEncoding::Purpose(3)),
    ("email protection", UsageEncoding::Purpose(4)),
    ("s/mime", UsageEncoding::Purpose(4)),
    ("ipsec end system", UsageEncoding::Purpose(5)),
    ("ipsec tunnel", UsageEncoding::Purpose(6)),
    ("ipsec user", UsageEncoding::Purpose(7)),
    ("timestamping", UsageEncoding::Purpose(8)),
    ("ocsp signing", UsageEncoding::Purpose(9)),
    ("microsoft sgc", UsageEncoding::Oid(&[0x2b, 0x06, 0x01, 0x04, 0x01, 0x82, 0x37, 0x0a, 0x03, 0x03])),
    ("netscape sgc", UsageEncoding::Oid(&[0x60, 0x86, 0x48, 0x01, 0x86, 0xf8, 0x42, 0x04, 0x01])),
];

/// A validated set of usages.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usages {
    bits: u16,
    purposes: Vec<Vec<u8>>,
}

impl Usages {
    /// Parses usage names as they appear in the API, for example `client auth`.
    ///
    /// # Errors
    /// If a name is unknown.
    pub fn parse<S: AsRef<str>>(names: &[S]) -> Result<Self> {
        let mut usages = Self::default();
        for name in names {
            let name = name.as_ref();
            let (_, encoding) = ENCODINGS_BY_NAME
                .iter()
                .find(|(usage_name, _)| *usage_name == name)
                .ok_or_else(|| Error::Refused(format!("unrecognized key usage \"{name}\"")))?;
            usages.add(*encoding);
        }
        Ok(usages)
    }

    fn add(&mut self, encoding: UsageEncoding) {
        let purpose = match encoding {
            UsageEncoding::Bit(bit) => {
                self.bits |= 0x8000 >> bit;
                return;
            }
            UsageEncoding::Purpose(number) => [&KEY_PURPOSE_PREFIX[..], &[number]].concat(),
            UsageEncoding::Oid(oid) => oid.to_vec(),
        };
        if !self.purposes.contains(&purpose) {
            self.purposes.push(purpose);
        }
    }

    /// Returns the keyUsage bits. Bit 0 in RFC 5280 is the most significant bit here.
    pub(crate) fn key_usage_bits(&self) -> u16 {
        self.bits
    }
    /// Returns the encoded object identifiers of the extended key usages.
    pub(crate) fn purposes(&self) -> impl Iterator<Item = &[u8]> {
        self.purposes.iter().map(Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_bits_and_purposes() {
        let usages =
            Usages::parse(&["digital signature", "key encipherment", "client auth", "signing"]).expect("known");
        assert_eq!(usages.key_usage_bits(), 0b1010_0000_0000_0000);
        assert_eq!(usages.purposes().collect::<Vec<_>>(), [&[0x2b, 6, 1, 5, 5, 7, 3, 2]]);
        assert_eq!(Usages::parse(&["decipher only"]).expect("known").key_usage_bits(), 0x0080);
        assert!(Usages::parse(&["Client Auth"]).is_err());
    }
}
