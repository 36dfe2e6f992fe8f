//! Compresses pieces of documents once and joins them into one gzip stream without recompression.

use bytes::Bytes;
use flate2::{Compress, Compression, Crc, FlushCompress};

/// A gzip header without a timestamp or a file name (RFC 1952).
const HEADER: &[u8] = &[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// Minimum free space in the output buffer, in bytes. With less space, the encoder would write its end-of-flush marker
/// more than once.
const MIN_FREE_SPACE: usize = 1024;
/// An empty deflate block that marks the end of the compressed data.
const FINAL_BLOCK: [u8; 2] = [3, 0];

/// A compressed piece of a document. It contains no back-references beyond its start and ends on a byte boundary, so it
/// can be joined with other pieces.
#[derive(Debug)]
pub(super) struct DeflatedPiece {
    deflated: Bytes,
    checksum: Crc,
}

impl DeflatedPiece {
    pub(super) fn new(text: &[u8]) -> Self {
        let with_zlib_header = false;
        let mut encoder = Compress::new(Compression::default(), with_zlib_header);
        let mut deflated = Vec::with_capacity(text.len() / 8 + MIN_FREE_SPACE);
        // The flush is complete once the encoder no longer fills the buffer.
        loop {
            let consumed = encoder.total_in() as usize;
            let result = encoder.compress_vec(&text[consumed..], &mut deflated, FlushCompress::Sync);
            debug_assert!(result.is_ok());
            if deflated.len() < deflated.capacity() {
                break;
            }
            deflated.reserve(deflated.len().max(MIN_FREE_SPACE));
        }
        let mut checksum = Crc::new();
        checksum.update(text);
        // Pieces are long-lived, so convert to a boxed slice to release the vector's spare capacity.
        Self { deflated: deflated.into_boxed_slice().into(), checksum }
    }

    /// Returns the length of the uncompressed text.
    pub(super) fn len(&self) -> usize {
        self.checksum.amount() as usize
    }
}

/// A gzip stream under construction.
pub(super) struct GzipBuilder {
    chunks: Vec<Bytes>,
    checksum: Crc,
}

impl GzipBuilder {
    pub(super) fn new() -> Self {
        Self { chunks: vec![Bytes::from_static(HEADER)], checksum: Crc::new() }
    }

    pub(super) fn push(&mut self, piece: &DeflatedPiece) {
        self.chunks.push(piece.deflated.clone());
        self.checksum.combine(&piece.checksum);
    }

    /// Compresses and adds text that is not reused in other documents.
    pub(super) fn push_text(&mut self, text: &[u8]) {
        self.push(&DeflatedPiece::new(text));
    }

    /// Adds pieces with a separator between them.
    pub(super) fn push_all(&mut self, pieces: &[&DeflatedPiece], separator: Option<&DeflatedPiece>) {
        for (index, piece) in pieces.iter().enumerate() {
            if let Some(separator) = separator.filter(|_| index > 0) {
                self.push(separator);
            }
            self.push(piece);
        }
    }

    /// Returns the stream in chunks that are shared with the pieces.
    pub(super) fn finish(mut self) -> Vec<Bytes> {
        let [crc32, uncompressed_length] = [self.checksum.sum(), self.checksum.amount()].map(u32::to_le_bytes);
        self.chunks.push([&FINAL_BLOCK[..], &crc32, &uncompressed_length].concat().into());
        self.chunks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::read::GzDecoder;
    use std::io::Read;

    #[test]
    fn joined_pieces_are_one_stream() {
        let texts = ["a".repeat(100_000), String::new(), "b".to_owned(), "a".repeat(70_000)];
        let gzip = assert_round_trip(&texts);
        assert!(gzip.len() < 1_000, "{} bytes", gzip.len());
    }

    #[test]
    fn long_incompressible_text_round_trips() {
        let digits: Vec<String> = (0..200_000_u32).map(|n| n.wrapping_mul(2_654_435_761).to_string()).collect();
        assert_round_trip(&[digits.concat(), "b".to_owned(), digits[..70_000].concat()]);
    }

    fn assert_round_trip(texts: &[String]) -> Vec<u8> {
        let mut stream = GzipBuilder::new();
        texts.iter().for_each(|text| stream.push(&DeflatedPiece::new(text.as_bytes())));
        let gzip = stream.finish().concat();
        let mut text = String::new();
        // Reads one gzip member and verifies its length and checksum.
        GzDecoder::new(gzip.as_slice()).read_to_string(&mut text).unwrap();
        assert_eq!(text, texts.concat());
        gzip
    }
}
