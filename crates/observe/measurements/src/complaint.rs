//! What a diagnosis tells a verdict.

/// Trouble that a service has at present. Names are qualified, and times are Unix times in seconds.
#[derive(Clone, Debug, Default)]
pub struct Complaint {
    /// The service at which it shows.
    pub service: String,
    /// The service or host to which its calls lead, or the service itself if it lacks a resource. `None` if nothing
    /// explains it.
    pub culprit: Option<String>,
    /// The only client that the culprit answers with errors, which may be due to its requests.
    pub sole_victim: Option<String>,
    /// When it began.
    pub onset: i64,
    /// When it last showed.
    pub last: i64,
    /// Whether it is enough for an incident.
    pub is_serious: bool,
    /// By how much the share of failures exceeds the usual one; `None` if requests are only slow.
    pub failure_rise: Option<f64>,
    /// Whether only a route fails, whose requests may be too few to show among all.
    pub is_of_route: bool,
    /// Whether clients are kept waiting.
    pub has_waits: bool,
    /// What happens to the requests, like "37 % failed, usually 0 %".
    pub figures: String,
}
