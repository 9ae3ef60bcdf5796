//! Takes all random numbers of the process from a seed.
//!
//! Hash maps, tokio and openraft get their random numbers from the system, through the function `getrandom`
//! of the C library. A function of the same name in the program replaces it. This is the only unsafe code of
//! its own that ClusterKit has, and only the simulation contains it.

use std::sync::atomic::{AtomicU64, Ordering};

use clusterkit_random::{INCREMENT, mix};

/// State of the random number generator. Without a seed, the numbers are the same in every process. No code
/// relies on this.
static STATE: AtomicU64 = AtomicU64::new(0);

/// Makes all later random numbers of the process depend on a seed. Must be called before any random number is
/// used.
pub(crate) fn seed(seed: u64) {
    STATE.store(seed, Ordering::Relaxed);
}

fn next() -> u64 {
    mix(STATE.fetch_add(INCREMENT, Ordering::Relaxed))
}

/// Fills `length` bytes from `buffer` on, like the function of the C library with this name.
///
/// # Safety
///
/// `length` bytes must be writable from `buffer` on.
#[allow(unsafe_code, reason = "the C library's function is replaced by one of the same name")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    for at in 0..length {
        // SAFETY: the caller promises that `length` bytes may be written.
        unsafe { buffer.add(at).write(next() as u8) };
    }
    length as isize
}
