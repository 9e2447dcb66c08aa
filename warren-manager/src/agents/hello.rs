//! What an agent says about its node when a session begins. The state records it, so that later leaders know it before
//! they hear from the agent.

use std::num::NonZeroU32;

use tonic::Status;
use warren_proto::v1;
use warren_spec::Stack;

use crate::{
    ids::NodeId,
    messages::{convert::is_plausible_copy, validate::object_name},
    state::{Actor, Change, Node, OLDEST_RUNNING_SCHEMA, State, StoredVolumes},
    store::{self, Store},
};

/// Most volumes of one node that are looked at. It bounds what a node can add to the state.
const MAX_VOLUMES: usize = 10_000;
const MAX_COPIES: usize = 1000;
const MAX_ID: usize = 64;

/// Refuses an agent from before the latest release. Its containers keep running, as without a manager.
pub(super) async fn check_version(store: &Store, node: &Node, hello: &v1::Hello) -> Result<(), Status> {
    if hello.schema >= OLDEST_RUNNING_SCHEMA {
        return Ok(());
    }
    // Recorded, so that the problem of the node can say why it is down. The first three releases state no schema.
    let schema = NonZeroU32::new(hello.schema.max(1));
    if node.agent_schema != schema {
        let change = Change::SetAgentSchema { id: node.id.clone(), schema };
        store.transact_as(Actor::default(), vec![change]).await.map_err(crate::error::status)?;
    }
    Err(Status::failed_precondition("this agent is from before 0.3.0: upgrade it to the managers' version"))
}

/// Writes the facts of a `Hello` that differ from the state.
pub(super) async fn record(store: &Store, node: &NodeId, hello: &v1::Hello) -> Result<(), store::Error> {
    let changes = changes(&store.view(), node, hello);
    if !changes.is_empty() {
        store.transact_as(Actor::default(), changes).await?;
    }
    Ok(())
}

fn changes(state: &State, node: &NodeId, hello: &v1::Hello) -> Vec<Change> {
    let Some(known) = state.node(node) else { return Vec::new() };
    let mut changes = Vec::new();
    // The first two releases have stored their nodes without it, and the state assigns them no container of a stack.
    if !known.supports_stacks {
        changes.push(Change::SetStackSupport { id: node.clone(), supports_stacks: true });
    }
    let schema = NonZeroU32::new(hello.schema);
    if known.agent_schema != schema {
        changes.push(Change::SetAgentSchema { id: node.clone(), schema });
    }

    let volumes = volumes(hello);
    if hello.lists_volumes && hello.volumes.len() <= MAX_VOLUMES {
        changes.extend(state.absence_report(node, &volumes).map(Change::Inventory));
    }
    changes.extend(state.copies_report(node, copies(hello)).map(Change::Inventory));
    changes.extend(state.inventory_report(node, &volumes).map(Change::Inventory));
    changes
}

fn volumes(hello: &v1::Hello) -> StoredVolumes {
    // Once a volume is adopted, all nodes take its id for the name of a directory.
    let is_id = |id: &str| (1..=MAX_ID).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let checked = |name: &String| if is_name(name) { name.clone() } else { String::new() };
    let volumes = hello.volumes.iter().filter(|(id, _)| is_id(id)).take(MAX_VOLUMES);
    volumes.map(|(id, name)| (id.as_str().into(), checked(name))).collect()
}

fn copies(hello: &v1::Hello) -> Vec<v1::StoredCopy> {
    let copies = hello.copies.iter().filter(|copy| {
        [&copy.source, &copy.target].iter().all(|path| is_plausible_copy(&copy.id, path)) && is_name(&copy.service)
    });
    copies.take(MAX_COPIES).cloned().collect()
}

fn is_name(qualified: &str) -> bool {
    object_name(Stack::split(qualified).1).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{SCHEMA, fixtures::*};

    #[test]
    fn a_node_of_the_first_releases_gets_containers_of_stacks_once_its_agent_is_upgraded() {
        let mut state = founded();
        let stored = Node { supports_stacks: false, ..node("n", 1, 1) };
        apply(&mut state, [Change::PutNode(Box::new(stored)), Change::RaiseSchema(SCHEMA)]);
        let (id, hello) = (NodeId::from("n"), v1::Hello { schema: SCHEMA, ..Default::default() });

        let recorded = changes(&state, &id, &hello);
        apply(&mut state, recorded);
        assert!(state.node(&id).unwrap().can_run(&"shop".parse().unwrap(), &v1::ContainerSpec::default()));
        assert_eq!(changes(&state, &id, &hello), []);
    }
}
