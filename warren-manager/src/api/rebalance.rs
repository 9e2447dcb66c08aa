//! Moves of containers that spread a service evenly, on request.

use warren_proto::v1;

use super::{Context, Error};
use crate::{
    control::scheduler::rebalance::{self, RebalancePlan},
    ids::NodeId,
    lookup,
    messages::{convert, validate},
    state::{Change, Record as _, Service, Transaction},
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
