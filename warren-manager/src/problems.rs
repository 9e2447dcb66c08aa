//! Gathers what the list of problems is derived from. [`warren_manager_monitor::problems`] has the rules.

mod memory;

use warren_manager_monitor::{
    causes::{self, Examiner, Survey},
    problems::{BlobSurvey, ManagerStatus, Observations, Quorum},
};
use warren_proto::v1;

pub(crate) use self::memory::ProblemMemory;
use crate::{
    blobs::BlobStore,
    clock::Timestamp,
    control::{liveness::Liveness, notifications::Notifications},
    faults,
    history::History,
    lookup::Scope,
    state::State,
    store::Store,
    trust::vault::Vault,
};

/// What problems are derived from. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ProblemSources {
    pub(crate) store: Store,
    pub(crate) liveness: Liveness,
    pub(crate) vault: Vault,
    /// `None` in a simulation.
    pub(crate) blobs: Option<BlobStore>,
    pub(crate) history: History,
    pub(crate) notifications: Notifications,
    pub(crate) memory: ProblemMemory,
}

impl ProblemSources {
    /// Returns the rows of `cluster health`. Objects count only if the caller may see them.
    pub(crate) async fn checks(&self, state: &State) -> Vec<v1::ClusterCheck> {
        self.survey_blobs(state).await;
        self.observe(state, &self.survey(state), |observations| observations.checks(&Scope::visible()))
    }

    /// Returns the problems as they are now, worst first.
    pub(crate) fn list(&self, state: &State, scope: &Scope) -> v1::ListProblemsResponse {
        self.list_by(&self.survey(state), state, scope)
    }

    /// Like [`Self::list`], by a survey that the caller needs too.
    pub(crate) fn list_by(&self, survey: &Survey, state: &State, scope: &Scope) -> v1::ListProblemsResponse {
        let mut list = self.observe(state, survey, |observations| observations.list(scope));
        self.memory.date(&mut list.problems, self.store.now());
        list
    }

    /// Judges all services by the measurements as they are now, and by what the nodes have last been asked for.
    pub(crate) fn survey(&self, state: &State) -> Survey {
        let examiner = Examiner::new(state, &self.liveness, &self.memory.findings(), None);
        let mut survey = self.history.evidence(|measured| examiner.survey(measured));
        examiner.add_changes(&mut survey.explanations, self.store.now());
        causes::add_log_lines(&mut survey.explanations, &self.memory.log_lines());
        survey
    }

    /// Brings the counts of an open incident up to date: its failures `until` a time, and its log lines.
    pub(crate) fn measure(&self, part: &mut v1::Incident, state: &State, until: Timestamp, now: Timestamp) {
        self.history.measure(part, state, until, now);
        self.memory.log_lines().count_in(part);
    }

    /// Asks the managers which blobs they have, and remembers the result.
    pub(crate) async fn survey_blobs(&self, state: &State) {
        let needed = state.needed_blobs();
        let survey = match &self.blobs {
            Some(store) if !needed.is_empty() => Some(BlobSurvey::new(state, &needed, &store.survey(&needed).await)),
            _ => None,
        };
        self.memory.set_blobs(survey);
    }

    fn observe<T>(&self, state: &State, survey: &Survey, read: impl FnOnce(Observations<'_>) -> T) -> T {
        let Self { store, liveness, vault, notifications, memory, .. } = self;
        let now = store.now();
        let quorum = quorum(&store.raft().status());
        read(Observations {
            state,
            now,
            heartbeats: liveness,
            quorum: &quorum,
            stalled_for: memory.stalled_for(&quorum, liveness.leads_for()),
            survey,
            blobs: memory.blobs().as_deref(),
            failing_notifiers: &notifications.failing(state),
            tag_obstacle: &|service| memory.tags(|watch| watch.obstacle(state, service)),
            ingress_faults: &|ingress| faults::of(ingress, state, liveness, vault, now),
            certificate_faults: &|certificate| faults::of_certificate(certificate, state, vault, now),
        })
    }
}

fn quorum(status: &warren_raft::Status) -> Quorum {
    let managers = status.members.iter().map(|member| ManagerStatus {
        id: member.id,
        is_voter: member.voter,
        answers: status.answers(member.id),
        silent_for: status.heard.get(&member.id).copied(),
        lag: status.lag.get(&member.id).copied().unwrap_or(0),
        stopped: status.stopped.get(&member.id).cloned(),
    });
    Quorum {
        managers: managers.collect(),
        is_joint: status.is_joint,
        last_log_index: status.last_log_index,
        applied_index: status.applied_index,
    }
}
