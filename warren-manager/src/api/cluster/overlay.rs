//! Switches the cluster to another overlay, after its port has been seen to pass between the nodes (ADR 86).

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use warren_proto::v1;
use warren_spec::Overlay;

use crate::{
    api::{Context, Error},
    messages::validate,
    state::{Change, Node, SCHEMA_21, State},
};

/// Time for a node's answer. Its trial takes up to 5 s.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(15);
/// Number of faults that a refusal names.
const NAMED: usize = 3;

pub(super) async fn switch(context: &Context, overlay: Overlay) -> Result<(), Error> {
    let state = context.store.read().await?;
    if state.overlay() == Some(overlay) {
        return Ok(());
    }
    if state.schema() < SCHEMA_21 {
        return Err(Error::Precondition(
            "the overlay can be set once all managers run this version, without an older --max-schema".to_owned(),
        ));
    }

    let mut changes = vec![Change::SetOverlay(overlay)];
    if state.nodes().any(|node| state.overlay_of(node) != overlay) {
        let trials = try_on_all_nodes(context, &state, overlay).await?;
        // A node that has registered while the cluster had no overlay has no key in the state.
        let latest = context.store.view();
        for (node, trial) in trials {
            let Some(node) = latest.node(&node.id) else { continue };
            if node.description.wireguard_public_key.is_empty() {
                let mut node = Node::clone(node);
                node.description.wireguard_public_key = trial.wireguard_public_key;
                validate::description(&node.description, None)?;
                changes.push(Change::PutNode(Box::new(node)));
            }
        }
    }
    context.store.commit(changes).await?;
    Ok(())
}

/// Returns each node's trial, if all have heard their peers.
async fn try_on_all_nodes<'a>(
    context: &Context,
    state: &'a State,
    overlay: Overlay,
) -> Result<Vec<(&'a Node, v1::OverlayTrial)>, Error> {
    for node in state.nodes() {
        let name = &node.description.hostname;
        if context.findings.relay.reach(&node.id, &context.liveness).await.is_err() {
            return Err(refusal(&[format!("{name} is not connected: start it, or remove it with `warren node rm`")]));
        }
        if node.agent_schema.is_none_or(|schema| schema.get() < SCHEMA_21) {
            return Err(refusal(&[format!("the agent of {name} is too old: upgrade it")]));
        }
    }

    let token = format!("{:032x}", context.environment.random());
    let request = v1::OverlayTrialRequest { overlay: v1::Overlay::from(overlay).into(), token };
    let answers = join_all(state.nodes().map(|node| ask(context, node, request.clone()))).await;

    let mut trials = Vec::new();
    // A node that has not tried is not heard either, so its own fault comes first.
    let (mut of_nodes, mut of_paths) = (Vec::new(), Vec::new());
    for (node, answer) in state.nodes().zip(answers) {
        let name = &node.description.hostname;
        match answer {
            None => of_nodes.push(format!("{name} does not answer")),
            Some(trial) if !trial.error.is_empty() => of_nodes.push(format!("{name} {}", trial.error)),
            Some(trial) => {
                for peer in trial.unheard.iter().filter_map(|id| state.node(&id.as_str().into())) {
                    let (port, from) = (overlay.port(), &peer.description.hostname);
                    of_paths.push(format!("{port}/udp does not pass from {from} to {name}"));
                }
                trials.push((&**node, trial));
            }
        }
    }
    if !of_nodes.is_empty() {
        return Err(refusal(&of_nodes));
    }
    if !of_paths.is_empty() {
        return Err(refusal(&of_paths));
    }
    Ok(trials)
}

async fn ask(context: &Context, node: &Node, trial: v1::OverlayTrialRequest) -> Option<v1::OverlayTrial> {
    let id = format!("{:032x}", context.environment.random());
    let request = v1::AgentStatsRequest { id, overlay_trial: Some(trial), ..Default::default() };
    let answer = timeout(TRIAL_TIMEOUT, context.findings.relay.ask(&node.id, request)).await.ok()?;
    answer?.overlay_trial
}

fn refusal(faults: &[String]) -> Error {
    let mut named = faults[..faults.len().min(NAMED)].join("; ");
    if faults.len() > NAMED {
        named += &format!("; and {} more", faults.len() - NAMED);
    }
    Error::Precondition(format!("the overlay was not changed: {named}"))
}
