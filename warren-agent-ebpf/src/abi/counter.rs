//! Indices into the per-CPU array of event counters. Counters never decrease.

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[expect(non_camel_case_types, clippy::upper_case_acronyms, reason = "only used to number the constants")]
        #[repr(u32)]
        enum Index { $($name,)* END }
        $($(#[$doc])* pub const $name: u32 = Index::$name as u32;)*
        /// Number of counters.
        pub const COUNT: u32 = Index::END as u32;
        /// Names of the counters, by index.
        pub const NAMES: [&str; COUNT as usize] = [$(stringify!($name)),*];
    };
}

counters! {
    /// Lifecycle events that were dropped because the ring buffer was full.
    LIFECYCLE_RING_FULL,
    /// Entries for which a lifecycle map had no room.
    LIFECYCLE_MAP_FULL,
    /// DNS queries sent, retransmissions included.
    DNS_QUERIES,
    /// Queries sent again before they were answered.
    DNS_RETRANSMITS,
    /// Queries that were replaced by another one with the same socket and id.
    DNS_SUPERSEDED,
    /// Answers that matched a query.
    DNS_MATCHED,
    /// Answers that matched no query.
    DNS_UNMATCHED,
    /// Answers that were truncated.
    DNS_TRUNCATED,
    /// Packets on a DNS port that are not DNS messages.
    DNS_MALFORMED,
    /// TCP segments with data that could not be parsed as DNS messages.
    DNS_TCP_PARTIAL,
    /// Queries for which the map of pending queries had no room.
    DNS_PENDING_FULL,
    /// Durations for which the map of histograms had no room, even under the overflow group.
    DNS_HISTOGRAM_FULL,
    /// DNS events that were dropped because the ring buffer was full.
    DNS_RING_FULL,
    /// Messages that were skipped because all scratch buffers of the CPU were in use.
    DNS_NESTED,
    /// Events of containers that were missed while the programs were paused.
    LIFECYCLE_RELOAD,
    /// Containers that had not started at a pause, and whose start is not timed.
    LIFECYCLE_ABANDONED,
    /// Queries that were sent while the programs were paused.
    DNS_RELOAD,
    /// Pending queries that the agent has dropped, because their answers may have arrived during a pause.
    DNS_ABANDONED,
    /// Failures whose name found no room in a map.
    DNS_NAMES_FULL,
    /// Events of TCP connections for which a map had no room.
    TCP_MAP_FULL,
    /// Connections whose end was not seen: what they transferred after their last sample is lost.
    TCP_CLOSE_MISSED,
    /// Events of TCP connections that were missed while the programs were paused.
    TCP_RELOAD,
    /// Waits for a CPU for which a map had no room.
    RUNQUEUE_MAP_FULL,
    /// Context switches that were missed while the programs were paused.
    RUNQUEUE_RELOAD,
    /// Sockets and requests for which a map had no room.
    REQUESTS_MAP_FULL,
    /// Sockets whose end was not seen.
    REQUESTS_CLOSE_MISSED,
    /// Segments with data, and new sockets, that were missed while the programs were paused.
    REQUESTS_RELOAD,
    /// Streams of HTTP/2 whose beginning or end was in frames that could not be read.
    REQUESTS_FRAMES_MISSED,
}

/// The counters that programs add to while they are paused.
pub const RELOADS: [u32; 5] = [LIFECYCLE_RELOAD, DNS_RELOAD, TCP_RELOAD, RUNQUEUE_RELOAD, REQUESTS_RELOAD];
