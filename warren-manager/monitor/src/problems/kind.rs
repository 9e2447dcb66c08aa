//! The kinds of problems. Their names are in the API, in the ids of problems and in a label of `warren_problems`, so a
//! released name never changes. docs/reference/problems.md says when each applies.

use std::borrow::Cow;

use warren_manager_planner::CONDITIONS;
use warren_proto::v1::{FindingKind, Problem};

/// Defines the kinds that have a name of their own.
macro_rules! kinds {
    ($($variant:ident $name:literal,)*) => {
        /// What is wrong with the subject of a problem. A subject has at most one problem of each kind.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProblemKind {
            $(#[doc = concat!("`", $name, "`")] $variant,)*
            /// A condition of a node, named like that.
            Condition(&'static str),
            /// A finding of a service, named like its kind in lower case.
            Finding(FindingKind),
        }

        impl ProblemKind {
            const NAMED: &[(Self, &str)] = &[$((Self::$variant, $name),)*];
        }
    };
}

kinds! {
    RequestsFailing "requests_failing",
    Incident "incident",
    ServiceDegraded "service_degraded",
    RolloutFailing "rollout_failing",
    RolloutWaiting "rollout_waiting",
    MixedImages "mixed_images",
    NotListening "not_listening",
    CrashLoop "crash_loop",
    JobFailed "job_failed",
    CommitFailed "commit_failed",
    BranchNotFollowed "branch_not_followed",
    ImageNotFollowed "image_not_followed",
    IngressFaulty "ingress_faulty",
    CertificateFaulty "certificate_faulty",
    NodeDown "node_down",
    NodeUnsteady "node_unsteady",
    NodeCondition "node_condition",
    OverlayBroken "overlay_broken",
    OverlayUnencrypted "overlay_unencrypted",
    CommitsStalled "commits_stalled",
    ManagerDown "manager_down",
    ManagerBehind "manager_behind",
    VotersChanging "voters_changing",
    NotifierFailing "notifier_failing",
    BackupFailed "backup_failed",
    BackupPartial "backup_partial",
    BackupCleanupFailed "backup_cleanup_failed",
    BackupOverdue "backup_overdue",
    BackupDamaged "backup_damaged",
    VolumeLost "volume_lost",
    MountLost "mount_lost",
    MountLeftBehind "mount_left_behind",
    RestoreFailed "restore_failed",
    RestoreUnfinished "restore_unfinished",
    BlobMissing "blob_missing",
    BlobsCopying "blobs_copying",
}

/// What the names of `FindingKind` begin with.
const FINDING_PREFIX: &str = "FINDING_KIND_";

impl ProblemKind {
    /// Returns the kind of a problem; `None` if it is of a later release.
    #[must_use]
    pub fn of(problem: &Problem) -> Option<Self> {
        Self::parse(&problem.kind, &problem.object_kind)
    }

    /// Returns the kind of the problem with an id, which is all that a notifier's ledger has of it.
    pub(crate) fn of_id(id: &str) -> Option<Self> {
        let mut parts = id.split(':');
        Self::parse(parts.next()?, parts.next().unwrap_or_default())
    }

    /// Returns the kind for the type of a node's condition. It becomes a label, so agents must not choose it.
    pub(super) fn of_condition(name: &str) -> Self {
        CONDITIONS.into_iter().find(|known| *known == name).map_or(Self::NodeCondition, Self::Condition)
    }

    /// Returns its name in the API.
    #[must_use]
    pub fn name(self) -> Cow<'static, str> {
        match self {
            Self::Condition(name) => name.into(),
            Self::Finding(kind) => kind.as_str_name().trim_start_matches(FINDING_PREFIX).to_lowercase().into(),
            _ => Self::NAMED.iter().find(|(kind, _)| *kind == self).map_or("", |(_, name)| name).into(),
        }
    }

    /// Whether a problem of this kind keeps the leader from seeing one of another kind in the same subject. That one is
    /// then not known to have ended.
    pub(crate) fn hides(self, other: Self) -> bool {
        const SLOW_REQUESTS: ProblemKind = ProblemKind::Finding(FindingKind::SlowRequests);
        match self {
            Self::NodeDown | Self::ManagerDown => true,
            Self::RequestsFailing => matches!(other, Self::Incident | SLOW_REQUESTS),
            Self::Incident => other == SLOW_REQUESTS,
            Self::ServiceDegraded => {
                matches!(other, Self::RolloutFailing | Self::MixedImages | Self::NotListening | Self::CrashLoop)
            }
            _ => false,
        }
    }

    fn parse(name: &str, object_kind: &str) -> Option<Self> {
        if let Some((kind, _)) = Self::NAMED.iter().find(|(_, known)| *known == name) {
            return Some(*kind);
        }
        // Both a node and a service can have `disk_full`.
        if object_kind == "node" {
            return Some(Self::of_condition(name));
        }
        FindingKind::from_str_name(&format!("{FINDING_PREFIX}{}", name.to_uppercase())).map(Self::Finding)
    }
}
