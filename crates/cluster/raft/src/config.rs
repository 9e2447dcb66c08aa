//! Configuration of consensus: timeouts, and when snapshots are built.

use std::{sync::Arc, time::Duration};

use openraft::SnapshotPolicy;

/// Timing profile: network latency between managers, and speed of their disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// One site with server-grade disks: failover in 1 to 1.5 seconds.
    #[default]
    Lan,
    /// Several sites.
    Wan,
    /// Slow or worn disks, such as SD cards.
    Edge,
}

impl Profile {
    pub(crate) fn heartbeat_interval(self) -> Duration {
        self.times().0
    }

    /// Returns the heartbeat interval and the minimum election timeout. A follower keeps its leader for twice that
    /// timeout after the last heartbeat, then waits a random time of one to two timeouts before it becomes a candidate:
    /// three to four timeouts after the leader failed. The first two are skipped if its process is known to have ended.
    fn times(self) -> (Duration, Duration) {
        let ms = Duration::from_millis;
        match self {
            Self::Lan => (ms(100), ms(350)),
            Self::Wan => (ms(350), ms(1000)),
            Self::Edge => (ms(500), ms(2500)),
        }
    }
}

/// Configuration of a manager's consensus.
#[derive(Clone, Debug)]
pub struct Options {
    /// This manager's id. Ids are never reused.
    pub id: u64,
    /// Address at which other managers reach this one.
    pub address: String,
    /// Timing profile.
    pub profile: Profile,
    /// Maximum number of log entries between snapshots.
    pub snapshot_after: u64,
    /// Approximate number of command bytes between snapshots.
    pub snapshot_after_bytes: u64,
}

/// Minimum election timeout as a multiple of the disk's sync time, so that managers with slow disks get more time.
const ELECTION_IN_SYNCS: u32 = 20;
/// Maximum factor by which a slow disk may lengthen the profile's election timeout. Other managers rely on the profile,
/// and a disk that was slow when this manager started may be fast later.
const LONGEST_ELECTION: u32 = 4;
/// Log entries kept after a snapshot, for followers that are slightly behind.
const KEPT_BEHIND_SNAPSHOT: u64 = 500;
/// Timeout for the transfer of a whole snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);

impl Options {
    pub(crate) fn raft(&self, sync: Duration) -> Result<Arc<openraft::Config>, openraft::ConfigError> {
        let (_, shortest) = self.profile.times();
        let election = (sync * ELECTION_IN_SYNCS).clamp(shortest, shortest * LONGEST_ELECTION);
        // openraft discards the answer to a heartbeat after one interval, which a distant follower cannot meet. So it
        // gets the longest interval that it allows, and the node triggers the heartbeats in between.
        let heartbeat = election * 4 / 5;
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let config = openraft::Config {
            cluster_name: "warren".to_owned(),
            heartbeat_interval: ms(heartbeat),
            election_timeout_min: ms(election),
            election_timeout_max: ms(election * 2),
            install_snapshot_timeout: ms(SNAPSHOT_TIMEOUT),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_after),
            max_in_snapshot_log_to_keep: KEPT_BEHIND_SNAPSHOT.min(self.snapshot_after),
            enable_pre_vote: Some(true),
            // The state is in memory, and the committed index may lag behind after a crash. So a restarted leader must
            // be elected again, or it could serve reads from a state that lacks committed entries.
            enable_leader_restore: Some(false),
            ..openraft::Config::default()
        };
        Ok(Arc::new(config.validate()?))
    }
}
