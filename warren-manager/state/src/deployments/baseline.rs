//! What a deployment's old containers have done, for a leader that is elected after they have stopped.

use serde::{Deserialize, Serialize};
use warren_proto::v1::Attempts;

/// The counts with which new containers are compared once no old one is left. `None` stands for what is not measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Baseline {
    /// Requests from the ingresses.
    pub forwarded: RequestBaseline,
    /// Requests from anywhere, as the kernels have seen them.
    pub served: RequestBaseline,
    /// Responses in protocols that do not tell their result.
    pub unreadable_responses: u64,
    /// The containers' DNS queries.
    pub dns_queries: Option<Attempts>,
    /// The connections that they have opened.
    pub connects: Option<Attempts>,
    /// Requests, with the rejected ones as their failures. Since schema 19.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejections: Option<Attempts>,
    /// Whether most requests to the old containers had failed when the deployment began. It is stored only if nothing else
    /// shows that their revision has worked. Since schema 21.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failed: bool,
}

/// The requests to the old containers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RequestBaseline {
    /// Their number, and the failures among them.
    pub requests: Option<Attempts>,
    /// Whether nearly all were answered so soon that a long silence is a hang.
    pub is_prompt: bool,
}

impl Baseline {
    /// Whether the old containers had clients.
    #[must_use]
    pub fn has_requests(&self) -> bool {
        let mut requests = [self.forwarded, self.served].into_iter().filter_map(|it| it.requests);
        self.unreadable_responses > 0 || requests.any(|requests| requests.count > 0)
    }
}
