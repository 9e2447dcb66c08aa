//! What simulated containers do. The name of the image decides, and its tag is a version.

use std::{ops::Range, time::Duration};

use warren_proto::v1::ContainerState;

/// The behaviour of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    /// Sometimes exits by itself. This is what all other images do.
    Flaky,
    /// Runs until it is stopped.
    Steady,
    /// Runs until it is stopped, and then needs seconds to end.
    Database,
    /// Fails shortly after it has become ready.
    Crashing,
    /// Never finishes starting.
    Hanging,
    /// A job that completes.
    Migration,
    /// A job that fails one time in three.
    Report,
}

impl Program {
    pub(crate) fn of(image: &str) -> Self {
        let named = [Self::Steady, Self::Database, Self::Crashing, Self::Hanging, Self::Migration, Self::Report];
        named.into_iter().find(|program| image.starts_with(program.name())).unwrap_or(Self::Flaky)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Flaky => "flaky",
            Self::Steady => "steady",
            Self::Database => "database",
            Self::Crashing => "crashing",
            Self::Hanging => "hanging",
            Self::Migration => "migration",
            Self::Report => "report",
        }
    }

    pub(crate) fn image(self, version: u32) -> String {
        format!("{}:{version}", self.name())
    }

    pub(crate) fn is_job(self) -> bool {
        matches!(self, Self::Migration | Self::Report)
    }

    /// Milliseconds from the request to stop to the end of the process.
    pub(crate) fn stop_time(self) -> Range<u64> {
        if self == Self::Database { 500..6000 } else { 5..300 }
    }

    /// Decides whether, how and after which time a process exits by itself.
    pub(crate) fn exit(self, is_calm: bool, roll: impl Fn(Range<u64>) -> u64) -> Option<(ContainerState, Duration)> {
        let (exits, fails, millis) = match self {
            // In the final phase few containers exit, because the run waits until all are running.
            Self::Flaky => (roll(0..if is_calm { 50 } else { 8 }) == 0, roll(0..3) != 0, roll(100..5000)),
            Self::Steady | Self::Database | Self::Hanging => return None,
            Self::Crashing => (true, true, roll(100..600)),
            Self::Migration => (true, false, roll(500..3000)),
            Self::Report => (true, roll(0..3) == 0, roll(100..6000)),
        };
        let state = if fails { ContainerState::Failed } else { ContainerState::Complete };
        exits.then_some((state, Duration::from_millis(millis)))
    }
}

/// Returns the version of an image.
pub(crate) fn version(image: &str) -> Option<u32> {
    image.rsplit_once(':')?.1.parse().ok()
}
