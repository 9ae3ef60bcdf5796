//! Encoding of FUSE messages: version 7.31 of `linux/fuse.h`, limited to what a file system with a single
//! file needs.

/// A request of the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FuseRequest<'a> {
    /// Attributes of the file or its directory.
    Attributes {
        node: u64,
    },
    /// The kernel forgets a node or interrupts a request. There is no response.
    WithoutResponse,
    Flush,
    /// The first request (`FUSE_INIT`).
    Init,
    Name {
        name: &'a [u8],
    },
    /// Opens the file or directory. File handles are not used.
    Open,
    Read {
        offset: u64,
        count: usize,
    },
    /// Requests that only need an empty successful response.
    Release,
    Space,
    /// Requests that a single file does not need.
    Unsupported,
    Write {
        offset: u64,
        bytes: &'a [u8],
    },
}

pub(super) const ROOT: u64 = 1;
pub(super) const FILE: u64 = 2;
/// Maximum size of a write, in bytes.
pub(super) const WRITE_BYTES_MAX: usize = 1 << 20;
/// Size of the read buffer that the kernel requires, in bytes.
pub(super) const REQUEST_BYTES_MAX: usize = WRITE_BYTES_MAX + 4_096;

const HEAD_BYTES: usize = 40;
/// Flags for large writes, with as many pages as [`WRITE_BYTES_MAX`] has.
const FLAGS: u32 = 1 << 5 | 1 << 22;
const PAGES_MAX: u16 = 256;
/// Time for which the kernel may cache names and attributes, in seconds. Neither ever changes.
const VALID: u64 = 3_600;
const FOLDER_MODE: u32 = 0o040_755;
const FILE_MODE: u32 = 0o100_644;

fn number<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes.get(at..at + N).and_then(|bytes| bytes.try_into().ok()).unwrap_or([0; N])
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_ne_bytes(number(bytes, at))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_ne_bytes(number(bytes, at))
}

/// Parses a request, and returns it with its number.
pub(super) fn parse_request(bytes: &[u8]) -> (u64, FuseRequest<'_>) {
    let (code, unique, node) = (u32_at(bytes, 4), u64_at(bytes, 8), u64_at(bytes, 16));
    let body = bytes.get(HEAD_BYTES..).unwrap_or_default();
    let size = || usize::try_from(u32_at(body, 16)).expect("32 bits");
    let request = match code {
        1 => FuseRequest::Name { name: body.split(|byte| *byte == 0).next().unwrap_or_default() },
        2 | 36 | 42 => FuseRequest::WithoutResponse,
        // A request to change attributes gets the unchanged attributes as the response.
        3 | 4 => FuseRequest::Attributes { node },
        14 | 27 => FuseRequest::Open,
        15 => FuseRequest::Read { offset: u64_at(body, 8), count: size() },
        16 => {
            let bytes = body.get(40..).unwrap_or_default();
            FuseRequest::Write { offset: u64_at(body, 8), bytes: &bytes[..size().min(bytes.len())] }
        }
        17 => FuseRequest::Space,
        18 | 25 | 29 | 38 => FuseRequest::Release,
        20 => FuseRequest::Flush,
        26 => FuseRequest::Init,
        _ => FuseRequest::Unsupported,
    };
    (unique, request)
}

/// A response.
#[derive(Debug, Default)]
pub(super) struct FuseResponse(Vec<u8>);

impl FuseResponse {
    fn u16(mut self, value: u16) -> Self {
        self.0.extend_from_slice(&value.to_ne_bytes());
        self
    }

    fn u32(mut self, value: u32) -> Self {
        self.0.extend_from_slice(&value.to_ne_bytes());
        self
    }

    fn u64(mut self, value: u64) -> Self {
        self.0.extend_from_slice(&value.to_ne_bytes());
        self
    }

    fn zeros(mut self, count: usize) -> Self {
        self.0.resize(self.0.len() + count, 0);
        self
    }

    pub(super) fn empty() -> Self {
        Self::default()
    }

    pub(super) fn bytes(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    pub(super) fn greeting() -> Self {
        let head =
            Self::default().u32(7).u32(31).u32(u32::try_from(WRITE_BYTES_MAX).expect("small")).u32(FLAGS);
        let head = head.u16(0).u16(0).u32(u32::try_from(WRITE_BYTES_MAX).expect("small")).u32(1);
        head.u16(PAGES_MAX).u16(0).zeros(32)
    }

    fn attributes(self, node: u64, bytes: u64) -> Self {
        let (mode, bytes) = if node == ROOT { (FOLDER_MODE, 0) } else { (FILE_MODE, bytes) };
        // The fields are: node, size and blocks; three times and their nanoseconds; mode, links, owner,
        // group, device, block size and flags.
        let times = self.u64(node).u64(bytes).u64(bytes / 512).zeros(24).zeros(12);
        times.u32(mode).u32(1).zeros(12).u32(4_096).u32(0)
    }

    pub(super) fn about(node: u64, bytes: u64) -> Self {
        Self::default().u64(VALID).u64(0).attributes(node, bytes)
    }

    pub(super) fn entry(node: u64, bytes: u64) -> Self {
        Self::default().u64(node).u64(0).u64(VALID).u64(VALID).u64(0).attributes(node, bytes)
    }

    pub(super) fn opened() -> Self {
        Self::default().zeros(16)
    }

    pub(super) fn written(count: usize) -> Self {
        Self::default().u32(u32::try_from(count).expect("a write is not larger than 1 MiB")).u32(0)
    }

    pub(super) fn space(bytes: u64) -> Self {
        let blocks = bytes / 4_096;
        Self::default().u64(blocks).zeros(8 * 4).u32(4_096).u32(255).u32(4_096).zeros(28)
    }

    /// Encodes the whole response to the request `unique`. `error` is 0 for success.
    pub(super) fn framed(self, unique: u64, error: i32) -> Vec<u8> {
        let count = u32::try_from(16 + self.0.len()).expect("a response is not larger than 2 MiB");
        let head = Self::default().u32(count).u32((-error).cast_unsigned()).u64(unique);
        [head.0, self.0].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_have_the_sizes_that_the_kernel_expects() {
        let check = |answer: FuseResponse, expect: usize| assert_eq!(answer.framed(7, 0).len(), 16 + expect);
        check(FuseResponse::greeting(), 64);
        check(FuseResponse::about(FILE, 1), 104);
        check(FuseResponse::entry(FILE, 1), 128);
        check(FuseResponse::opened(), 16);
        check(FuseResponse::written(1), 8);
        check(FuseResponse::space(1), 80);
    }

    #[test]
    fn a_write_request_is_parsed() {
        let mut bytes =
            [&[0; 4][..], &16_u32.to_ne_bytes(), &9_u64.to_ne_bytes(), &2_u64.to_ne_bytes()].concat();
        bytes.resize(HEAD_BYTES + 8, 0);
        bytes.extend(4_096_u64.to_ne_bytes());
        bytes.extend(3_u32.to_ne_bytes());
        bytes.resize(HEAD_BYTES + 40, 0);
        bytes.extend(b"abc");
        assert_eq!(parse_request(&bytes), (9, FuseRequest::Write { offset: 4_096, bytes: b"abc" }));
    }
}
