//! Has the services of a cluster diagnosed, and completes the causes with what only the leader knows.
//!
//! The history has the signals, and the nodes have the findings. An [`Examiner`] adds from the state which services are
//! expected to run, and hands all that to a [`Diagnosis`]. Afterwards each cause gets the changes that came just before
//! its onset, and the culprit's [`LogLines`]. Neither of these decides which service is blamed.
//!
//! A cause whose chain leaves its stack is made a second time, without the other stacks, for readers who may not see them.

mod changes;
mod log_lines;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use warren_findings::{Diagnosis, Evidence, INTERVAL, LastRequests, cause};
use warren_manager_state::{Service, State, clock::Timestamp, stack_named};
use warren_measurements::limits::COINCIDENT;
use warren_proto::v1::{self, FindingKind};
use warren_spec::{CLIENT_WAIT, Stack};

use self::changes::RecentChanges;
pub use self::log_lines::{LogLines, WantedLog};
use crate::inputs::{Heartbeats, Scope};

/// The most services whose causes one survey has. Each costs a search of its peers and of the latest events; when more
/// than these are in trouble, their causes are alike anyway.
const MAX_SURVEYED: usize = 200;

/// Explains services by measured evidence, and by the findings that the nodes were asked for.
pub struct Examiner<'a> {
    state: &'a State,
    heartbeats: &'a dyn Heartbeats,
    /// By the qualified names of the services.
    facts: BTreeMap<String, Vec<v1::Finding>>,
    /// See [`Evidence::running`].
    running: BTreeSet<String>,
    /// See [`Evidence::window`].
    window: Option<Duration>,
}

/// The cause of a service's trouble, before it is [confined](cause::confine) to a reader.
#[derive(Clone, Debug)]
pub struct Explained {
    /// With the version for readers of its own stack only.
    pub cause: v1::RootCause,
    /// When the trouble last showed, if it is enough for an incident.
    pub incident_at: Option<Timestamp>,
}

/// By the qualified names of the services.
pub type Explanations = BTreeMap<String, Explained>;

/// What the measurements say of all services at one time. Problems and incidents are made from the same survey, so they
/// agree.
#[derive(Debug, Default)]
pub struct Survey {
    /// Those of the services with a fault.
    pub explanations: Explanations,
    /// By qualified name.
    pub(crate) services: BTreeMap<String, Surveyed>,
}

/// What the measurements say of one service.
#[derive(Debug)]
pub(crate) struct Surveyed {
    /// That of its own requests.
    pub(crate) fault: Option<v1::Fault>,
    pub(crate) is_at_ingress: bool,
    /// The ongoing ones, worst first.
    pub(crate) findings: Vec<v1::Finding>,
    pub(crate) last_requests: LastRequests,
    /// Whether it makes no calls.
    pub(crate) is_silent: bool,
}

impl<'a> Examiner<'a> {
    /// `reports` have the findings of the nodes. Faults that have not shown within `window` are left out.
    #[must_use]
    pub fn new(
        state: &'a State,
        heartbeats: &'a dyn Heartbeats,
        reports: &[v1::ServiceFindings],
        window: Option<Duration>,
    ) -> Self {
        let facts = reports.iter().map(|report| (qualified_name(report), report.findings.clone())).collect();
        Self { state, heartbeats, facts, running: running_services(state, heartbeats), window }
    }

    /// Adds their faults to the nodes' reports on some services, and returns their causes.
    #[must_use]
    pub fn complete(&self, measured: Evidence<'_>, reports: &mut [v1::ServiceFindings]) -> Explanations {
        let evidence = self.evidence(measured);
        let diagnosis = Diagnosis::new(&evidence, None);
        let now = evidence.unix_time(evidence.now);
        for report in reports.iter_mut() {
            let name = qualified_name(report);
            report.fault = evidence.fault_of_requests(&name);
            report.findings = self.findings(&diagnosis, now, &name, std::mem::take(&mut report.findings));
        }
        self.explain(&evidence, &diagnosis, reports.iter().map(|report| (qualified_name(report), None)))
    }

    /// Judges all services, and explains those at which something shows.
    #[must_use]
    pub fn survey(&self, measured: Evidence<'_>) -> Survey {
        let evidence = self.evidence(measured);
        let diagnosis = Diagnosis::new(&evidence, None);

        let (now, mut services) = (evidence.unix_time(evidence.now), BTreeMap::new());
        for name in self.state.services().map(|service| service.qualified_name()) {
            let mut findings =
                self.findings(&diagnosis, now, &name, self.facts.get(&name).cloned().unwrap_or_default());
            findings.retain(|finding| finding.over_for.is_none());
            let fault = evidence.fault_of_requests(&name);
            let surveyed = Surveyed {
                is_at_ingress: fault.is_some() && evidence.is_fault_at_ingress(&name),
                fault,
                findings,
                last_requests: evidence.last_requests(&name),
                is_silent: evidence.signals.is_silent(&name, evidence.now),
            };
            services.insert(name, surveyed);
        }

        // A diagnosis lists the services that have left the usual. Those with a chronic fault need a cause too.
        let with_fault = services.iter().filter(|(_, surveyed)| surveyed.fault.is_some());
        let mut troubled = BTreeMap::from_iter(with_fault.map(|(name, _)| (name.clone(), None)));
        troubled.extend(diagnosis.troubled().map(|(name, incident_at)| (name.to_owned(), incident_at)));
        let mut troubled = Vec::from_iter(troubled);
        troubled.sort_by_key(|(_, incident_at)| incident_at.is_none());
        troubled.truncate(MAX_SURVEYED);

        Survey { explanations: self.explain(&evidence, &diagnosis, troubled), services }
    }

