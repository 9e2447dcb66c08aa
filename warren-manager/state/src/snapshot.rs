//! Snapshots: serializes the state, and reads snapshots of every supported schema.

use std::{io, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    OLDEST_SCHEMA, OLDEST_WRITTEN_SCHEMA, SCHEMA, Schema, State, containers::StoredContainer, revisions::StoredRevision,
};

#[derive(Deserialize)]
struct OfSchema {
    schema: u32,
}

/// A state as stored in a snapshot.
#[derive(Serialize)]
struct Stored<'a> {
    #[serde(flatten)]
    state: &'a State,
    #[serde(flatten)]
    containers: StoredContainers,
}

/// Revisions and containers as stored in a snapshot.
#[derive(Serialize, Deserialize)]
struct StoredContainers {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    revisions: Vec<StoredRevision>,
    containers: Vec<StoredContainer>,
}

impl State {
    /// Serializes the state. The bytes of a state are the same on every manager.
    ///
    /// # Errors
    ///
    /// Never, for a state that transactions created.
    pub fn to_bytes(&self) -> io::Result<Vec<u8>> {
        let containers = StoredContainers { revisions: self.stored_revisions(), containers: self.stored_containers() };
        let stored = Stored { state: self, containers };
        serde_json::to_vec(&stored).map_err(io::Error::other)
    }

    /// Deserializes a state.
    ///
    /// # Errors
    ///
    /// When the bytes are damaged or of an unsupported schema.
    pub fn from_bytes(bytes: &[u8]) -> io::Result<Self> {
        Self::of_schema(bytes, SCHEMA)
    }

    /// Deserializes a state whose schema is `newest` or earlier.
    pub fn of_schema(bytes: &[u8], newest: u32) -> io::Result<Self> {
        let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
        // Check the schema first: other versions may use another layout.
        let OfSchema { schema } = serde_json::from_slice(bytes).map_err(|error| invalid(error.to_string()))?;
        if !(OLDEST_SCHEMA..=newest).contains(&schema) {
            let known = format!("this manager reads {OLDEST_SCHEMA} to {newest}");
            return Err(invalid(format!("the state is of schema {schema}, {known}")));
        }
        let damaged = |error: serde_json::Error| invalid(error.to_string());
        // Parsed twice, each time skipping the other part's fields: parsing once and then splitting the result would
        // need twice the memory.
        let mut state: Self = serde_json::from_slice(bytes).map_err(damaged)?;
        let stored: StoredContainers = serde_json::from_slice(bytes).map_err(damaged)?;
        state.schema = Schema(schema.max(OLDEST_WRITTEN_SCHEMA));
        state.index_deployments();
        state.subnets.taken = state.nodes.values().map(|node| node.subnet_index).collect();
        state.virtual_addresses.taken = state.services.values().map(|service| service.virtual_index).collect();
        for revision in stored.revisions.into_iter().rev() {
            let key = (revision.service.clone(), revision.number);
            let revision = Arc::new(revision.restored(&state));
            state.revisions.insert(key, revision);
        }
        // Snapshots of earlier schemas have no revisions: create the current one of each service.
        for service in state.services.clone().values() {
            state.insert_revision(service, 0);
        }
        for container in stored.containers {
            let revision = state.restored_revision(&container)?;
            state.put_container(container.with(revision));
        }
        state.shared_revision = state.revision;
        state.history.clear();
        state.forgotten = state.revision;
        Ok(state)
    }
}
