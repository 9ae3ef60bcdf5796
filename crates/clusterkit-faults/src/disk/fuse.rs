//! A FUSE file system with a single file: the image of a disk.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use rustix::io::Errno;

use super::cache::{Cache, DiskBehavior};
use super::wire::{FILE, FuseRequest, FuseResponse, REQUEST_BYTES_MAX, ROOT, parse_request};
use crate::failure::Failure;

/// Name of the file.
pub(super) const NAME: &str = "image";
/// Interval at which a disk without power checks whether it has to respond again.
const SILENCE_PAUSE: Duration = Duration::from_millis(1);

/// Mounts the file system at `folder`, and serves the kernel's requests until it is unmounted.
pub(super) fn serve(cache: Arc<Mutex<Cache>>, folder: &Path) -> Result<(), Failure> {
    let kernel = File::options().read(true).write(true).open("/dev/fuse")?;
    let input = kernel.try_clone()?;
    thread::Builder::new().name("disk".to_owned()).spawn(move || answer_all(&cache, kernel))?;
    let mut command = Command::new("mount");
    // The kernel needs the device as a file descriptor, which is that of standard input.
    command.args(["-i", "-t", "fuse", "-o", "fd=0,rootmode=40000,user_id=0,group_id=0", "clusterkit-faults"]);
    let output = command.arg(folder).stdin(Stdio::from(input)).output()?;
    let stderr_text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    let failed = || Failure::Lacking(format!("cannot mount a FUSE file system: {stderr_text}"));
    output.status.success().then_some(()).ok_or_else(failed)
}

fn answer_all(cache: &Mutex<Cache>, mut kernel: File) {
    let mut bytes = vec![0; REQUEST_BYTES_MAX];
    loop {
        match kernel.read(&mut bytes) {
            Ok(count) => {
                let (unique, request) = parse_request(&bytes[..count]);
                // The write fails if the kernel has interrupted the request in the meantime.
                drop(answer(cache, request).map(|answer| kernel.write_all(&framed(unique, answer))));
            }
            // The file system is not mounted yet.
            Err(error) if error.raw_os_error() == Some(Errno::PERM.raw_os_error()) => {
                thread::sleep(SILENCE_PAUSE);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // The request was interrupted before it was read.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(_) => return,
        }
    }
}

fn framed(unique: u64, answer: io::Result<FuseResponse>) -> Vec<u8> {
    match answer {
        Ok(answer) => answer.framed(unique, 0),
        Err(error) => {
            let code = error.raw_os_error().unwrap_or_else(|| Errno::IO.raw_os_error());
            FuseResponse::empty().framed(unique, code)
        }
    }
}

/// Returns the response to a request, if it needs one.
fn answer(cache: &Mutex<Cache>, request: FuseRequest<'_>) -> Option<io::Result<FuseResponse>> {
    let mut cache = loop {
        let cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.behavior() != DiskBehavior::Silent {
            break cache;
        }
        drop(cache);
        thread::sleep(SILENCE_PAUSE);
    };
    let refused = |errno: Errno| Err(io::Error::from_raw_os_error(errno.raw_os_error()));
    Some(match request {
        FuseRequest::Attributes { node } => Ok(FuseResponse::about(node, cache.bytes())),
        FuseRequest::WithoutResponse => return None,
        FuseRequest::Flush => cache.flush().map(|()| FuseResponse::empty()),
        FuseRequest::Init => Ok(FuseResponse::greeting()),
        FuseRequest::Name { name } if name == NAME.as_bytes() => Ok(FuseResponse::entry(FILE, cache.bytes())),
        FuseRequest::Name { .. } => refused(Errno::NOENT),
        FuseRequest::Open => Ok(FuseResponse::opened()),
        FuseRequest::Read { offset, count } => cache.read(offset, count).map(FuseResponse::bytes),
        FuseRequest::Release => Ok(FuseResponse::empty()),
        FuseRequest::Space => Ok(FuseResponse::space(cache.bytes())),
        FuseRequest::Unsupported => refused(Errno::NOSYS),
        FuseRequest::Write { offset, bytes } => {
            cache.write(offset, bytes).map(|()| FuseResponse::written(bytes.len()))
        }
    })
}

const _: () = assert!(ROOT != FILE);
