//! Moves of containers that spread a service evenly: on request, and when it is scaled down.

use warren_proto::v1;

use super::{Context, Error, lookup};
use crate::{
    control::scheduler::rebalance::{self, RebalancePlan},
    ids::NodeId,
    messages::{convert, validate},
    state::{Change, Mode, Record as _, SCHEMA_17, Service, State, Transaction},
};

/// Handles `RebalanceService`.
pub(super) async fn run(
    context: &Context,
    request: v1::RebalanceServiceRequest,
) -> Result<v1::RebalanceServiceResponse, Error> {
    let Context { store, liveness, .. } = context;
    let v1::RebalanceServiceRequest { service, request_id } = request;
    validate::request_id(&request_id)?;
    let state = store.read().await?;
    let service = lookup::find::<Service>(&state, &service)?;
    if state.schema() < SCHEMA_17 {
        return Err(validate::Invalid::unsupported("rebalance").into());
    }
    let RebalancePlan { moved, unsuitable_nodes } = if state.is_applied(&request_id) {
        // The request was repeated because the response was lost.
        let live = state.containers_of(&service.id).filter(|container| container.is_live());
        let moving = live.filter(|container| container.revision.number != service.generation);
        RebalancePlan { moved: moving.map(|container| container.id.clone()).collect(), ..RebalancePlan::default() }
    } else {
        let listens = |node: &NodeId, port, protocol| liveness.listens(node, port, protocol);
        rebalance::plan(&state, &service, |node| liveness.standing(node), listens)
            .map_err(|why| Error::Precondition(format!("{} cannot be rebalanced: {why}", service.label())))?
    };
    let mut slots: Vec<_> = moved.iter().filter_map(|id| Some(state.container(id)?.slot)).collect();
    slots.sort_unstable();
    if !moved.is_empty() {
        let changes = vec![Change::RebalanceService { id: service.id.clone(), moved }];
        store.transact(&Transaction { request_id, changes, ..Transaction::default() }).await?;
    }
    let state = store.view();
    let service = lookup::find::<Service>(&state, service.id.as_str())?;
    let service = Some(convert::service(&service, &state, |node| liveness.health(node)));
    Ok(v1::RebalanceServiceResponse { service, slots, unsuitable_nodes })
}

/// Returns a change, and the moves that keep its service spread if it scales one down.
pub(super) fn with_moves(context: &Context, change: Change) -> Vec<Change> {
    let before = context.store.view();
    let mut after = before.clone();
    let moves = after.preview(&change).ok().and_then(|()| moves_after(context, &change, &before, &after));
    [change].into_iter().chain(moves).collect()
}

/// Returns the moves that keep a service spread if `change`, which was made between the two states, scales it down.
pub(super) fn moves_after(context: &Context, change: &Change, before: &State, after: &State) -> Option<Change> {
    let Change::PutService { service, .. } = change else { return None };
    let modes = (before.service(&service.id)?.spec.mode, service.spec.mode);
    // A single container is spread evenly anywhere.
    let shrinks = matches!(modes, (Mode::Replicated(old), Mode::Replicated(new)) if (2..old).contains(&new));
    if !shrinks || before.schema() < SCHEMA_17 {
        return None;
    }
    let moved = rebalance::after_scale_down(after, after.service(&service.id)?, |node| context.liveness.standing(node));
    (!moved.is_empty()).then(|| Change::RebalanceService { id: service.id.clone(), moved })
}
