//! Problems of nodes, and of the overlay between them.
//!
//! The agents find what is wrong, and send it with their heartbeats: as *conditions*, and as the paths to other nodes that
//! do not work. Each condition is one problem. What clients notice is critical: a node that is down, a broken path, and
//! the conditions in [`CUTTING_OFF`].

use warren_manager_planner::{Condition, Health, SHUTTING_DOWN};
use warren_manager_state::{Node, OLDEST_RUNNING_SCHEMA, SCHEMA_21, State, ids::NodeId};
use warren_proto::v1::{self, Problem, Severity};
use warren_spec::Overlay;

use super::{kind::ProblemKind, problem::ProblemSubject, section::Section};

/// The conditions that cut off containers or their clients.
const CUTTING_OFF: [&str; 5] = ["dns_failed", "firewall_blocks", "ingress_failed", "network_failed", "port_closed"];

pub(super) fn section(
    state: &State,
    health: impl Fn(&NodeId) -> Health,
    conditions: impl Fn(&NodeId) -> Vec<Condition>,
) -> Section {
    let mut ready = 0;
    let mut unknown = 0;
    let mut problems = Vec::new();
    for node in state.nodes() {
        let mut conditions = conditions(&node.id);
        match health(&node.id) {
            Health::Ready => ready += 1,
            Health::Unknown => unknown += 1,
            // One of its conditions says why.
            Health::NotReady => {}
            Health::Down if conditions.iter().any(|condition| condition.kind == SHUTTING_DOWN) => {
                conditions.clear();
                let subject = ProblemSubject::node(node).advise("wait for its reboot, or start it");
                let message = format!("{} is down: it has shut down", node.description.hostname);
                problems.push(subject.has(ProblemKind::NodeDown, Severity::Critical, message));
            }
            Health::Down if node.agent_schema.is_some_and(|schema| schema.get() < OLDEST_RUNNING_SCHEMA) => {
                let subject = ProblemSubject::node(node).advise("upgrade Warren on that machine");
                let message = format!("{} is down: its agent is from before 0.3.0", node.description.hostname);
                problems.push(subject.has(ProblemKind::NodeDown, Severity::Critical, message));
            }
            other => {
                let subject = ProblemSubject::node(node)
                    .advise("check its power and link, and run `journalctl -u warren-agent` there");
                let message = format!("{} is {}", node.description.hostname, other.name());
                // Its ingress and its published ports are down with it.
                problems.push(match other {
                    Health::Down => subject.has(ProblemKind::NodeDown, Severity::Critical, message),
                    _ => subject.has(ProblemKind::NodeUnsteady, Severity::Warning, message),
                });
            }
        }
        problems.extend(conditions.iter().map(|condition| of_condition(node, condition)));
    }
    problems.sort_by(|a, b| a.message.cmp(&b.message));
    let not_yet = if unknown == 0 { String::new() } else { format!(", {unknown} not heard from yet") };
    let awaited = match state.awaited_nodes().count() {
        0 => String::new(),
        awaited => format!(", {awaited} joined and never started"),
    };
    // A port that only some clients reach may be meant so, and does not fail the check.
    let is_doubt = |problem: &Problem| ProblemKind::of(problem) == Some(ProblemKind::Condition("port_restricted"));
    let (doubts, failures): (Vec<_>, Vec<_>) = problems.into_iter().partition(is_doubt);
    let summary = format!("{ready} of {} are ready{not_yet}{awaited}", state.nodes().count());
    let mut section = Section::new("nodes", summary, unknown, failures);
    section.problems.extend(doubts);
    section
}

fn of_condition(node: &Node, condition: &Condition) -> Problem {
    let hostname = &node.description.hostname;
    let described = condition.to_string();
    let message = if condition.blocks {
        format!("{hostname} is not ready ({described})")
    } else {
        format!("{hostname} has {described}")
    };
    let kind = ProblemKind::of_condition(&condition.kind);
    let severity = if CUTTING_OFF.contains(&condition.kind.as_str()) { Severity::Critical } else { Severity::Warning };
    ProblemSubject::node(node).has(kind, severity, message)
}

/// Returns a problem for each node that does not reach others which are up.
pub(super) fn broken_overlay(state: &State, report_of: impl Fn(&NodeId) -> v1::OverlayReport) -> Vec<Problem> {
    let of_node = |node: &Node| {
        let report = report_of(&node.id);
        let first = report.broken.first()?;
        let peer = state.node(&first.node_id.as_str().into())?;
        let others = match report.broken.len() - 1 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let (cause, next_step) =
            explain_path(state, [node, peer], first.lost_size, [&report.advice, &report_of(&peer.id).advice]);
        let [from, to] = [node, peer].map(|end| &end.description.hostname);
        let message = format!("containers on {from} cannot reach those on {to}{others}: {cause}");
        Some(ProblemSubject::node(node).advise(next_step).has(ProblemKind::OverlayBroken, Severity::Critical, message))
    };
    state.nodes().filter_map(|node| of_node(node)).collect()
}

/// Returns the problem of a cluster that has VXLAN because that was the default.
pub(super) fn unchosen_overlay(state: &State) -> Option<Problem> {
    let can_choose = state.schema() >= SCHEMA_21 && state.overlay().is_none();
    let has_vxlan = state.nodes().any(|node| state.overlay_of(node) == Overlay::Vxlan);
    let next_step = "run `warren cluster update --overlay wireguard`, or `--overlay vxlan` if you trust the network";
    let message = "containers' traffic between nodes is not encrypted".to_owned();
    let subject = ProblemSubject::cluster().advise(next_step);
    (can_choose && has_vxlan).then(|| subject.has(ProblemKind::OverlayUnencrypted, Severity::Warning, message))
}

/// Returns why the path between two nodes is broken, and the next step.
fn explain_path(state: &State, ends: [&Node; 2], lost_size: u32, advice: [&str; 2]) -> (String, String) {
    let overlay = state.overlay_of(ends[0]);
    let [has_key, peer_has_key] = ends.map(|end| !end.description.wireguard_public_key.is_empty());
    if state.overlay() != Some(Overlay::Vxlan) && has_key != peer_has_key {
        let next_step = "set `overlay = \"wireguard\"` for the agent of the other, or upgrade it";
        return ("only one of them uses WireGuard".to_owned(), next_step.to_owned());
    }
    if overlay == Overlay::Vxlan && ends.iter().any(|end| end.description.public_address.is_some()) {
        let next_step = "run `warren cluster update --overlay wireguard`";
        return ("one of them is behind NAT, which VXLAN does not pass".to_owned(), next_step.to_owned());
    }
    let port = overlay.port();
    let [Some(from), Some(to)] = ends.map(|end| end.description.public_address.or(end.description.address)) else {
        return ("one of them has no address".to_owned(), "set --advertise-addr of its agent".to_owned());
    };
    if lost_size > 0 {
        let next_step = "lower the MTU of their links to that of the path, and restart their agents and containers";
        return (format!("packets of {lost_size} bytes are lost between {from} and {to}"), next_step.to_owned());
    }
    let next_step = match ends.into_iter().zip(advice).find(|(_, advice)| !advice.is_empty()) {
        Some((node, advice)) => format!("on {}, {advice}", node.description.hostname),
        None => format!("allow {port}/udp both ways in the firewalls between them"),
    };
    (format!("{port}/udp does not pass between {from} and {to}"), next_step)
}
