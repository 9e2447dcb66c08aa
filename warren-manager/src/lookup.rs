//! Finds objects by name, id, or a unique prefix of an id. Names and prefixes are within a stack: `STACK/` before them
//! selects another one than `default`.
//!
//! This is where reads are confined to the caller's stacks. The caller is known only in the task of its request: a
//! handler resolves the request first, and passes ids or a [`Scope`] to the tasks and streams that it starts.

use std::{borrow::Borrow, sync::Arc};

use warren_proto::v1;
use warren_spec::{InvalidStack, Stack};

use crate::{
    confinement,
    error::Error,
    ids::{self, NodeId},
    messages::validate::Invalid,
    state::{Container, ContainerState, Desired, Grant, Mode, Node, Record, Secret, Service, State, kind_name},
};

/// Parses the field `stack` of a request, and checks that the caller has access to that stack.
pub(crate) fn stack(name: &str) -> Result<Stack, Error> {
    let stack = parse_stack(name)?;
    check_stack(&stack)?;
    Ok(stack)
}

/// Checks that the caller has access to a stack.
fn check_stack(stack: &Stack) -> Result<(), Error> {
    Ok(confinement::current().map_or(Ok(()), |grant| confinement::check_stack(&grant, stack))?)
}

fn parse_stack(name: &str) -> Result<Stack, Error> {
    name.parse().map_err(|error: InvalidStack| Invalid::new("stack", error.to_string()).into())
}

/// The stacks that a request is about: one, or all that its caller may see.
#[derive(Clone, Debug)]
pub(crate) enum Scope {
    One(Stack),
    Granted(Grant),
    Everything,
}

impl Scope {
    /// Parses the fields `stack` and `all_stacks` of a request.
    pub(crate) fn new(name: &str, all_stacks: bool) -> Result<Self, Error> {
        if all_stacks { parse_stack(name).map(|_| Self::visible()) } else { stack(name).map(Self::One) }
    }

    /// Returns all stacks that the caller may see.
    pub(crate) fn visible() -> Self {
        confinement::current().filter(|grant| !grant.covers_all()).map_or(Self::Everything, Self::Granted)
    }

    pub(crate) fn is_everything(&self) -> bool {
        matches!(self, Self::Everything)
    }

    pub(crate) fn includes(&self, stack: &Stack) -> bool {
        match self {
            Self::One(own) => own == stack,
            Self::Granted(grant) => grant.covers(stack),
            Self::Everything => true,
        }
    }

    /// Like [`Self::includes`], for a stack as messages and labels name it.
    pub(crate) fn includes_named(&self, name: &str) -> bool {
        self.is_everything() || name.parse().is_ok_and(|stack| self.includes(&stack))
    }
}

impl warren_manager_monitor::Scope for Scope {
    fn includes(&self, stack: &Stack) -> bool {
        self.includes(stack)
    }

    fn is_everything(&self) -> bool {
        self.is_everything()
    }
}

/// Hides the outcome of a search, unless it is an object that the caller may see or concerns one of its stacks. The
/// error is the same whether or not another stack has such an object.
fn confined<T>(
    kind: &'static str,
    reference: &str,
    found: Result<Arc<T>, Error>,
    stack_of: fn(&T) -> &Stack,
) -> Result<Arc<T>, Error> {
    let (stack, name) = Stack::split(reference);
    if Scope::visible().includes(found.as_deref().map_or(&stack, stack_of)) {
        return found;
    }
    // A complete id needs no stack, and may be that of a deleted object of the caller.
    if name.len() != ids::LEN {
        check_stack(&stack)?;
    }
    Err(Error::NotFound { kind, name: reference.to_owned() })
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
pub(crate) fn find<R>(state: &State, reference: &str) -> Result<Arc<R>, Error>
where
    R: Record<Id: AsRef<str> + From<String>, Name: Borrow<str>>,
{
    let (table, (stack, name)) = (R::table(state), Stack::split(reference));
    let named = table.named(reference).or_else(|| table.named(stack.qualify(name).as_str()));
    let by_id = || {
        let following = table.starting_at(name.to_owned().into());
        let candidates = following.map(|record| (record.id().as_ref(), record.stack(), record));
        by_id(R::KIND, reference, candidates.take_while(|(id, ..)| id.starts_with(name)))
    };
    confined(R::KIND, reference, named.cloned().map_or_else(by_id, Ok), R::stack)
}

/// Finds a job. `find::<Service>` finds both services and jobs.
pub(crate) fn job(state: &State, reference: &str) -> Result<Arc<Service>, Error> {
    match find::<Service>(state, reference) {
        Ok(job) if job.spec.job.is_some() => Ok(job),
        Err(Error::Ambiguous { name, .. }) => Err(Error::Ambiguous { kind: "job or service", name }),
        Err(refused @ Error::Refused(_)) => Err(refused),
        _ => Err(Error::NotFound { kind: "job", name: reference.to_owned() }),
    }
}

pub(crate) fn secret(state: &State, kind: v1::SecretKind, reference: &str) -> Result<Arc<Secret>, Error> {
    let (stack, name) = Stack::split(reference);
    let named = state.secret_named(&stack, kind, name);
    let of_kind = state.secrets().filter(|secret| secret.kind == kind);
    let by_id = || by_id(kind_name(kind), reference, of_kind.map(|secret| (secret.id.as_str(), &secret.stack, secret)));
    confined(kind_name(kind), reference, named.cloned().map_or_else(by_id, Ok), Secret::stack)
}

/// Finds a container by its id, by a unique prefix of it, or by service and slot. Of several containers in a slot, this
/// returns the one that the slot's DNS name resolves to: the latest that serves, else the latest that runs, else the
/// latest. The name of a service with one replica stands for its slot.
pub(crate) fn container(state: &State, reference: &str) -> Result<Arc<Container>, Error> {
    confined("container", reference, any_container(state, reference), Container::stack)
}

fn any_container(state: &State, reference: &str) -> Result<Arc<Container>, Error> {
    let (stack, name) = Stack::split(reference);
    let by_slot =
        warren_spec::slot(name).and_then(|(service, slot)| Some((state.service_named(&stack, service)?, slot)));
    let single = state.service_named(&stack, name).filter(|service| state.mode_of(service) == Mode::Replicated(1));
    for (service, slot) in by_slot.into_iter().chain(single.map(|service| (service, 1))) {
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

/// Like [`node`], but a machine that has taken the place of a lost one has its hostname for itself.
pub(crate) fn current_node(state: &State, name: &str) -> Result<Arc<Node>, Error> {
    let is_current = |node: &&Arc<Node>| !state.is_down(&node.id) && !state.is_unreported(&node.id);
    let current: Vec<_> = state.nodes().filter(|node| node.description.hostname == name).filter(is_current).collect();
    match (node(state, name), current.as_slice()) {
        (Err(Error::Ambiguous { .. }), [only]) => Ok(Arc::clone(only)),
        (found, _) => found,
    }
}

pub(crate) fn node(state: &State, name: &str) -> Result<Arc<Node>, Error> {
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
