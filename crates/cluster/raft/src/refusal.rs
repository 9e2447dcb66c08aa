//! Why a member has not handled a message. It is encoded as one string, which is all that released leaders decode.

use serde::Deserialize;

const STOPPED: &str = "stopped: ";

#[derive(Debug, Deserialize, thiserror::Error)]
#[serde(from = "String")]
pub(crate) enum Refusal {
    /// Its consensus has stopped, for this cause.
    #[error("{STOPPED}{0}")]
    Stopped(String),
    #[error("{0}")]
    Other(String),
}

impl From<String> for Refusal {
    fn from(encoded: String) -> Self {
        match encoded.strip_prefix(STOPPED) {
            Some(cause) => Self::Stopped(cause.to_owned()),
            None => Self::Other(encoded),
        }
    }
}
