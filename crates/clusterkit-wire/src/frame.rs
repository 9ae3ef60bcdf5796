//! The header and checksum of every message between nodes.
//!
//! All numbers are little-endian. Version 1:
//!
//! | position | bytes | field | contents |
//! | --- | --- | --- | --- |
//! | 0 | 4 | length | number of bytes after the checksum |
//! | 4 | 4 | checksum | CRC-32C of everything after the checksum |
//! | 8 | 1 | version | [`FRAME_VERSION`] |
//! | 9 | 1 | kind | type of the body; the transport uses kinds from [`kind::TRANSPORT_FIRST`] on |
//! | 10 | 2 | flags | bits 0 and 1 have the [`MessageType`]; the others are zero |
//! | 12 | 8 | call id | matches a response to its request |
//! | 20 | 8 | cluster id | cluster of the sender, or zero if it has none |
//! | 28 | 8 | epoch | epoch of the sender, or zero if the message has no epoch |
//! | 36 | | body | |

use bytes::{Buf, BufMut, Bytes, BytesMut};
use clusterkit_core::id::{ClusterId, Epoch};

use crate::limits::FRAME_HEADER_BYTES;

/// Version of the frame format that this crate writes and reads.
pub const FRAME_VERSION: u8 = 1;

/// Size of the length and checksum fields, in bytes. The length doesn't include them.
const PREFIX_BYTES: usize = 8;

/// Kinds of frames that the transport itself uses. All kinds below [`kind::TRANSPORT_FIRST`] are free for
/// services.
pub mod kind {
    /// First kind that is reserved for the transport.
    pub const TRANSPORT_FIRST: u8 = 0xf0;
    /// First frame on a connection: the connecting node introduces itself. See [`crate::hello`].
    pub const HELLO: u8 = 0xf0;
    /// The accepting node accepts the connection and introduces itself.
    pub const WELCOME: u8 = 0xf1;
    /// The accepting node refuses the connection and gives the reason.
    pub const REFUSED: u8 = 0xf2;
    /// Keeps an idle connection alive. Either side sends it after a while without other frames. The receiver
    /// only notes that the sender is alive.
    pub const PING: u8 = 0xf3;
    /// The connecting node closes a connection that it no longer needs. A connection that ends without this
    /// frame is lost, which suggests that the node may be dead.
    pub const BYE: u8 = 0xf4;
    /// The only frame in each direction of a TLS connection without a client certificate: a join token, and the response.
    pub const ENROL: u8 = 0xf5;
}

/// A message between two nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// Type of the body. See [`kind`].
    pub kind: u8,
    /// Request, response or one-way message.
    pub exchange: MessageType,
    /// Id of the request, or of the request that this response belongs to. Unique for each connection and
    /// direction.
    pub call: CallId,
    /// Cluster of the sender, or `None` if it has none. Encoded as zero, which is never a valid cluster id.
    pub cluster: Option<ClusterId>,
    /// Epoch of the sender, or zero if the message has no epoch.
    pub epoch: Epoch,
    /// The encoded message. Other modules of this crate or the service above the transport decode it.
    pub body: Bytes,
}

