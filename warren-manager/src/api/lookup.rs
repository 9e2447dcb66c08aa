//! Finds objects by name, id, or a unique prefix of an id. Names and prefixes are within a stack: `STACK/` before them
//! selects another one than `default`.

use std::{borrow::Borrow, sync::Arc};

use warren_proto::v1;
use warren_spec::{InvalidStack, Stack};

use super::Error;
use crate::{
    ids::NodeId,
    messages::validate::Invalid,
    state::{Container, ContainerState, Desired, Node, Record, Secret, Service, State, kind_name},
};

/// Parses the field `stack` of a request.
pub(super) fn stack(name: &str) -> Result<Stack, Error> {
    name.parse().map_err(|error: InvalidStack| Invalid::new("stack", error.to_string()).into())
}

/// The stacks that a request is about: one, or all.
#[derive(Clone, Debug)]
pub(super) struct Scope(Option<Stack>);

impl Scope {
    /// Parses the fields `stack` and `all_stacks` of a request.
    pub(super) fn new(name: &str, all_stacks: bool) -> Result<Self, Error> {
        Ok(Self(Some(stack(name)?).filter(|_| !all_stacks)))
    }

    pub(super) fn includes(&self, stack: &Stack) -> bool {
        self.0.as_ref().is_none_or(|own| own == stack)
    }
}

/// Returns the candidate whose id is `reference` or, if there is only one in its stack, begins with it. A candidate is
/// an id, its stack, and the object.
fn by_id<'a, T: 'a>(
    kind: &'static str,
    reference: &str,
    candidates: impl Iterator<Item = (&'a str, &'a Stack, &'a Arc<T>)>,
) -> Result<Arc<T>, Error> {
    let (stack, prefix) = Stack::split(reference);
    let mut found = None;
    if !prefix.is_empty() {
        for (id, of, object) in candidates {
            if id == prefix {
                return Ok(Arc::clone(object));
            }
            if *of == stack && id.starts_with(prefix) && found.replace(object).is_some() {
                return Err(Error::Ambiguous { kind, name: reference.to_owned() });
            }
        }
    }
    found.cloned().ok_or_else(|| Error::NotFound { kind, name: reference.to_owned() })
}

/// Finds an object of any kind whose name is unique in its table: `find::<Volume>(&state, "prod/data")`.
pub(super) fn find<R>(state: &State, reference: &str) -> Result<Arc<R>, Error>
where
    R: Record<Id: AsRef<str> + From<String>, Name: Borrow<str>>,
{
    let (table, (stack, name)) = (R::table(state), Stack::split(reference));
    if let Some(record) = table.named(reference).or_else(|| table.named(stack.qualify(name).as_str())) {
        return Ok(Arc::clone(record));
    }
    let following = table.starting_at(name.to_owned().into());
    let candidates = following.map(|record| (record.id().as_ref(), record.stack(), record));
    by_id(R::KIND, reference, candidates.take_while(|(id, ..)| id.starts_with(name)))
}

/// Finds a job. `find::<Service>` finds both services and jobs.
pub(super) fn job(state: &State, reference: &str) -> Result<Arc<Service>, Error> {
    match find::<Service>(state, reference) {
        Ok(job) if job.spec.job.is_some() => Ok(job),
        Err(Error::Ambiguous { name, .. }) => Err(Error::Ambiguous { kind: "job or service", name }),
        _ => Err(Error::NotFound { kind: "job", name: reference.to_owned() }),
    }
}

pub(super) fn secret(state: &State, kind: v1::SecretKind, reference: &str) -> Result<Arc<Secret>, Error> {
    let (stack, name) = Stack::split(reference);
    if let Some(secret) = state.secret_named(&stack, kind, name) {
        return Ok(Arc::clone(secret));
    }
    let of_kind = state.secrets().filter(|secret| secret.kind == kind);
    by_id(kind_name(kind), reference, of_kind.map(|secret| (secret.id.as_str(), &secret.stack, secret)))
}

/// Finds a container by its id, by a unique prefix of it, or by service and slot. Of several containers in a slot, this
/// returns the one that the slot's DNS name resolves to: the latest that serves, else the latest that runs, else the
/// latest.
pub(super) fn container(state: &State, reference: &str) -> Result<Arc<Container>, Error> {
    let (stack, name) = Stack::split(reference);
    if let Some((service, slot)) = warren_spec::slot(name)
        && let Some(service) = state.service_named(&stack, service)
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
    by_id("container", reference, state.containers().map(|it| (it.id.as_str(), it.stack(), it)))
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
        _ => by_id("node", name, state.nodes().map(|node| (node.id.as_str(), node.stack(), node))),
    }
}
