//! Names of process limits (ulimits).

/// Names of process limits, as in Docker and prlimit(1). The kernel's names are the same in upper case, after
/// `RLIMIT_`.
pub const ULIMITS: [&str; 16] = [
    "as",
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];

/// Returns the canonical name of a process limit, given in any case.
#[must_use]
pub fn ulimit(name: &str) -> Option<&'static str> {
    ULIMITS.into_iter().find(|known| known.eq_ignore_ascii_case(name))
}
