//! Managers as members of the Raft group: adding, promoting, demoting and removing them.

use std::{sync::Arc, time::Duration};

use warren_proto::v1;

use super::{
    ClusterApi,
    joining::{check_hostname, too_old},
};
use crate::{
    api::Error,
    caller::Caller,
    messages::validate::Invalid,
    state::{Change, Manager, State},
    store,
};

/// How long a leader that is removed or demoted waits for its successor.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader waits for an answer of the remaining voters.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Of the voters other than `id`, returns how many answer this leader, and how many there are.
fn left_without(status: &warren_raft::Status, id: u64) -> (usize, usize) {
    let left = || status.members.iter().filter(|member| member.voter && member.id != id);
    (left().filter(|member| status.answers(member.id)).count(), left().count())
}

impl ClusterApi {
    pub(super) async fn enter(&self, caller: &Caller, request: v1::EnterManagerRequest) -> Result<(), Error> {
        let (address, hostname) = (request.address.as_str(), request.hostname);
        let id: u64 = caller.id.parse().map_err(|_| Error::Refused("a manager's id is a number".to_owned()))?;
        let state = self.0.store.read().await?;
        let Some(manager) = state.manager(id) else {
            return Err(Error::Refused(format!("manager {id} is not in this cluster")));
        };
        warren_pki::check_address(address).map_err(|error| Invalid::new("address", error.to_string()))?;
        // First, because the caller retries only until it votes.
        self.remove_predecessors(&state, manager, address).await?;
        let raft = self.0.store.raft();
        let entered =
            if manager.voter { raft.add_voter(id, address).await } else { raft.add_learner(id, address).await };
        // The manager may be too old for the schema: it may run another version than when it joined, or the schema was
        // raised since.
        entered.map_err(|error| match error {
            warren_raft::Error::Unsupported { version, supported: Some(reads) } => {
                too_old(&format!("manager {id}"), reads, version)
            }
            warren_raft::Error::Unsupported { supported: None, .. } => {
                Error::Precondition(format!("manager {id} does not answer at {address}, or is too old"))
            }
            error => store::Error::from(error).into(),
        })?;
        if hostname.is_empty() {
            tracing::info!(manager = id, address, "a manager was added to the Raft group");
        } else if hostname != manager.hostname {
            check_hostname(&hostname)?;
            self.change(vec![Change::RenameManager { id, hostname }]).await?;
        }
        Ok(())
    }

    /// Removes what a machine was before it was wiped and joined again. The address alone proves nothing: machines swap
    /// theirs.
    async fn remove_predecessors(&self, state: &State, manager: &Manager, address: &str) -> Result<(), Error> {
        let status = self.0.store.raft().status();
        let earlier = status.members.iter().filter(|member| member.id < manager.id && member.address == address);
        for other in
            earlier.filter_map(|member| state.manager(member.id)).filter(|other| other.hostname == manager.hostname)
        {
            if status.answers(other.id) {
                return Err(Error::Precondition(format!("manager {} still answers at {address}", other.id)));
            }
            self.remove(v1::RemoveManagerRequest { id: other.id, ..Default::default() }).await?;
        }
        Ok(())
    }

    /// Checks that a manager can be removed or demoted without losing the quorum or a blob. If it leads, it hands over
    /// the leadership and the call fails with `NotLeader`; the caller then retries with the successor.
    pub(super) async fn prepare_removal(&self, id: u64) -> Result<(), Error> {
        let raft = self.0.store.raft();
        let deadline = tokio::time::Instant::now() + ANSWER_TIMEOUT;
        let status = loop {
            let status = raft.status();
            let (answer, all) = left_without(&status, id);
            if all == 0 {
                return Err(Error::Precondition(format!("manager {id} cannot be demoted: it is the only voter")));
            }
            let is_voter = status.members.iter().any(|member| member.id == id && member.voter);
            if !is_voter || !status.is_leader || answer > all / 2 {
                break status;
            }
            // A new leader may not have heard from all voters yet.
            if tokio::time::Instant::now() > deadline {
                return Err(Error::Precondition(format!(
                    "only {answer} of the {all} remaining voters can be reached, which is not a majority"
                )));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        if id != status.id {
            if let Some(blobs) = &self.0.blobs {
                blobs.take_over(id).await?;
            }
            return Ok(());
        }
        raft.transfer_leadership().await.map_err(store::Error::from)?;
        let deadline = tokio::time::Instant::now() + HAND_OVER_TIMEOUT;
        while raft.status().is_leader && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Err(Error::Store(store::Error::Raft(warren_raft::Error::NotLeader { leader: raft.status().leader })))
    }

    pub(super) fn manager(state: &State, id: u64) -> Result<&Arc<Manager>, Error> {
        state.manager(id).ok_or_else(|| Error::NotFound { kind: "manager", name: id.to_string() })
    }

    pub(super) async fn remove(&self, request: v1::RemoveManagerRequest) -> Result<(), Error> {
        let v1::RemoveManagerRequest { id, request_id } = request;
        let state = self.0.store.read().await?;
        if state.is_applied(&request_id) {
            return Ok(());
        }
        Self::manager(&state, id)?;
        self.prepare_removal(id).await?;
        self.0.store.raft().remove(id).await.map_err(store::Error::from)?;
        self.0.commit_once(request_id, vec![Change::RemoveManager { id }]).await?;
        tracing::info!(manager = id, "a manager was removed");
        Ok(())
    }

    pub(super) async fn set_voter(&self, id: u64, voter: bool) -> Result<(), Error> {
        let state = self.0.store.read().await?;
        let known = Self::manager(&state, id)?;
        if !voter {
            self.prepare_removal(id).await?;
        }
        // The desired role is stored first: if this manager fails in between, the leader applies it.
        if known.voter != voter {
            self.change(vec![Change::SetManager { id, voter }]).await?;
        }
        let raft = self.0.store.raft();
        let member = raft.status().members.into_iter().find(|member| member.id == id);
        let changed = match member {
            Some(member) if voter && !member.voter => raft.add_voter(id, &member.address).await,
            Some(member) if !voter && member.voter => raft.demote(id).await,
            // A manager that is not in the Raft group yet gets its role when it joins the group.
            _ => Ok(()),
        };
        changed.map_err(store::Error::from)?;
        Ok(())
    }
}