impl Frame {
    /// Encodes the header. Allows the caller to send the body without copying it.
    ///
    /// Fails if the frame exceeds `bytes_max`, because the receiver would refuse it.
    pub fn header(&self, bytes_max: usize) -> Result<[u8; FRAME_HEADER_BYTES], FrameError> {
        let bytes = FRAME_HEADER_BYTES + self.body.len();
        let length = u32::try_from(bytes - PREFIX_BYTES).ok().filter(|_| bytes <= bytes_max);
        let length = length.ok_or(FrameError::TooLarge { bytes, bytes_max })?;
        let mut header = [0; FRAME_HEADER_BYTES];
        let mut fields = &mut header[PREFIX_BYTES..];
        fields.put_u8(FRAME_VERSION);
        fields.put_u8(self.kind);
        fields.put_u16_le(self.exchange as u16);
        fields.put_u64_le(self.call.0);
        fields.put_u64_le(self.cluster.map_or(0, |cluster| cluster.0));
        fields.put_u64_le(self.epoch.0);
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&header[PREFIX_BYTES..]), &self.body);
        let mut prefix = &mut header[..PREFIX_BYTES];
        prefix.put_u32_le(length);
        prefix.put_u32_le(checksum);
        Ok(header)
    }

    /// Encodes the whole frame. Fails if the frame exceeds `bytes_max` bytes.
    pub fn encode(&self, bytes_max: usize) -> Result<Bytes, FrameError> {
        Ok([&self.header(bytes_max)?[..], &self.body].concat().into())
    }

    /// Removes the first frame from `buffer` and decodes it. Returns `None` if the frame isn't complete yet.
    ///
    /// A frame that is too large is refused as soon as its length has arrived, before the caller allocates
    /// memory for it. After an error, the position of the next frame is unknown: close the connection.
    pub fn take_from(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Self>, FrameError> {
        match Self::size_of_next(buffer, bytes_max)? {
            Some(bytes_frame) if bytes_frame <= buffer.len() => {
                Self::from_whole(&buffer.split_to(bytes_frame).freeze()).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Returns the size of the first frame in `buffer`, in bytes, or `None` if its length field isn't complete.
    pub fn size_of_next(buffer: &[u8], bytes_max: usize) -> Result<Option<usize>, FrameError> {
        let Some(length) = buffer.first_chunk() else { return Ok(None) };
        let bytes = (u32::from_le_bytes(*length) as usize).saturating_add(PREFIX_BYTES);
        if bytes < FRAME_HEADER_BYTES {
            return Err(FrameError::TooShort { bytes });
        }
        if bytes > bytes_max {
            return Err(FrameError::TooLarge { bytes, bytes_max });
        }
        Ok(Some(bytes))
    }

    /// Decodes a complete frame whose length was already checked.
    fn from_whole(bytes: &Bytes) -> Result<Self, FrameError> {
        // Everything after the length.
        let mut fields = &bytes[size_of::<u32>()..];
        let expected = fields.get_u32_le();
        let found = crc32c::crc32c(fields);
        if found != expected {
            return Err(FrameError::Checksum { expected, found });
        }
        let version = fields.get_u8();
        if version != FRAME_VERSION {
            return Err(FrameError::Version { version });
        }
        Ok(Self {
            kind: fields.get_u8(),
            exchange: MessageType::from_flags(fields.get_u16_le())?,
            call: CallId(fields.get_u64_le()),
            cluster: Some(ClusterId(fields.get_u64_le())).filter(|cluster| cluster.0 != 0),
            epoch: Epoch(fields.get_u64_le()),
            body: bytes.slice(FRAME_HEADER_BYTES..),
        })
    }
}

/// Id that matches a response to its request on one connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

impl CallId {
    /// Returns the next id.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.wrapping_add(1))
    }
}

/// Role of a frame in a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u16)]
pub enum MessageType {
    /// A request. The receiver sends a response with the same call id.
    Request = 0,
    /// Response to a request that was carried out.
    Response = 1,
    /// Response to a request that was not carried out. The first byte of the body is an error code; its
    /// details follow.
    ErrorResponse = 2,
    /// A message without a response.
    OneWay = 3,
}

impl MessageType {
    fn from_flags(flags: u16) -> Result<Self, FrameError> {
        match flags {
            0 => Ok(Self::Request),
            1 => Ok(Self::Response),
            2 => Ok(Self::ErrorResponse),
            3 => Ok(Self::OneWay),
            _ => Err(FrameError::Flags { flags }),
        }
    }
}

/// Error of encoding or decoding a frame. Nothing changed; a retry with the same data fails again. Close a
/// connection that delivered invalid bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The data was damaged in transit, or the sender uses another protocol.
    #[error("the frame has checksum {found:08x}, but its header says {expected:08x}; check the network")]
    Checksum {
        /// Checksum in the header.
        expected: u32,
        /// Checksum of the received data.
        found: u32,
    },
    /// The frame has a flag that this version doesn't support, so its meaning is unclear.
    #[error("the frame has unknown flags {flags:016b}; run compatible releases")]
    Flags {
        /// All flags of the frame.
        flags: u16,
    },
    /// The frame exceeds the limit of its connection. Send less data at once.
    #[error("a frame of {bytes} bytes is too large (limit {bytes_max}); send less data at once")]
    TooLarge {
        /// Size of the frame, in bytes.
        bytes: usize,
        /// Maximum size, in bytes.
        bytes_max: usize,
    },
    /// The frame is shorter than a header.
    #[error("a frame of {bytes} bytes is too short (minimum {FRAME_HEADER_BYTES}); check the network")]
    TooShort {
        /// Size of the frame, in bytes.
        bytes: usize,
    },
    /// The frame was written by a version of ClusterKit that uses another format.
    #[error("unsupported frame version {version} (supported: {FRAME_VERSION}); run compatible releases")]
    Version {
        /// Version of the frame.
        version: u8,
    },
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MAX: usize = 4_096;

    fn sample() -> Frame {
        Frame {
            kind: 17,
            exchange: MessageType::ErrorResponse,
            call: CallId(0x0102_0304_0506_0708),
            cluster: Some(ClusterId(0x1112_1314_1516_1718)),
            epoch: Epoch(9),
            body: Bytes::from_static(b"body"),
        }
    }

    #[rustfmt::skip]
    const GOLDEN: [u8; 40] = [
        32, 0, 0, 0,
        0xa3, 0x22, 0x7e, 0x16,
        1, 17, 2, 0,
        8, 7, 6, 5, 4, 3, 2, 1,
        0x18, 0x17, 0x16, 0x15, 0x14, 0x13, 0x12, 0x11,
        9, 0, 0, 0, 0, 0, 0, 0,
        b'b', b'o', b'd', b'y',
    ];

    /// Decodes a buffer that contains exactly one frame.
    fn decode(bytes: &[u8]) -> Result<Option<Frame>, FrameError> {
        let mut buffer = BytesMut::from(bytes);
        let frame = Frame::take_from(&mut buffer, MAX)?;
        Ok(frame.filter(|_| buffer.is_empty()))
    }

    /// Decodes the golden frame after `change`, with a corrected checksum.
    fn resealed(change: impl FnOnce(&mut Vec<u8>)) -> Result<Option<Frame>, FrameError> {
        let mut bytes = GOLDEN.to_vec();
        change(&mut bytes);
        let checksum = crc32c::crc32c(&bytes[8..]);
        bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
        decode(&bytes)
    }

    #[test]
    fn frame_encoding_is_stable() {
        assert_eq!(sample().encode(MAX).unwrap()[..], GOLDEN);
        assert_eq!(decode(&GOLDEN), Ok(Some(sample())));
    }

    #[test]
    fn frame_without_cluster_has_cluster_id_zero() {
        let frame = Frame { cluster: None, ..sample() };
        let bytes = frame.encode(MAX).unwrap();
        assert_eq!(bytes[20..28], [0; 8]);
        assert_eq!(decode(&bytes), Ok(Some(frame)));
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        for bit in 0..GOLDEN.len() * 8 {
            let mut bytes = GOLDEN.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(!matches!(decode(&bytes), Ok(Some(_))), "bit {bit}");
        }
    }

    #[test]
    fn every_truncation_is_detected() {
        for bytes in 0..GOLDEN.len() {
            assert_eq!(decode(&GOLDEN[..bytes]), Ok(None), "{bytes} bytes");
        }
    }

    #[test]
    fn unknown_version_and_flags_are_refused() {
        assert_eq!(resealed(|bytes| bytes[8] = 2), Err(FrameError::Version { version: 2 }));
        assert_eq!(resealed(|bytes| bytes[10] = 4), Err(FrameError::Flags { flags: 4 }));
        assert_eq!(resealed(|bytes| bytes[11] = 1), Err(FrameError::Flags { flags: 0x102 }));
    }

    #[test]
    fn invalid_length_is_refused_before_the_rest_has_arrived() {
        let check = |length: u32, expect| {
            let mut buffer = BytesMut::from(&length.to_le_bytes()[..]);
            assert_eq!(Frame::take_from(&mut buffer, MAX), expect);
            assert_eq!(buffer.len(), 4);
        };
        check(27, Err(FrameError::TooShort { bytes: 35 }));
        check(28, Ok(None));
        check(4_088, Ok(None));
        check(4_089, Err(FrameError::TooLarge { bytes: 4_097, bytes_max: MAX }));
        check(u32::MAX, Err(FrameError::TooLarge { bytes: 4_294_967_303, bytes_max: MAX }));
    }

    #[test]
    fn frame_that_is_too_large_is_not_encoded() {
        assert!(sample().encode(40).is_ok());
        assert_eq!(sample().encode(39), Err(FrameError::TooLarge { bytes: 40, bytes_max: 39 }));
    }

    fn any_frame() -> impl Strategy<Value = Frame> {
        let exchange = prop_oneof![
            Just(MessageType::Request),
            Just(MessageType::Response),
            Just(MessageType::ErrorResponse),
            Just(MessageType::OneWay),
        ];
        let body = prop::collection::vec(any::<u8>(), 0..200);
        (any::<u8>(), exchange, any::<u64>(), any::<u64>(), any::<u64>(), body).prop_map(
            |(kind, exchange, call, cluster, epoch, body)| Frame {
                kind,
                exchange,
                call: CallId(call),
                cluster: (cluster != 0).then_some(ClusterId(cluster)),
                epoch: Epoch(epoch),
                body: body.into(),
            },
        )
    }

    proptest! {
        #[test]
        fn frames_are_decoded_from_a_stream_split_anywhere(
            frames in prop::collection::vec(any_frame(), 1..5),
            piece in 1_usize..50,
        ) {
            let stream: Vec<u8> = frames.iter().flat_map(|frame| frame.encode(MAX).unwrap()).collect();
            let mut buffer = BytesMut::new();
            let mut read = Vec::new();
            for part in stream.chunks(piece) {
                buffer.extend_from_slice(part);
                while let Some(frame) = Frame::take_from(&mut buffer, MAX).unwrap() {
                    read.push(frame);
                }
            }
            prop_assert_eq!(read, frames);
            prop_assert!(buffer.is_empty());
        }

        #[test]
        fn random_bytes_never_panic(bytes: Vec<u8>) {
            let _ = Frame::take_from(&mut BytesMut::from(&bytes[..]), MAX);
        }

        #[test]
        fn fields_with_a_valid_checksum_never_panic(fields in prop::collection::vec(any::<u8>(), 0..100)) {
            let mut bytes = BytesMut::new();
            bytes.put_u32_le(u32::try_from(fields.len()).unwrap());
            bytes.put_u32_le(crc32c::crc32c(&fields));
            bytes.put_slice(&fields);
            let _ = decode(&bytes);
        }
    }
}
