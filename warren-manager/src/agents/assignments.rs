//! A node's assignments: first the complete set, then the differences.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use warren_proto::v1::{self, AssignmentKind};
use warren_spec::ImageName;

use crate::{
    clock::Timestamp,
    control::reconciler::{self, Moment},
    ids::{ContainerId, NodeId},
    messages::convert,
    state::{Container, Desired, Secret, State, needed_secrets, secret_mounts, secret_mounts_mut},
};

/// What an agent has been sent in its session.
#[derive(Debug, Default)]
pub(super) struct Assigned {
    sent: Option<BTreeMap<ContainerId, Arc<Container>>>,
    /// Secrets that the agent has, each with the sequence number of its value.
    secrets: BTreeMap<String, u32>,
    /// The revision of the state up to which deleted volumes have been sent.
    deleted_up_to: u64,
    /// The containers whose logs the agent keeps.
    kept_logs: v1::KeptLogs,
    kept_roots: v1::KeptRoots,
    kept_images: v1::KeptImages,
    sequence: u64,
    /// Ended containers that the agent had when the session began.
    ended: BTreeSet<ContainerId>,
    /// When the next of the assigned containers that have ended is replaced.
    replaces_at: Option<Timestamp>,
}

/// Whether another container on the node uses a port that this one published in host mode.
fn has_lost_port(state: &State, ended: &Container) -> bool {
    let number = |port: &v1::Port| (port.host_port, port.protocol() == v1::Protocol::Udp);
    let lost: Vec<_> = ended.revision.node_ports().map(number).collect();
    let others = ended.node.iter().filter(|_| !lost.is_empty()).flat_map(|node| state.containers_on(node));
    let mut live = others.filter(|other| !other.status.state.is_terminal());
    live.any(|other| other.revision.node_ports().any(|port| lost.contains(&number(port))))
}

impl Assigned {
    /// Begins a session with an agent that has these ended containers.
    pub(super) fn new(ended: Vec<String>) -> Self {
        Self { ended: ended.into_iter().map(ContainerId::from).collect(), ..Self::default() }
    }

    /// Returns when [`Self::next`] must be called, even if the state does not change before.
    pub(super) fn next_at(&self) -> Option<Timestamp> {
        self.replaces_at
    }

    /// Returns until when an ended container stays assigned: until it is replaced. If no manager can be reached by
    /// then, the agent restarts the container. `None` if no delayed replacement is pending, if another container has
    /// its port, or if the agent does not know the container and would therefore start it as a new one.
    fn replaced_at(&self, state: &State, container: &Container, moment: Moment) -> Option<Timestamp> {
        let has_it = match &self.sent {
            Some(sent) => sent.contains_key(&container.id),
            None => self.ended.contains(&container.id),
        };
        // A client may have woken its service before the delay was over.
        let is_replaced = || state.later_in_slot(container).any(|later| later.is_live());
        let may_restart = has_it && !is_replaced();
        let service = state.service(&container.service).filter(|_| may_restart && !has_lost_port(state, container))?;
        reconciler::next_try(service, container, moment)
    }

