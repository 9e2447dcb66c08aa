//! gRPC service `Containers`: lists and watches containers.

use std::{collections::BTreeSet, pin::Pin, sync::Arc};

use tokio::sync::mpsc;
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Request, Response, Status};
use warren_proto::v1::{self, containers_server, watch_containers_response};
use warren_spec::Stack;

use super::{Context, Error, pages};
use crate::{
    clock::Timestamp,
    control::{drain, reconciler, scheduler},
    ids::{NodeId, ServiceId},
    lookup::{self, Scope},
    messages::convert,
    state::{Container, ContainerChange, Service, State},
};

#[derive(Clone, Debug)]
pub(super) struct Containers(pub(super) Context);

/// Capacity of a watcher's queue. A watcher that falls too far behind is disconnected and must list again.
const QUEUE: usize = 1000;

/// The services whose containers a request selects.
enum Owners {
    Service(ServiceId),
    Stacks(Scope),
}

impl Owners {
    fn new(state: &State, service: &str, stack: &str, all_stacks: bool) -> Result<Self, Error> {
        // A reference has its own stack.
        let scope = Scope::new(stack, all_stacks || !service.is_empty())?;
        Ok(match service {
            "" => Self::Stacks(scope),
            service => Self::Service(lookup::find::<Service>(state, service)?.id.clone()),
        })
    }

    fn include(&self, service: &ServiceId, stack: &Stack) -> bool {
        match self {
            Self::Service(own) => own == service,
            Self::Stacks(scope) => scope.includes(stack),
        }
    }
}

/// The position of a container in lists: by stack, service, slot, time of creation and id.
type SortKey<'a> = (&'a str, &'a str, u32, u64, &'a str);

fn sort_key(container: &Container) -> SortKey<'_> {
    (container.stack().as_str(), &container.service_name, container.slot, container.created_at.0, container.id.as_str())
}

/// Encodes a position for a page token.
fn page_key((stack, service, slot, created_at, id): SortKey<'_>) -> String {
    // Numbers sort as text when they have the same length.
    format!("{stack}\0{service}\0{slot:010}\0{created_at:020}\0{id}")
}

fn parse_page_key(key: &str) -> Option<SortKey<'_>> {
    let mut parts = key.split('\0');
    Some((parts.next()?, parts.next()?, parts.next()?.parse().ok()?, parts.next()?.parse().ok()?, parts.next()?))
}

/// Keeps the first `count` containers of a list, in any order, without sorting the others.
fn keep_first(containers: &mut Vec<&Arc<Container>>, count: usize) {
    if containers.len() > count {
        containers.select_nth_unstable_by(count, |a, b| sort_key(a).cmp(&sort_key(b)));
        containers.truncate(count);
    }
}

/// Keeps at most `max` of the containers in slots that have never had a node. Returns how many were removed.
fn limit_pending(containers: &mut Vec<&Arc<Container>>, max: usize) -> usize {
    let all = containers.len();
    let placed = containers.iter().copied().filter(|it| it.node.is_some());
    let used: BTreeSet<_> = placed.map(|it| (it.slot, &it.service)).collect();
    let mut pending: Vec<_> = containers.extract_if(.., |it| !used.contains(&(it.slot, &it.service))).collect();
    keep_first(&mut pending, max);
    containers.extend(pending);
    all - containers.len()
}

impl Containers {
    async fn list(&self, request: v1::ListContainersRequest) -> Result<v1::ListContainersResponse, Error> {
        let state = self.0.store.read().await?;
        let owners = Owners::new(&state, &request.service, &request.stack, request.all_stacks)?;
        let node = (!request.node.is_empty()).then(|| lookup::node(&state, &request.node)).transpose()?;
        let mut containers: Vec<_> = match (&owners, &node) {
            (_, Some(node)) => state.containers_on(&node.id).collect(),
            (Owners::Service(service), None) => state.containers_of(service).collect(),
            (Owners::Stacks(_), None) => state.containers().collect(),
        };
        containers.retain(|it| owners.include(&it.service, it.stack()));
        let omitted = request.max_pending.map_or(0, |max| limit_pending(&mut containers, max as usize));
        if let Some(key) = pages::last_key(&request.page_token)? {
            let last = parse_page_key(key).ok_or(Error::PageToken)?;
            containers.retain(|container| sort_key(container) > last);
        }
        // One more than fits into a page shows whether there is another page.
        keep_first(&mut containers, pages::MAX_SIZE + 1);
        containers.sort_unstable_by(|a, b| sort_key(a).cmp(&sort_key(b)));
        let (containers, next_page_token) = pages::page(
            containers,
            |container| page_key(sort_key(container)),
            (request.page_size, ""),
            |container| Ok(shown(&self.0, &state, container)),
        )?;
        let omitted = u32::try_from(omitted).unwrap_or(u32::MAX);
        Ok(v1::ListContainersResponse { containers, next_page_token, revision: state.revision(), omitted })
    }

