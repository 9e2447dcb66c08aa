//! What an agent says about its node when a session begins. The state records it, so that later leaders know it before
//! they hear from the agent.

use std::{mem, num::NonZeroU32};

use warren_proto::v1;
use warren_spec::Stack;

use crate::{
    ids::NodeId,
    messages::{convert::is_plausible_copy, validate::object_name},
    state::{Actor, Change, Origin, SCHEMA_17, SCHEMA_18, StoredVolumes, Transaction},
    store::{self, Store},
};

/// Most volumes of one node that are looked at. It bounds what a node can add to the state.
const MAX_VOLUMES: usize = 10_000;
const MAX_COPIES: usize = 1000;
const MAX_ID: usize = 64;

/// The facts of a `Hello` that the state does not have yet. Each waits for a schema that can store it.
#[derive(Debug)]
pub(super) struct Unrecorded {
    supports_stacks: Option<bool>,
    agent_schema: Option<u32>,
    volumes: Option<StoredVolumes>,
    /// Whether the node has no other volumes.
    is_complete: bool,
    copies: Vec<v1::StoredCopy>,
}

impl Unrecorded {
    pub(super) fn new(hello: &v1::Hello) -> Self {
        // Once a volume is adopted, all nodes take its id for the name of a directory.
        let is_id = |id: &str| (1..=MAX_ID).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let checked = |name: &str| object_name(Stack::split(name).1).map(|_| name.to_owned()).unwrap_or_default();
        let volumes = hello.volumes.iter().filter(|(id, _)| is_id(id)).take(MAX_VOLUMES);
        let copies = hello.copies.iter().filter(|copy| {
            [&copy.source, &copy.target].iter().all(|path| is_plausible_copy(&copy.id, path))
                && !checked(&copy.service).is_empty()
        });
        Self {
            copies: copies.take(MAX_COPIES).cloned().collect(),
            is_complete: hello.lists_volumes && hello.volumes.len() <= MAX_VOLUMES,
            supports_stacks: Some(hello.supports_stacks),
            agent_schema: Some(hello.schema),
            volumes: Some(volumes.map(|(id, name)| (id.as_str().into(), checked(name))).collect()),
        }
    }

    /// Writes those that differ from the state, as far as `schema` allows.
    pub(super) async fn record(&mut self, store: &Store, node: &NodeId, schema: u32) -> Result<(), store::Error> {
        let mut changes = Vec::new();
        if let Some(supports_stacks) = self.supports_stacks.take_if(|_| schema >= SCHEMA_17)
            && store.view().node(node).is_some_and(|known| known.supports_stacks != supports_stacks)
        {
            changes.push(Change::SetStackSupport { id: node.clone(), supports_stacks });
        }
        if let Some(schema) = self.agent_schema.take_if(|_| schema >= SCHEMA_18).map(NonZeroU32::new)
            && store.view().node(node).is_some_and(|known| known.agent_schema != schema)
        {
            changes.push(Change::SetAgentSchema { id: node.clone(), schema });
        }
        if let Some(volumes) = self.volumes.take_if(|_| schema >= SCHEMA_18) {
            let state = store.view();
            let absent = state.absence_report(node, &volumes).filter(|_| self.is_complete);
            let copies = state.copies_report(node, mem::take(&mut self.copies));
            let reports = [absent, copies, state.inventory_report(node, &volumes)];
            changes.extend(reports.into_iter().flatten().map(Change::Inventory));
        }
        if !changes.is_empty() {
            let origin = Some(Origin { actor: Actor::default(), at: store.now() });
            store.transact(&Transaction { origin, changes, ..Transaction::default() }).await?;
        }
        Ok(())
    }
}