    /// Returns the message that brings the agent from what it has to the desired state; `None` if nothing has changed.
    ///
    /// A container is assigned at least until it reaches a terminal state, even if it is to be removed; it may stay
    /// assigned while its replacement is delayed. An agent reports a status for every assigned container, also for an
    /// unknown one, so no container waits forever for a report.
    pub(super) fn next(
        &mut self,
        state: &State,
        node: &NodeId,
        moment: Moment,
        open: impl Fn(&Secret) -> Option<v1::SecretValue>,
    ) -> Option<v1::Assignments> {
        let mut replaces_at = None;
        let mut wanted = BTreeMap::new();
        for container in state.containers_on(node) {
            if container.status.state.is_terminal() {
                let Some(at) = self.replaced_at(state, container, moment) else { continue };
                replaces_at = Some(replaces_at.map_or(at, |known: Timestamp| known.min(at)));
            }
            wanted.insert(container.id.clone(), Arc::clone(container));
        }
        self.replaces_at = replaces_at;
        let empty = BTreeMap::new();
        let known = self.sent.as_ref().unwrap_or(&empty);
        let has_changed = |container: &Arc<Container>| {
            let is_to_go = |container: &Container| container.desired == Desired::Removed;
            known.get(&container.id).is_none_or(|known| is_to_go(known) != is_to_go(container))
        };
        let changed: Vec<_> =
            wanted.values().filter(|container| has_changed(container)).map(|c| assignment(c, state)).collect();
        let removed: Vec<_> = known.keys().filter(|id| !wanted.contains_key(*id)).map(ToString::to_string).collect();
        let kind = if self.sent.is_none() { AssignmentKind::Complete } else { AssignmentKind::Incremental };
        let needed = needed(state, node, wanted.values());
        let updated = needed.iter().filter(|(id, (_, secret))| self.secrets.get(*id) != Some(&secret.sequence));
        let secrets: Vec<_> = updated
            .filter_map(|(id, (name, secret))| {
                Some(v1::SecretValue { id: id.clone(), name: name.clone(), ..open(secret)? })
            })
            .collect();
        let removed_secrets: Vec<_> = self.secrets.keys().filter(|id| !needed.contains_key(*id)).cloned().collect();
        let deleted_volumes: Vec<_> =
            state.volumes_deleted_since(self.deleted_up_to).map(ToString::to_string).collect();
        self.deleted_up_to = state.revision();
        let kept = v1::KeptLogs { container_ids: state.attempts_on(node).map(ToString::to_string).collect() };
        let kept_logs = if_changed(&mut self.kept_logs, kept);
        let kept_roots = if_changed(&mut self.kept_roots, v1::KeptRoots { ids: convert::text(state.roots_on(node)) });
        let kept_images = if_changed(&mut self.kept_images, kept_images(state, node));
        let nothing = deleted_volumes.is_empty()
            && kept_logs.is_none()
            && kept_roots.is_none()
            && kept_images.is_none()
            && changed.is_empty()
            && removed.is_empty()
            && secrets.is_empty()
            && removed_secrets.is_empty();
        if kind == AssignmentKind::Incremental && nothing {
            return None;
        }
        self.secrets = needed.into_iter().map(|(id, (_, secret))| (id, secret.sequence)).collect();
        let applies_to = self.sequence;
        self.sequence += 1;
        self.sent = Some(wanted);
        Some(v1::Assignments {
            kind: kind.into(),
            applies_to,
            results_in: self.sequence,
            changed,
            removed,
            secrets,
            removed_secrets,
            deleted_volumes,
            kept_logs,
            kept_roots,
            kept_images,
        })
    }
}

/// Stores a list, and returns it unless it is the one that was stored.
fn if_changed<T: Clone + PartialEq>(sent: &mut T, list: T) -> Option<T> {
    (mem::replace(sent, list) != *sent).then(|| sent.clone())
}

/// Returns the images of the services whose containers on a node have ended: those that sleep, are stopped or have
/// failed, and jobs.
fn kept_images(state: &State, node: &NodeId) -> v1::KeptImages {
    let may_start_again = |container: &&Arc<Container>| {
        let service = state.service(&container.service);
        // A tag may have moved on.
        let is_same = |wanted: &v1::ContainerSpec| {
            (&wanted.image, &wanted.image_digest)
                == (&container.revision.spec.image, &container.revision.spec.image_digest)
        };
        container.status.state.is_terminal() && service.is_some_and(|service| is_same(&service.spec.container))
    };
    let mut names = BTreeSet::new();
    for container in state.containers_on(node).filter(may_start_again) {
        let spec = &container.revision.spec;
        let Ok(name) = spec.image.parse::<ImageName>() else { continue };
        names.extend((!spec.image_digest.is_empty()).then(|| name.at(&spec.image_digest).to_string()));
        names.insert(name.to_string());
    }
    v1::KeptImages { names: names.into_iter().collect() }
}

/// Returns the value for a mount that is sent as a secret of its own, `NAME@VERSION`: agents have one value for each name.
fn versioned_value<'a>(
    state: &'a State,
    container: &Container,
    kind: v1::SecretKind,
    mount: &v1::SecretMount,
) -> Option<&'a Arc<Secret>> {
    let current = state.secret_named(container.stack(), kind, &mount.source)?;
    // Agents keep a container's first assignment, so its name must stay if a rollback makes the value current again.
    let is_restored = container.created_at < current.updated_at;
    state.value_in(&container.revision, kind, mount).filter(|value| value.sequence != current.sequence || is_restored)
}

fn versioned(name: &str, value: &Secret) -> String {
    format!("{name}@{}", value.sequence)
}

/// Returns the assignment of a container, whose mounts lead to the values of its revision.
fn assignment(container: &Container, state: &State) -> v1::Assignment {
    let mut assignment = convert::assignment(container, state);
    for (kind, mount) in assignment.spec.iter_mut().flat_map(secret_mounts_mut) {
        if let Some(value) = versioned_value(state, container, kind, mount) {
            let name = mem::replace(&mut mount.source, versioned(&value.name, value));
            if mount.target.is_empty() && mount.env.is_empty() {
                mount.target = name;
            }
        }
        mount.version = 0;
    }
    assignment
}

