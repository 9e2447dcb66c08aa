//! Finds objects by name, id, or a unique prefix of an id.

use std::{borrow::Borrow, sync::Arc};

use super::Error;
use crate::ids::NodeId;
use crate::state::{Container, ContainerState, Desired, Node, Record, Secret, State, kind_name};
use warren_proto::v1;

/// Returns the object whose id is `name` or, if there is only one, begins with it.
fn unique<'a, R: Record<Id: AsRef<str>> + 'a>(
    kind: &'static str,
    name: &str,
    candidates: impl Iterator<Item = &'a Arc<R>>,
) -> Result<Arc<R>, Error> {
    by_prefix(kind, name, candidates.map(|record| (record.id().as_ref(), record)))
}

fn by_prefix<'a, T: 'a>(
    kind: &'static str,
    name: &str,
    candidates: impl Iterator<Item = (&'a str, &'a Arc<T>)>,
) -> Result<Arc<T>, Error> {
    let mut found = None;
    if !name.is_empty() {
        for (id, object) in candidates {
            if id == name {
                return Ok(Arc::clone(object));
            }
            if id.starts_with(name) && found.replace(object).is_some() {
                return Err(Error::Ambiguous { kind, name: name.to_owned() });
            }
        }
    }
    found.cloned().ok_or_else(|| Error::NotFound { kind, name: name.to_owned() })
}

/// Finds an object of any kind whose name is unique in its table: `find::<Volume>(&state, "data")`.
pub(super) fn find<R>(state: &State, name: &str) -> Result<Arc<R>, Error>
where
    R: Record<Id: AsRef<str> + From<String>, Name: Borrow<str>>,
{
    let table = R::table(state);
    if let Some(record) = table.named(name) {
        return Ok(Arc::clone(record));
    }
    let following = table.starting_at(name.to_owned().into());
    unique(R::KIND, name, following.take_while(|record| record.id().as_ref().starts_with(name)))
}

pub(super) fn secret(state: &State, kind: v1::SecretKind, name: &str) -> Result<Arc<Secret>, Error> {
    match state.secret_named(kind, name) {
        Some(secret) => Ok(Arc::clone(secret)),
        None => unique(kind_name(kind), name, state.secrets().filter(|secret| secret.kind == kind)),
    }
}

/// Finds a container by its id, by a unique prefix of it, or by service and slot. Of several containers in a slot, this
/// returns the one that the slot's DNS name resolves to: the latest that serves, else the latest that runs, else the
/// latest.
pub(super) fn container(state: &State, name: &str) -> Result<Arc<Container>, Error> {
    if let Some((service, slot)) = warren_spec::slot(name)
        && let Some(service) = state.service_named(service)
    {
        let of_slot = state.containers_of(&service.id).filter(|container| container.slot == slot);
        let rank = |container: &Container| {
            let (state, stays) = (container.status.state, container.desired == Desired::Running);
            (state == ContainerState::Running, container.status.serves() && stays, container.created_at)
        };
        if let Some(latest) = of_slot.max_by_key(|container| rank(container)) {
            return Ok(Arc::clone(latest));
        }
    }
    by_prefix("container", name, state.containers().map(|container| (container.id.as_str(), container)))
}

pub(super) fn node(state: &State, name: &str) -> Result<Arc<Node>, Error> {
    // Ids take precedence over hostnames, because a node chooses its hostname and could use another node's id.
    if let Some(node) = state.node(&NodeId::from(name)) {
        return Ok(Arc::clone(node));
    }
    let mut named = state.nodes().filter(|node| node.description.hostname == name);
    match (named.next(), named.next()) {
        (Some(node), None) => Ok(Arc::clone(node)),
        (Some(_), Some(_)) => Err(Error::Ambiguous { kind: "node", name: name.to_owned() }),
        _ => unique("node", name, state.nodes()),
    }
}
