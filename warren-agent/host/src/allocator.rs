//! Keeps glibc's allocator from holding on to memory. With another C library, this does nothing.

/// Makes all threads share one arena. Call it before the first thread is started.
///
/// Metrics are collected on any thread of the blocking pool. With an arena each, every one of them would keep the memory
/// of a whole collection.
pub fn use_one_arena() {
    #[cfg(target_env = "gnu")]
    // SAFETY: takes no pointers, and only sets a limit that is read when a thread first allocates.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// Returns free memory to the system.
pub fn release_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: takes no pointers and may be called at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}
