//! Keeps the list of problems up to date while nobody reads it, for its metric, for notifiers and for incidents.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use warren_manager_monitor::{
    causes::{self, Explanations},
    incidents::IncidentPlanner,
    problems::{self, ProblemKind},
};
use warren_proto::v1::{self, Severity};
use warren_telemetry::Meters;

use super::notifications::LatestProblems;
use crate::{
    findings::FindingsCollector,
    ids::IncidentId,
    lookup::Scope,
    masking,
    problems::ProblemSources,
    state::{Change, IncidentChange, stack_named},
    store,
    telemetry::leads,
};

/// The pause between two lists in a small cluster.
const INTERVAL: Duration = Duration::from_secs(2);

/// In a large cluster, the pause is this many times as long as the work, up to [`MAX_INTERVAL`].
const REST: u32 = 20;
const MAX_INTERVAL: Duration = Duration::from_secs(10);

/// Intervals at which nodes are asked for findings, and managers for blobs: while these matter, and otherwise.
const BUSY_INQUIRY: Duration = Duration::from_secs(10);
const IDLE_INQUIRY: Duration = Duration::from_secs(60);

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Monitor {
    sources: ProblemSources,
    collector: FindingsCollector,
    latest: watch::Sender<LatestProblems>,
    /// The causes that the latest list was made from.
    explanations: watch::Sender<Arc<Explanations>>,
}

impl Monitor {
    /// Creates it, and registers the metrics of problems.
    pub(crate) fn new(sources: ProblemSources, collector: FindingsCollector, meters: &Meters) -> Self {
        let (latest, exported) = watch::channel(LatestProblems::None);
        crate::metrics::problems::register(meters, move || exported.borrow().clone());
        Self { sources, collector, latest, explanations: watch::Sender::default() }
    }

    /// Never ends.
    pub(crate) async fn run(self) {
        // A node that does not answer must not hold up the list.
        tokio::join!(
            self.keep_list(),
            self.keep_inquiring(),
            self.keep_incidents(),
            self.sources.notifications.clone().run(self.latest.subscribe())
        );
    }

    async fn keep_list(&self) {
        loop {
            let began = Instant::now();
            self.latest.send_replace(self.current().map(Arc::new));
            sleep((began.elapsed() * REST).clamp(INTERVAL, MAX_INTERVAL)).await;
        }
    }

    fn current(&self) -> Option<v1::ListProblemsResponse> {
        let ProblemSources { store, memory, history, .. } = &self.sources;
        let status = store.raft().status();
        let now = store.now();
        if let Some(cause) = status.failure.as_ref().filter(|_| store.raft().is_alone()) {
            let mut problems = vec![problems::stopped_alone(status.id, cause)];
            memory.date(&mut problems, now);
            return Some(v1::ListProblemsResponse { problems, incomplete: true });
        }
        if !leads(&status) || store.view().needs_conversion() {
            memory.clear();
            return None;
        }
        let state = &store.view();
        let last = self.latest.borrow().clone();
        let down = last.iter().flat_map(|list| &list.problems).filter(|problem| problems::is_down(problem));
        history.note_down(down.map(|problem| stack_named(&problem.stack).qualify(&problem.name)));

        let survey = self.sources.survey(state);
        let list = self.sources.list_by(&survey, state, &Scope::Everything);
        self.explanations.send_replace(Arc::new(survey.explanations));
        memory.expire(now);
        Some(list)
    }

    /// Writes what each list of causes changes about the incidents.
    async fn keep_incidents(&self) {
        let store = &self.sources.store;
        let mut lists = self.latest.subscribe();
        // With the term that it was made in.
        let mut current = None;
        while lists.changed().await.is_ok() {
            let term = store.raft().status().term;
            current.take_if(|(known, _)| *known != term);
            let Some(list) = lists.borrow_and_update().clone() else { continue };
            if current.is_none() && self.take_over_incidents().await.is_err() {
                continue;
            }

            let state = store.view();
            let now = store.now();
            let (_, planner) = current.get_or_insert_with(|| (term, IncidentPlanner::new(&state, now)));
            let new_id = || IncidentId::generate(&*self.collector.environment);
            let explanations = Arc::clone(&self.explanations.borrow());
            let measure = |part: &mut v1::Incident, until| self.sources.measure(part, &state, until, now);
            let changes = planner.plan(&state, &explanations, &list.problems, now, new_id, measure);
            if !changes.is_empty()
                && let Err(error) = store.transact_each(changes.into_iter().map(Change::Incident).collect()).await
            {
                tracing::debug!(%error, "cannot store an incident; retrying");
                current = None;
            }
        }
    }

    /// Waits until this manager has applied all that the last leader has written, and masks the incidents among it.
    async fn take_over_incidents(&self) -> Result<(), store::Error> {
        let ProblemSources { store, vault, .. } = &self.sources;
        let masked = masking::incidents(&store.read().await?, vault);
        store.transact_each(masked.into_iter().map(IncidentChange::Put).map(Change::Incident).collect()).await
    }

    /// Asks the nodes for their findings and log lines: at once for a new outage, and otherwise as often as they matter.
    async fn keep_inquiring(&self) {
        let mut lists = self.latest.subscribe();
        let mut asked_at = Instant::now();
        let mut known_outages = Vec::new();
        while lists.changed().await.is_ok() {
            let Some(list) = lists.borrow_and_update().clone() else { continue };
            let outages = list.problems.iter().filter(|problem| is_outage(problem));
            let outages = Vec::from_iter(outages.map(|problem| problem.id.clone()));
            if outages.iter().any(|id| !known_outages.contains(id)) || self.is_inquiry_due(&list, asked_at.elapsed()) {
                self.inquire().await;
                known_outages = outages;
                asked_at = Instant::now();
            }
        }
    }

    /// `age` is the time since the last inquiry.
    fn is_inquiry_due(&self, list: &v1::ListProblemsResponse, age: Duration) -> bool {
        let ProblemSources { store, liveness, memory, .. } = &self.sources;
        if age < BUSY_INQUIRY {
            return false;
        }
        // A new leader must find again what notifiers were told, before they are told that it has ended.
        let is_catching_up = liveness.leads_for() < IDLE_INQUIRY && store.view().notifiers().next().is_some();
        let is_warning =
            |problem: &v1::Problem| problem.object_kind == "service" && problem.severity() > Severity::Info;
        is_catching_up || memory.take_reader() || age >= IDLE_INQUIRY || list.problems.iter().any(is_warning)
    }

    async fn inquire(&self) {
        let ProblemSources { store, memory, .. } = &self.sources;
        let state = store.view();
        let findings = async {
            let mut found = v1::GetFindingsResponse::default();
            if state.services().next().is_some() {
                found = self.collector.of_cluster(&state, IDLE_INQUIRY).await;
            }
            causes::keep_unanswered(&mut found, &memory.findings(), &state);
            memory.set_findings(found.services);
        };
        let log_lines = async {
            let wanted = causes::wanted_logs(&self.explanations.borrow());
            memory.set_log_lines(self.collector.log_lines(&state, wanted).await);
        };
        tokio::join!(findings, log_lines);
        self.sources.survey_blobs(&state).await;
    }
}

/// Whether a problem has a cause, for which the nodes' findings and log lines are needed.
fn is_outage(problem: &v1::Problem) -> bool {
    ProblemKind::of(problem) == Some(ProblemKind::RequestsFailing) || !problem.incident.is_empty()
}