/// Returns the secrets and configs that a node needs: for its containers, except those that are to be removed, and for
/// ingresses if it serves them. Each has the id and the name by which the agent knows it.
fn needed<'a>(
    state: &State,
    node: &NodeId,
    containers: impl Iterator<Item = &'a Arc<Container>> + Clone,
) -> BTreeMap<String, (String, Arc<Secret>)> {
    let running = containers.filter(|container| container.desired != Desired::Removed);
    let earlier = running.clone().flat_map(|container| {
        secret_mounts(&container.revision.spec)
            .filter_map(|(kind, mount)| versioned_value(state, container, kind, mount))
    });
    let mounted = running.flat_map(|container| {
        let names = needed_secrets(&container.revision.spec);
        names.filter_map(|(kind, name)| state.secret_named(container.stack(), kind, name))
    });
    let serves = state.node(node).is_some_and(|node| warren_spec::serves_ingresses(&node.description.labels));
    let served = state.ingresses().filter(|_| serves).flat_map(|ingress| {
        ingress.secrets().filter_map(|name| state.secret_named(&ingress.stack, v1::SecretKind::Secret, name))
    });
    let current = mounted.chain(served).map(|it| (it.id.to_string(), (it.qualified_name(), Arc::clone(it))));
    let earlier =
        earlier.map(|it| (versioned(it.id.as_str(), it), (versioned(&it.qualified_name(), it), Arc::clone(it))));
    current.chain(earlier).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{
        Actor, Change, ContainerState, Expected, Origin, StackChange, Transaction,
        fixtures::{apply, container, founded, node, observe, put, service, stacks},
    };

    #[test]
    fn a_node_gets_only_the_secrets_of_its_containers_and_of_ingresses() {
        let mut state = stacks::cluster();
        stacks::run(&mut state, "prod", "a");
        let mut assigned = Assigned::default();
        let open = |secret: &Secret| Some(v1::SecretValue { id: secret.id.to_string(), ..Default::default() });
        let sent = assigned.next(&state, &"a".into(), Timestamp(11).into(), open).expect("is new");
        let ids: Vec<_> = sent.secrets.iter().map(|secret| &secret.id).collect();
        assert_eq!(ids, ["default-tls", "prod-key", "prod-tls"]);
        let container = &sent.changed[0];
        assert_eq!([&container.service_name, &container.volumes[0].id], ["prod/db", "prod-data"]);
    }

    #[test]
    fn an_earlier_value_has_a_name_of_its_own_even_after_it_is_restored() {
        let mut state = stacks::cluster();
        stacks::run(&mut state, "prod", "a");
        let key = Secret::clone(state.secret(&"prod-key".into()).expect("it exists"));
        let restore = StackChange::RestoreValue { kind: key.kind, name: key.name.clone(), sequence: 1 };
        let restore = Change::Stack(key.stack.clone(), restore);
        let update = Change::PutSecret { secret: Box::new(Secret { sequence: 2, ..key }), expected: Expected::Any };
        for change in [update, restore] {
            let origin = Some(Origin { actor: Actor::default(), at: Timestamp(10) });
            let transaction = Transaction { origin, changes: vec![change], ..Transaction::default() };
            state.apply(state.revision() + 1, &transaction).expect("applied");
            let open = |secret: &Secret| Some(v1::SecretValue { sequence: secret.sequence, ..Default::default() });
            let sent = Assigned::default().next(&state, &"a".into(), Timestamp(11).into(), open).expect("is new");
            let mount = &sent.changed[0].spec.as_ref().expect("a spec").secrets[0];
            assert_eq!([&mount.source, &mount.target], ["key@1", "key"]);
            assert!(sent.secrets.iter().any(|it| it.name == "prod/key@1" && it.sequence == 1));
        }
    }

    #[test]
    fn an_ended_container_is_not_restarted_if_another_one_has_its_port() {
        let with_port = |id: &str, port: u32| {
            let mut service = service(id, id, 1);
            let mode = v1::PublishMode::Host.into();
            service.spec.ports.push(v1::Port {
                container_port: 80,
                host_port: port,
                publish_mode: mode,
                ..Default::default()
            });
            service
        };
        for (port, expected) in [(80, false), (81, true)] {
            let (ended, other) = (with_port("ended", 80), with_port("other", port));
            let mut state = founded();
            apply(&mut state, [Change::PutNode(Box::new(node("n", 1, 1))), put(ended.clone()), put(other.clone())]);
            for (id, service, phase) in [("a", &ended, ContainerState::Failed), ("b", &other, ContainerState::Running)]
            {
                apply(
                    &mut state,
                    [
                        Change::CreateContainer(Box::new(container(id, service, 1, 1))),
                        Change::Assign { id: id.into(), node: "n".into(), at: Timestamp(2) },
                        observe(id, "n", phase, 10),
                    ],
                );
            }
            let mut assigned = Assigned::new(vec!["a".to_owned()]);
            let sent = assigned.next(&state, &"n".into(), Timestamp(11).into(), |_| None).expect("is new");
            let has = |id: &str| sent.changed.iter().any(|assignment| assignment.container_id == id);
            assert_eq!((has("a"), has("b")), (expected, true), "port {port}");
        }
    }
}
