//! The binary `warren-ingress`.

use std::process::ExitCode;

/// Replaces glibc's allocator, which took a tenth of the CPU time in a profile. For HTTP/1.1, the gain is within the
/// benchmark's noise.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    warren_ingress::program::main()
}
