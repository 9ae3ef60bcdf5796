//! Compresses the bodies of messages where that saves enough.
//!
//! The first byte is the format. With 0, the body follows uncompressed. With 1, the decompressed length
//! follows (4 bytes, little-endian), and then the body, compressed by LZ4. A large body is compressed only if
//! a sample from its middle shrinks well, so a body that doesn't shrink costs no more than the sample.

use bytes::{BufMut, Bytes, BytesMut};
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

use crate::limits::{BODY_BYTES_MAX, LZ4_BYTES_MIN, SAMPLE_BYTES};

const PLAIN: u8 = 0;
const LZ4: u8 = 1;
const LZ4_HEAD_BYTES: usize = 5;
/// Maximum compression ratio of LZ4.
const RATIO_MAX: usize = 255;

/// Creates a buffer for a body that is to be passed to [`compress`].
pub(crate) fn begin(capacity: usize) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(1 + capacity);
    bytes.put_u8(PLAIN);
    bytes
}

/// Compresses the body that was written after [`begin`], if that saves enough.
pub(crate) fn compress(plain: BytesMut) -> Bytes {
    let compressed = plain.get(1..).filter(|body| is_compressible(body)).and_then(try_compress);
    compressed.unwrap_or_else(|| plain.freeze())
}

fn is_compressible(body: &[u8]) -> bool {
    if body.len() < LZ4_BYTES_MIN {
        return false;
    }
    let middle = (body.len() - SAMPLE_BYTES) / 2;
    let mut compressed = [0; get_maximum_output_size(SAMPLE_BYTES)];
    let size = compress_into(&body[middle..middle + SAMPLE_BYTES], &mut compressed);
    size.is_ok_and(|bytes| shrinks(SAMPLE_BYTES, bytes))
}

/// Returns true if a quarter or more is saved. Less isn't worth the work of the receiver.
fn shrinks(from: usize, to: usize) -> bool {
    to <= from / 4 * 3
}

/// Returns `None` if the body doesn't shrink enough after all.
fn try_compress(body: &[u8]) -> Option<Bytes> {
    let length = u32::try_from(body.len()).ok()?;
    let mut compressed = vec![0; LZ4_HEAD_BYTES + get_maximum_output_size(body.len())];
    compressed[0] = LZ4;
    compressed[1..LZ4_HEAD_BYTES].copy_from_slice(&length.to_le_bytes());
    let bytes = compress_into(body, &mut compressed[LZ4_HEAD_BYTES..]).ok()?;
    compressed.truncate(LZ4_HEAD_BYTES + bytes);
    shrinks(body.len(), bytes).then(|| compressed.into())
}

/// Reverses [`compress`]. Returns `None` if the bytes are malformed, or the body would be larger
/// than any message.
pub(crate) fn decompress(body: &Bytes) -> Option<Bytes> {
    match *body.first()? {
        PLAIN => Some(body.slice(1..)),
        LZ4 => {
            let length = u32::from_le_bytes(*body.get(1..)?.first_chunk()?) as usize;
            let compressed = &body[LZ4_HEAD_BYTES..];
            if length > BODY_BYTES_MAX.min(compressed.len().saturating_mul(RATIO_MAX)) {
                return None;
            }
            let mut plain = vec![0; length];
            let bytes = decompress_into(compressed, &mut plain).ok()?;
            (bytes == length).then(|| plain.into())
        }
        _ => None,
    }
}

/// Encodes keys and values as one compressed byte string, each after its length (4 bytes). For serde.
pub(crate) mod entries {
    use bytes::{Buf, BufMut, Bytes};
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{begin, compress, decompress};

    type Entry = (Bytes, Bytes);

    pub(crate) fn serialize<S: Serializer>(entries: &[Entry], serializer: S) -> Result<S::Ok, S::Error> {
        let parts = || entries.iter().flat_map(|(key, value)| [key, value]);
        let mut bytes = begin(parts().map(|part| 4 + part.len()).sum());
        for part in parts() {
            bytes.put_u32_le(u32::try_from(part.len()).expect("an entry is far smaller than 4 GiB"));
            bytes.put_slice(part);
        }
        serializer.serialize_bytes(&compress(bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Entry>, D::Error> {
        let compressed = Bytes::deserialize(deserializer)?;
        decompress(&compressed).and_then(read).ok_or_else(|| D::Error::custom("malformed entries"))
    }

    fn read(mut bytes: Bytes) -> Option<Vec<Entry>> {
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            entries.push((take_part(&mut bytes)?, take_part(&mut bytes)?));
        }
        Some(entries)
    }

    fn take_part(bytes: &mut Bytes) -> Option<Bytes> {
        let length = bytes.try_get_u32_le().ok()? as usize;
        (length <= bytes.len()).then(|| bytes.split_to(length))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn compressed(body: &[u8]) -> Bytes {
        let mut bytes = begin(body.len());
        bytes.put_slice(body);
        compress(bytes)
    }

    /// Returns bytes that can't be compressed.
    fn noise(length: usize) -> Vec<u8> {
        let mut state = 1_u64;
        let next = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 56) as u8
        };
        std::iter::repeat_with(next).take(length).collect()
    }

    #[test]
    fn large_compressible_bodies_are_compressed() {
        let check = |body: &[u8], form| {
            let bytes = compressed(body);
            assert_eq!(bytes[0], form, "{} bytes", body.len());
            assert_eq!(decompress(&bytes).as_deref(), Some(body));
        };
        let text = b"{\"name\": \"value\", \"count\": 7}".repeat(LZ4_BYTES_MIN);
        check(&text, LZ4);
        check(&text[..LZ4_BYTES_MIN], LZ4);
        check(&text[..LZ4_BYTES_MIN - 1], PLAIN);
        check(&noise(4 * LZ4_BYTES_MIN), PLAIN);
        check(b"", PLAIN);
        let half = [noise(8 * LZ4_BYTES_MIN), text[..LZ4_BYTES_MIN].to_vec(), noise(8 * LZ4_BYTES_MIN)];
        check(&half.concat(), PLAIN);
    }

    #[test]
    fn an_excessive_length_is_refused_before_memory_is_allocated() {
        let claim = |length: u32, compressed: usize| {
            let head = [&[LZ4][..], &length.to_le_bytes()].concat();
            decompress(&[head, vec![0; compressed]].concat().into())
        };
        assert_eq!(claim(u32::MAX, 32 << 20), None);
        assert_eq!(claim(1 << 20, 16), None, "so few bytes cannot expand that much");
    }

    proptest! {
        #[test]
        fn random_bytes_are_refused_or_decoded_without_harm(rubbish in proptest::collection::vec(any::<u8>(), 0..200)) {
            for form in [PLAIN, LZ4] {
                let body = [&[form][..], &rubbish].concat();
                let plain = decompress(&body.into());
                prop_assert!(plain.is_none_or(|plain| plain.len() <= RATIO_MAX * rubbish.len()));
            }
        }

        #[test]
        fn a_corrupted_or_truncated_body_does_no_harm(at in 0..LZ4_BYTES_MIN, bit in 0..8) {
            let mut bytes = compressed(&b"0123456789abcdef".repeat(LZ4_BYTES_MIN / 8)).to_vec();
            let at = at % bytes.len();
            prop_assert!(decompress(&Bytes::copy_from_slice(&bytes[..at])).is_none());
            bytes[at] ^= 1_u8 << bit;
            prop_assert!(decompress(&bytes.into()).is_none_or(|plain| plain.len() <= 2 * LZ4_BYTES_MIN + 1));
        }
    }
}