    /// Adds to each cause what was changed just before its onset. It needs no measurements, and so no lock on them.
    pub fn add_changes(&self, explanations: &mut Explanations, now: Timestamp) {
        let changes = RecentChanges { state: self.state, heartbeats: self.heartbeats, now };
        log_lines::for_each_cause(explanations.iter_mut().map(as_cause), |cause, stack, witnesses| {
            if let Some(onset) = &cause.since {
                cause.changes = changes.before(Timestamp::from_proto(onset), stack, witnesses);
            }
        });
    }

    /// Returns the evidence about some stacks as JSON.
    #[must_use]
    pub fn export(&self, measured: Evidence<'_>, visible: &dyn Scope) -> String {
        let is_visible = |name: &str| visible.includes(&Stack::split(name).0);
        let mut evidence = self.evidence(measured);
        evidence.signals.to_mut().retain(is_visible);
        evidence.findings.retain(|name, _| is_visible(name));
        evidence.inherited.retain(|name, _| is_visible(name));
        evidence.running.retain(|name| is_visible(name));
        evidence.ready_since.retain(|name, _| is_visible(name));
        evidence.deployed_at.retain(|name, _| is_visible(name));
        serde_json::to_string(&evidence).unwrap_or_default()
    }

    fn evidence<'signals>(&self, measured: Evidence<'signals>) -> Evidence<'signals> {
        Evidence {
            findings: self.facts.clone(),
            running: self.running.clone(),
            ready_since: self.running.iter().filter_map(|name| Some((name.clone(), self.ready_since(name)?))).collect(),
            deployed_at: self.running.iter().filter_map(|name| Some((name.clone(), self.deployed_at(name)?))).collect(),
            window: self.window.map(|window| window.as_secs() as u32),
            has_stacks: true,
            ..measured
        }
    }

    /// See [`Evidence::ready_since`].
    fn ready_since(&self, service: &str) -> Option<i64> {
        let (stack, name) = Stack::split(service);
        let containers = self.state.containers_of(&self.state.service_named(&stack, name)?.id);
        let serving = containers.filter(|container| container.is_live() && container.status.serves());
        serving.map(|container| container.status.serves_since().to_proto().seconds).min()
    }

    /// See [`Evidence::deployed_at`].
    fn deployed_at(&self, service: &str) -> Option<i64> {
        let (stack, name) = Stack::split(service);
        let latest = self.state.deployments_of(&self.state.service_named(&stack, name)?.id).next_back()?;
        Some(latest.started_at.to_proto().seconds)
    }

    /// Returns a service's findings, without those that only show that it has waited for a peer's container. `now` is the
    /// Unix time.
    fn findings(
        &self,
        diagnosis: &Diagnosis<'_>,
        now: i64,
        service: &str,
        facts: Vec<v1::Finding>,
    ) -> Vec<v1::Finding> {
        let mut findings = diagnosis.findings(service, facts);
        let (own, _) = Stack::split(service);
        let is_wait = |finding: &v1::Finding| {
            let (stack, peer) = own.resolve(&finding.subject);
            finding.kind() == FindingKind::SlowConnects
                && self.state.service_named(&stack, peer).is_some_and(|peer| self.was_awaited(peer, now))
        };
        if findings.iter().any(is_wait) {
            // Its own clients have waited with it.
            findings.retain(|finding| !is_wait(finding) && finding.kind() != FindingKind::SlowRequests);
        }
        findings
    }

    /// Whether a service may have been without a ready container lately, so that its clients have waited (ADR 82).
    fn was_awaited(&self, service: &Service, now: i64) -> bool {
        // A client's last SYN may come as long after the container's readiness as it has waited before.
        let lately = now - 2 * CLIENT_WAIT.as_secs() as i64;
        let has_replaced_one = self.state.containers_of(&service.id).any(|container| !container.is_live());
        let is_new = self.ready_since(&service.qualified_name()).is_none_or(|since| since > lately);
        service.spec.may_sleep() || (has_replaced_one && is_new)
    }

    /// Explains services, each given with the Unix time at which it last had enough trouble for an incident.
    fn explain(
        &self,
        evidence: &Evidence<'_>,
        diagnosis: &Diagnosis<'_>,
        services: impl IntoIterator<Item = (String, Option<i64>)>,
    ) -> Explanations {
        let mut explanations = Explanations::new();
        let mut within_stacks = BTreeMap::new();
        for (name, incident_at) in services {
            let (stack, own_name) = Stack::split(&name);
            let Some(service) = self.state.service_named(&stack, own_name) else { continue };
            let Some(mut cause) = diagnosis.cause(&name) else { continue };

            if cause::stacks(&cause, &stack).any(|other| other != stack) {
                let confined =
                    within_stacks.entry(stack).or_insert_with(|| Diagnosis::new(evidence, Some(&service.stack)));
                cause.within_stack = confined.cause(&name).map(Box::new);
            }
            // A job's failure is told by its result.
            let incident_at = incident_at.filter(|_| service.spec.job.is_none());
            let incident_at = incident_at.map(|seconds| Timestamp(seconds as u64 * 1000));
            explanations.insert(name, Explained { cause, incident_at });
        }
        explanations
    }
}