    async fn unmovable(&self, node: &str) -> Result<Vec<v1::UnmovableContainer>, Error> {
        let Context { store, liveness, .. } = &self.0;
        let state = store.read().await?;
        let node = lookup::node(&state, node)?;
        let mut found = drain::unmovable(&state, &node.id, store.now(), |state| {
            let listens = |node: &NodeId, port, protocol| liveness.listens(node, port, protocol);
            scheduler::plan_beside(state, |node| liveness.standing(node), listens)
        });
        found.sort_by(|(a, _), (b, _)| sort_key(a).cmp(&sort_key(b)));
        let found = found.into_iter().map(|(container, reason)| v1::UnmovableContainer {
            id: container.id.to_string(),
            service_name: container.service_name.clone(),
            slot: container.slot,
            reason,
            stack: container.stack().to_proto(),
        });
        Ok(found.collect())
    }
}

/// Converts a container for a response, including the time of its next restart and whether its node is silent.
pub(super) fn shown(context: &Context, state: &State, container: &Container) -> v1::Container {
    let now = context.store.now();
    let next_try = state.service(&container.service).and_then(|service| reconciler::next_try(service, container, now));
    let node = container.node.as_ref().filter(|_| !container.status.state.is_terminal());
    v1::Container {
        next_try_at: next_try.map(Timestamp::to_proto),
        silent_node: node.and_then(|node| convert::silent_node(node, state, context.liveness.health(node))),
        ..convert::container(container)
    }
}

fn changed(revision: u64, container: v1::Container) -> v1::WatchContainersResponse {
    v1::WatchContainersResponse { revision, change: Some(watch_containers_response::Change::Changed(container)) }
}

/// Returns the changes after `revision`.
fn updates(
    context: &Context,
    state: &State,
    revision: u64,
    owners: &Owners,
) -> Result<Vec<v1::WatchContainersResponse>, Error> {
    let changes = state.changes_since(revision).ok_or(Error::TooOld(revision))?;
    let updates = changes.filter_map(|(at, change)| match change {
        ContainerChange::Changed(container) if owners.include(&container.service, container.stack()) => {
            Some(changed(*at, shown(context, state, container)))
        }
        ContainerChange::Deleted(id, service, stack) if owners.include(service, stack) => {
            let change = watch_containers_response::Change::Deleted(id.to_string());
            Some(v1::WatchContainersResponse { revision: *at, change: Some(change) })
        }
        _ => None,
    });
    Ok(updates.collect())
}

#[warren_handlers::handlers]
impl containers_server::Containers for Containers {
    async fn list_containers(
        &self,
        request: Request<v1::ListContainersRequest>,
    ) -> Result<Response<v1::ListContainersResponse>, Status> {
        Ok(Response::new(self.list(request.into_inner()).await?))
    }

    async fn get_container(
        &self,
        request: Request<v1::GetContainerRequest>,
    ) -> Result<Response<v1::GetContainerResponse>, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        let container = lookup::container(&state, &request.into_inner().container)?;
        let container = shown(&self.0, &state, &container);
        Ok(Response::new(v1::GetContainerResponse { container: Some(container) }))
    }

    async fn list_unmovable_containers(
        &self,
        request: Request<v1::ListUnmovableContainersRequest>,
    ) -> Result<Response<v1::ListUnmovableContainersResponse>, Status> {
        let containers = self.unmovable(&request.into_inner().node).await?;
        Ok(Response::new(v1::ListUnmovableContainersResponse { containers }))
    }

    type WatchContainersStream = Pin<Box<dyn Stream<Item = Result<v1::WatchContainersResponse, Status>> + Send>>;

    async fn watch_containers(
        &self,
        request: Request<v1::WatchContainersRequest>,
    ) -> Result<Response<Self::WatchContainersStream>, Status> {
        let request = request.into_inner();
        let state = self.0.store.read().await.map_err(super::status)?;
        let owners = Owners::new(&state, &request.service, &request.stack, request.all_stacks)?;
        let (sender, receiver) = mpsc::channel(QUEUE);
        let mut revision = request.since_revision;
        let first = if revision == 0 {
            revision = state.revision();
            let all = state.containers().filter(|it| owners.include(&it.service, it.stack()));
            all.map(|container| changed(revision, shown(&self.0, &state, container))).collect()
        } else {
            updates(&self.0, &state, revision, &owners)?
        };
        let (context, mut views) = (self.0.clone(), self.0.store.watch());
        tokio::spawn(async move {
            let mut pending = first;
            loop {
                for response in pending {
                    revision = revision.max(response.revision);
                    if sender.send(Ok(response)).await.is_err() {
                        return;
                    }
                }
                tokio::select! {
                    changed = views.changed() => if changed.is_err() { return },
                    () = sender.closed() => return,
                }
                let state = views.borrow_and_update().clone();
                pending = match updates(&context, &state, revision, &owners) {
                    Ok(pending) => pending,
                    Err(error) => {
                        // This fails if the watcher has disconnected as well.
                        let _ = sender.send(Err(error.into())).await;
                        return;
                    }
                };
                revision = revision.max(state.revision());
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}
