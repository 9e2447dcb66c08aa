//! Finds out what uses a port of the nodes, before a service publishes it or an ingress listens on it.

use std::sync::Arc;

use warren_proto::v1;
use warren_spec::Stack;

use crate::{
    admission::Admission,
    state::{Ingress, Node, State},
};

/// A port, and what Warren uses it for.
type OwnPort = (u32, v1::Protocol, &'static str);

const AGENT_METRICS: OwnPort =
    (warren_spec::defaults::AGENT_METRICS_PORT as u32, v1::Protocol::Tcp, "the agents' metrics");

/// On how many nodes a port must be free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FreeOn {
    AllNodes,
    OneNode,
}

/// Checks that neither Warren itself, nor an ingress, nor processes on the nodes use a port that is wanted in
/// `stack`. `own` is the name of the ingress that wants it, if `state` has that one already.
///
/// # Errors
///
/// What uses it.
pub(super) fn check(
    admission: &Admission,
    state: &State,
    port: u32,
    protocol: v1::Protocol,
    free: FreeOn,
    stack: &Stack,
    own: Option<&str>,
) -> Result<(), String> {
    let is_udp = protocol == v1::Protocol::Udp;
    let shown = format!("{port}/{}", if is_udp { "udp" } else { "tcp" });
    let [api, metrics] = admission.policy.own_ports.map(u32::from);
    let managers =
        [(api, v1::Protocol::Tcp, "the managers' API"), (metrics, v1::Protocol::Tcp, "the managers' metrics")];
    // A single node has no overlay link, and may run a WireGuard server of its own.
    let overlay = state.nodes().nth(1).map(|node| state.overlay_of(node).port());
    let overlay = overlay.map(|port| (u32::from(port), v1::Protocol::Udp, "the overlay between nodes"));
    let agents = [AGENT_METRICS].into_iter().chain(overlay);
    if let Some((.., what)) = managers.into_iter().chain(agents).find(|own| (own.0, own.1) == (port, protocol)) {
        return Err(format!("{shown} is used by Warren itself: {what}"));
    }
    let has_port = |ingress: &&Arc<Ingress>| !is_udp && ingress.spec.tcp.as_ref().is_some_and(|tcp| tcp.port == port);
    let is_other = |ingress: &&Arc<Ingress>| ingress.stack != *stack || Some(ingress.spec.name.as_str()) != own;
    if let Some(other) = state.ingresses().filter(has_port).find(is_other) {
        return Err(format!("{shown} is already used by ingress {}", holder(&other.stack, &other.spec.name, stack)));
    }
    // Whether `state` is a plan, in which an ingress gives up the port.
    let is_given_up = || admission.store.view().ingresses().any(|ingress| has_port(&ingress));
    let nodes = || state.nodes().filter(|node| admission.liveness.health(&node.id).is_reachable());
    let is_ingress = |node: &Node| !is_udp && admission.liveness.ingress_listens(&node.id, port);
    // A node's ingress ends with the last ingress, seconds before the node reports that.
    let is_released = |node: &Node| is_ingress(node) && (state.ingresses().next().is_none() || is_given_up());
    let listens = |node: &Arc<Node>| admission.liveness.listens(&node.id, port, protocol) && !is_released(node);
    match nodes().find(|node| listens(node)).filter(|_| free == FreeOn::AllNodes || nodes().all(listens)) {
        Some(node) if is_ingress(node) => {
            Err(format!("node {} listens on {shown} as long as there are ingresses", node.description.hostname))
        }
        Some(node) => Err(format!("a process of node {} listens on {shown}", node.description.hostname)),
        None => Ok(()),
    }
}

/// Names the object that has a port or host, and both stacks if it is wanted in another one.
pub(super) fn holder(stack: &Stack, name: &str, wanted_in: &Stack) -> String {
    if stack == wanted_in {
        format!("{name:?}")
    } else {
        format!("{name:?} of stack {stack}, so stack {wanted_in} cannot use it")
    }
}