/// Returns the logs that may say more about some causes.
#[must_use]
pub fn wanted_logs(explanations: &Explanations) -> Vec<WantedLog> {
    log_lines::wanted(explanations.clone().iter_mut().map(as_cause))
}

/// Gives each cause the lines that were read for it.
pub fn add_log_lines(explanations: &mut Explanations, lines: &LogLines) {
    lines.add_to(explanations.iter_mut().map(as_cause));
}

/// Adds to a new report the `earlier` findings of the services on nodes that have not answered. A node that is too busy
/// to answer has not got rid of its trouble.
pub fn keep_unanswered(report: &mut v1::GetFindingsResponse, earlier: &[v1::ServiceFindings], state: &State) {
    let silent = BTreeSet::from_iter(report.gaps.iter().filter(|gap| gap.window.is_none()).map(|gap| &gap.hostname));
    let is_on_silent_node = |service: &Service| {
        let live = state.containers_of(&service.id).filter(|container| container.is_live());
        let mut nodes = live.filter_map(|container| state.node(container.node.as_ref()?));
        nodes.any(|node| silent.contains(&node.description.hostname))
    };
    for old in earlier {
        if let Some(service) = state.service_named(&stack_named(&old.stack), &old.name)
            && is_on_silent_node(service)
            && let Some(new) = report.services.iter_mut().find(|new| new.stack == old.stack && new.name == old.name)
        {
            let kinds = Vec::from_iter(new.findings.iter().map(|finding| finding.kind));
            new.findings.extend(old.findings.iter().filter(|finding| !kinds.contains(&finding.kind)).cloned());
        }
    }
}

/// Adds to a report the faults from before this leader's time, which only a node's own signals still have.
pub fn add_earlier_faults(report: &mut v1::ServiceFindings, of_node: &Evidence<'_>, leads_for: Duration) {
    for finding in Diagnosis::new(of_node, None).findings(&qualified_name(report), Vec::new()) {
        // A node dates its counts by its readings.
        let is_earlier = finding.last_age_seconds + INTERVAL.as_secs_f64() >= leads_for.as_secs_f64();
        let is_known =
            report.findings.iter().any(|known| known.kind == finding.kind && known.subject == finding.subject);
        if is_earlier && !is_known {
            report.findings.push(finding);
        }
    }
}

/// Returns the qualified name of the service that a report is about.
#[must_use]
pub fn qualified_name(report: &v1::ServiceFindings) -> String {
    stack_named(&report.stack).qualify(&report.name)
}

/// Whether two onsets are those of one outage.
pub(crate) fn onsets_coincide(one: Timestamp, other: Timestamp) -> bool {
    one.since(other).max(other.since(one)) <= Duration::from_secs(COINCIDENT.into())
}

fn as_cause<'a>((service, explained): (&'a String, &'a mut Explained)) -> (&'a str, &'a mut v1::RootCause) {
    (service, &mut explained.cause)
}

/// Returns the services that should be at work, and whose nodes all report. Only of these does silence mean anything.
fn running_services(state: &State, heartbeats: &dyn Heartbeats) -> BTreeSet<String> {
    let silent_nodes = state.nodes().filter(|node| !heartbeats.health(&node.id).is_reachable());
    let unheard = silent_nodes.flat_map(|node| state.containers_on(&node.id)).filter(|container| container.is_live());
    let unheard = BTreeSet::from_iter(unheard.map(|container| &container.service));

    let is_running = |service: &Service| {
        let is_awake = state.phase_of(&service.id) == v1::ScalingPhase::Awake;
        is_awake && !service.spec.runs_once() && !service.spec.is_idle() && !unheard.contains(&service.id)
    };
    state
        .services_without_jobs()
        .filter(|service| is_running(service))
        .map(|service| service.qualified_name())
        .collect()
}
