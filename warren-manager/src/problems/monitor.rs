//! Keeps the list of problems up to date while nobody reads it, for its metric, for notifiers and for incidents.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use opentelemetry::KeyValue;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use warren_proto::v1::{self, Severity};
use warren_telemetry::Meters;

use super::{ProblemSources, list, managers, measured, problem::REQUESTS_FAILING, services::is_down, survey_blobs};
use crate::{
    findings::{Examiner, Explanations, FindingsCollector},
    ids::IncidentId,
    incidents::{self, IncidentPlanner},
    lookup::Scope,
    masking,
    notifications::LatestProblems,
    state::{Change, IncidentChange, SCHEMA_19, stack_named},
    store,
    telemetry::leads,
};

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
}

impl Monitor {
    /// Creates it, and registers `warren_problems`.
    pub(crate) fn new(sources: ProblemSources, collector: FindingsCollector, meters: &Meters) -> Self {
        let (latest, exported) = watch::channel(LatestProblems::None);
        meters.gauge("warren_problems", move |gauge| {
            let Some(list) = exported.borrow().clone() else { return };
            // One series always exists, so that a sum tells no problems from no leader.
            let mut counts = BTreeMap::from([((Severity::Critical, REQUESTS_FAILING), 0.0)]);
            for problem in &list.problems {
                *counts.entry((problem.severity(), &problem.kind)).or_default() += 1.0;
            }
            for ((severity, kind), count) in counts {
                gauge.observe(
                    count,
                    &[KeyValue::new("severity", severity.word()), KeyValue::new("kind", kind.to_owned())],
                );
            }
        });
        Self { sources, collector, latest }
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
        let ProblemSources { store, memory, history, liveness, .. } = &self.sources;
        let status = store.raft().status();
        let now = store.now();
        if let Some(cause) = status.failure.as_ref().filter(|_| store.raft().is_alone()) {
            let mut problems = vec![managers::stopped_alone(status.id, cause)];
            memory.date(&mut problems, now);
            return Some(v1::ListProblemsResponse { problems, incomplete: true });
        }
        if !leads(&status) {
            memory.clear();
            return None;
        }
        let state = &store.view();
        let last = self.latest.borrow().clone();
        let down = last.iter().flat_map(|list| &list.problems).filter(|problem| is_down(problem));
        history.note_down(down.map(|problem| stack_named(&problem.stack).qualify(&problem.name)));
        let failing =
            history.failing_requests().into_keys().filter_map(|id| Some(state.service(&id)?.qualified_name()));
        memory.set_explanations(
            Examiner { state, history, liveness, findings: &memory.findings(), window: None }.survey(failing.collect()),
        );
        let list = list(&self.sources, state, &Scope::Everything);
        memory.expire(now);
        Some(list)
    }

    /// Writes what each list of causes changes about the incidents.
    async fn keep_incidents(&self) {
        let ProblemSources { store, memory, history, .. } = &self.sources;
        let mut lists = self.latest.subscribe();
        // With the term that it was made in.
        let mut current = None;
        while lists.changed().await.is_ok() {
            let term = store.raft().status().term;
            current.take_if(|(known, _)| *known != term);
            let Some(list) = lists.borrow_and_update().clone() else { continue };
            if store.view().schema() < SCHEMA_19 || (current.is_none() && self.take_over_incidents().await.is_err()) {
                continue;
            }

            let state = store.view();
            let now = store.now();
            let (_, planner) = current.get_or_insert_with(|| (term, IncidentPlanner::new(&state, now)));
            let new_id = || IncidentId::generate(&*self.collector.environment);
            let changes = planner.plan(&state, &memory.explanations(), &list.problems, now, new_id, |part| {
                incidents::measure(part, &state, history, now)
            });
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

    async fn keep_inquiring(&self) {
        let mut lists = self.latest.subscribe();
        let mut last = Instant::now();
        let mut explained = Vec::new();
        while lists.changed().await.is_ok() {
            let Some(list) = lists.borrow_and_update().clone() else { continue };
            let failing =
                list.problems.iter().filter(|problem| problem.kind == REQUESTS_FAILING || !problem.incident.is_empty());
            let failing: Vec<_> = failing.map(|problem| problem.id.clone()).collect();
            let is_serious =
                |problem: &v1::Problem| problem.object_kind == "service" && problem.severity() > Severity::Info;
            let is_due = match last.elapsed() {
                _ if failing.iter().any(|id| !explained.contains(id)) => true,
                age if age < BUSY_INQUIRY => false,
                // A new leader must find again what notifiers were told, before they are told that it has ended.
                _ if self.sources.liveness.leads_for() < IDLE_INQUIRY
                    && self.sources.store.view().notifiers().next().is_some() =>
                {
                    true
                }
                age => self.sources.memory.take_reader() || age >= IDLE_INQUIRY || list.problems.iter().any(is_serious),
            };
            if is_due {
                self.inquire().await;
                explained = failing;
                last = Instant::now();
            }
        }
    }

    async fn inquire(&self) {
        let state = self.sources.store.view();
        let request = v1::GetFindingsRequest {
            all_stacks: true,
            all_kinds: true,
            window: Some(IDLE_INQUIRY.into()),
            ..Default::default()
        };
        let findings = async {
            state.services().next()?;
            self.collector.gather(&state, &request).await.ok()
        };
        let log_lines = async {
            let explanations = Explanations::clone(&self.sources.memory.explanations());
            self.sources.memory.set_log_lines(self.collector.log_lines(&state, explanations).await);
        };
        if let (Some(mut found), ()) = tokio::join!(findings, log_lines) {
            measured::keep_unanswered(&mut found, &self.sources.memory.findings(), &state);
            self.sources.memory.set_findings(found.services);
        } else if state.services().next().is_none() {
            self.sources.memory.set_findings(Vec::new());
        }
        survey_blobs(&self.sources, &state).await;
    }
}
