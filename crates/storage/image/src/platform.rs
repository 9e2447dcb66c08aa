//! The machines on which an image runs.

use serde::{Deserialize, Serialize};

/// The platform of an image. An empty field matches every machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(default)]
pub struct Platform {
    /// Like `amd64`.
    pub architecture: String,
    /// Like `linux`. Attestations have `unknown`.
    pub os: String,
    /// Version of the architecture, like `v7`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
}

impl Platform {
    /// Whether the image may be for Linux.
    #[must_use]
    pub fn is_linux(&self) -> bool {
        self.os.is_empty() || self.os.eq_ignore_ascii_case("linux")
    }

    /// Whether a node with the architecture `machine` accepts the image.
    #[must_use]
    pub fn runs_on(&self, machine: &str) -> bool {
        let own = warren_spec::architecture(&self.architecture);
        self.is_linux() && (own.is_empty() || own == machine || Some(own) == fallback_architecture(machine))
    }
}

/// Returns the older architecture that most machines of an architecture can run too. containerd also accepts it if an
/// image has nothing better.
#[must_use]
pub fn fallback_architecture(machine: &str) -> Option<&'static str> {
    match machine {
        "amd64" => Some("386"),
        "arm64" => Some("arm"),
        _ => None,
    }
}
