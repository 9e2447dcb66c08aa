//! The reasons for which nodes refuse containers, and their wording.

use std::collections::BTreeMap;

use warren_manager_state::Revision;
use warren_spec::Controller;

/// Why a node cannot take a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// The container is bound to another node.
    Pinned,
    /// The node is down, or was not heard from yet.
    Down,
    /// The node went down too often recently.
    Unsteady,
    /// A condition of the node prevents containers from being started.
    NotReady,
    /// An operator has cordoned the node.
    Cordoned,
    /// An operator has drained the node.
    Drained,
    /// The node does not meet the constraint with this index.
    Constraint(usize),
    /// The node lacks the cgroup controller that enforces a limit of the container.
    Controller(Controller),
    /// The pushed image is for other architectures.
    Architecture,
    /// The container whose network namespace it joins does not run on the node.
    SharedNetwork,
    /// Too little CPU is left.
    Cpu,
    /// Too little memory is left.
    Memory,
    /// The node has no free container address.
    Addresses,
    /// A host port is in use, by another container or by a process of the node.
    Port,
    /// A volume is being restored or moved.
    VolumeLocked,
    /// A volume's data is on another node.
    Volume,
    /// A volume that must be on the container's node, although only others mount it, is on another node.
    LinkedVolume,
    /// Another container uses an exclusive volume, or is the earlier writer of a volume or host path.
    VolumeHeld,
    /// The node has as many replicas of the service as this limit allows.
    MaxPerNode(u32),
}

impl Refusal {
    /// Returns the name that metric labels use.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Pinned => "pinned",
            Self::Down => "down",
            Self::Unsteady => "unsteady",
            Self::NotReady => "not_ready",
            Self::Cordoned => "cordoned",
            Self::Drained => "drained",
            Self::Constraint(_) => "constraint",
            Self::Controller(_) => "controller",
            Self::Architecture => "architecture",
            Self::SharedNetwork => "shared_network",
            Self::Memory => "memory",
            Self::Cpu => "cpu",
            Self::Addresses => "addresses",
            Self::Port => "port",
            Self::VolumeLocked => "volume_locked",
            Self::Volume | Self::LinkedVolume => "volume",
            Self::VolumeHeld => "volume_held",
            Self::MaxPerNode(_) => "max_per_node",
        }
    }

    fn words(self, revision: &Revision) -> String {
        let words = match self {
            Self::Pinned => "not the node this container is pinned to",
            Self::Down => "without heartbeat",
            Self::Unsteady => "went down too often lately",
            Self::NotReady => "not ready",
            Self::Cordoned => "cordoned",
            Self::Drained => "drained",
            Self::Constraint(at) => {
                return revision
                    .constraints
                    .get(at)
                    .map_or_else(|| "not matching a constraint".to_owned(), |it| format!("not matching {it}"));
            }
            Self::Controller(absent) => {
                return format!("cannot enforce the limit without the cgroup controller {}", absent.name());
            }
            Self::Architecture => "the image is for another architecture",
            Self::SharedNetwork => return format!("not running {}, whose network it joins", revision.spec.network_of),
            Self::Memory => "not enough memory left",
            Self::Cpu => "not enough CPU left",
            Self::Addresses => "no container address left",
            Self::Port => "a host port is taken",
            Self::VolumeLocked => "a volume is being restored or moved",
            Self::Volume => "a volume is on another node",
            Self::LinkedVolume => "a service that shares its volumes or network has a volume on another node",
            Self::VolumeHeld => "an exclusive volume is used by another container",
            Self::MaxPerNode(max) => return format!("at the placement.maxPerNode of {max}"),
        };
        words.to_owned()
    }
}

/// Explains why no node can take a container: "no suitable node (3 nodes: 2 without heartbeat; 1 not enough memory
/// left)".
pub(super) fn explain(
    nodes: usize,
    refusals: &BTreeMap<Refusal, u32>,
    revision: &Revision,
) -> (String, Option<Refusal>) {
    let commonest = refusals.iter().max_by_key(|(_, count)| **count).map(|(refusal, _)| *refusal);
    if nodes == 0 {
        return ("no node has joined the cluster".to_owned(), None);
    }
    let plural = if nodes == 1 { "" } else { "s" };
    (format!("no suitable node ({nodes} node{plural}: {})", words(refusals, revision).join("; ")), commonest)
}

/// Returns the number of nodes per reason.
pub(super) fn count(refusals: impl Iterator<Item = Refusal>) -> BTreeMap<Refusal, u32> {
    let mut counts = BTreeMap::new();
    for refusal in refusals {
        *counts.entry(refusal).or_default() += 1;
    }
    counts
}

pub(super) fn words(refusals: &BTreeMap<Refusal, u32>, revision: &Revision) -> Vec<String> {
    refusals.iter().map(|(refusal, count)| format!("{count} {}", refusal.words(revision))).collect()
}
