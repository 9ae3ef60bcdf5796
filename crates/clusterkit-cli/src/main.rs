//! The `clusterkit` binary. Its code is a library, because Cargo starts a library before the dependencies are optimized, and a
//! binary only afterwards.

#![cfg_attr(fuzzing, no_main)]

#[cfg(not(fuzzing))]
fn main() -> std::process::ExitCode {
    clusterkit_cli::main()
}

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|input: &[u8]| clusterkit_cli::fuzz(input));
