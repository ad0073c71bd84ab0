//! The `ratequeue` binary. Its code is in the library, so that the fuzzers can call it.

use mimalloc::MiMalloc;

/// A request allocates and frees memory on different threads, which is slow with glibc's allocator.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> std::process::ExitCode {
    ratequeue::main()
}
