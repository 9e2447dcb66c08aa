//! The one list of problems (ADR 56), and the rows of `cluster health`.
//!
//! A *problem* is a fault, a finding or a condition of the cluster that a person should look at now. The list is derived
//! anew for each reader from [`Observations`], so no problem outlives its cause. Each submodule has the rules for one kind
//! of object, and returns a `Section`: its problems, and one line that sums them up for `cluster health`.
//!
//! The problems of a service come in three steps:
//!
//! 1. `services` reads its records: are its containers ready?
//! 2. `measurements` adds its faults and findings, with the severities that they have.
//! 3. It then gives each of the service's problems its cause and its incident.
//!
//! [`ProblemKind`] lists all kinds.

mod backups;
mod blobs;
mod following;
mod kind;
mod managers;
mod measurements;
mod memory;
mod nodes;
mod objects;
mod problem;
mod section;
mod services;
#[cfg(test)]
mod tests;

use std::time::Duration;

use warren_manager_planner::Health;
use warren_manager_state::{Ingress, Service, State, TlsCertificate, clock::Timestamp, ids::NodeId};
use warren_proto::v1;

use self::section::Section;
pub use self::{
    blobs::BlobSurvey,
    kind::ProblemKind,
    managers::{ManagerStatus, Quorum, stopped_alone},
    memory::{CommitWatch, FirstSeen},
    objects::ServingFaults,
    problem::{confine, remove_log_lines, stack_of},
    services::is_down,
};
use crate::{
    causes::Survey,
    inputs::{Heartbeats, Scope},
};

/// All that problems are derived from, at one time.
pub struct Observations<'a> {
    /// The cluster's state.
    pub state: &'a State,
    /// The leader's wall clock.
    pub now: Timestamp,
    /// What it has heard of the nodes.
    pub heartbeats: &'a dyn Heartbeats,
    /// What it has heard of the managers.
    pub quorum: &'a Quorum,
    /// For how long log entries have waited while none was applied.
    pub stalled_for: Duration,
    /// What the measurements say of the services.
    pub survey: &'a Survey,
    /// Which blobs the managers had when they were last asked. `None` if none is needed.
    pub blobs: Option<&'a BlobSurvey>,
    /// The names of the notifiers whose last message was not delivered.
    pub failing_notifiers: &'a [String],
    /// Says why a service with `followImage` does not get what its tag names.
    pub tag_obstacle: &'a dyn Fn(&Service) -> Option<String>,
    /// Returns what is wrong with an ingress. That takes its secrets, which only the manager can open.
    pub ingress_faults: &'a dyn Fn(&Ingress) -> ServingFaults,
    /// The same for a certificate.
    pub certificate_faults: &'a dyn Fn(&TlsCertificate) -> Vec<String>,
}

impl Observations<'_> {
    /// Returns the rows of `cluster health`. Objects count only if they are in the scope.
    #[must_use]
    pub fn checks(&self, scope: &dyn Scope) -> Vec<v1::ClusterCheck> {
        self.sections(scope).iter().map(Section::row).collect()
    }

    /// Returns the problems, worst first. [`FirstSeen`] gives them their beginnings.
    #[must_use]
    pub fn list(&self, scope: &dyn Scope) -> v1::ListProblemsResponse {
        let sections = self.sections(scope);
        let incomplete = sections.iter().any(|section| section.unknown > 0);
        let mut problems = Vec::from_iter(sections.into_iter().flat_map(|section| section.problems));

        if scope.is_everything() {
            problems.extend(self.failing_notifiers.iter().map(|name| objects::failing_notifier(name)));
        } else if let Some(BlobSurvey(blobs)) = self.blobs {
            // Its section is left out for such a reader, but the blobs of its own stacks concern it.
            let is_own = |problem: &&v1::Problem| stack_of(problem).is_some_and(|stack| scope.includes(&stack));
            problems.extend(blobs.problems.iter().filter(is_own).cloned());
        }
        problems.extend(backups::problems(self.state, scope, self.now));
        problems.extend(following::problems(self.state, scope, self.tag_obstacle));

        problem::sort(&mut problems);
        v1::ListProblemsResponse { problems, incomplete }
    }

    fn sections(&self, scope: &dyn Scope) -> Vec<Section> {
        let Self { state, now, heartbeats, quorum, survey, .. } = *self;
        let health = |node: &NodeId| heartbeats.health(node);
        let conditions = |node: &NodeId| heartbeats.conditions(node);

        let mut managers = managers::section(quorum, heartbeats.leads_for(), state);
        managers.fail(managers::stalled_commits(quorum, self.stalled_for));

        let mut nodes = nodes::section(state, health, conditions);
        nodes.fail(nodes::broken_overlay(state, |node| heartbeats.overlay(node)));
        nodes.problems.extend(nodes::unchosen_overlay(state));

        let mut services = services::section(state, scope, now, health, conditions);
        services.problems.extend(services::of_applications(state, scope, now));
        let measured = measurements::Measured { state, scope, survey, now, leads_for: heartbeats.leads_for() };
        measured.complete(&mut services.problems);

        // Nodes run the ingresses, and report their problems.
        let unheard = state.nodes().filter(|node| health(&node.id) == Health::Unknown).count();
        let ingresses = objects::ingresses(state, scope, unheard, |ingress| {
            let mut faults = (self.ingress_faults)(ingress);
            faults.unready.retain(|name| services::is_starting(&ingress.stack, name, &services.problems));
            faults
        });
        let certificates = objects::certificates(state, scope, self.certificate_faults);
        // Its messages have digests of all stacks.
        let blobs = self.blobs.filter(|_| scope.is_everything()).map(|BlobSurvey(section)| section.clone());

        [managers, nodes, services].into_iter().chain(ingresses).chain(certificates).chain(blobs).collect()
    }
}
