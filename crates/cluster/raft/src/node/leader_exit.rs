//! Shortens the wait for an election when the leader's process has ended (ADR 59).

use std::time::Duration;

use openraft::{ServerState, async_runtime::WatchReceiver as _, raft::TransferLeaderRequest};
use parking_lot::MutexGuard;
use tokio::time::{Instant, sleep, timeout};

use super::{Node, lease};
use crate::types::Vote;

impl Node {
    /// Ends the lease of a leader that has missed a heartbeat and refuses connections. Returns when consensus stops.
    pub(super) async fn watch_for_leader_exit(self, heartbeat_interval: Duration) {
        let lease = lease(&self.raft);
        let suspicious = heartbeat_interval * 3 / 2..lease;
        while self.raft.metrics().borrow_watched().running_state.is_ok() {
            sleep(heartbeat_interval).await;
            let heard_at = *self.led();
            if heard_at.is_some_and(|at| suspicious.contains(&at.elapsed()))
                && let Some((vote, leader, address)) = self.followed_leader()
                && timeout(lease, self.transport.is_refused(&address)).await == Ok(true)
            {
                *self.given_up() = heard_at;
                // For a follower, a transfer to any other member only ends the lease. It is ignored after another vote.
                let transfer = TransferLeaderRequest::new(vote, leader, None);
                if self.raft.handle_transfer_leader(transfer).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Whether a leader has been heard within the time of a lease, after one was given up. openraft does not renew a
    /// lease that was ended, so a leader that has refused connections only briefly would have none until its term ends.
    pub(super) fn is_leader_back(&self) -> bool {
        let given_up = *self.given_up();
        self.led()
            .zip(given_up)
            .is_some_and(|(heard_at, given_up)| heard_at > given_up && heard_at.elapsed() < lease(&self.raft))
    }

    fn given_up(&self) -> MutexGuard<'_, Option<Instant>> {
        self.given_up.lock()
    }

    /// On a follower, returns the vote, the id and the address of its leader.
    fn followed_leader(&self) -> Option<(Vote, u64, String)> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let leader = metrics.current_leader.filter(|id| metrics.state == ServerState::Follower && *id != metrics.id)?;
        self.addresses.record(leader, &metrics.membership_config.membership().get_node(&leader)?.addr);
        Some((metrics.vote, leader, self.addresses.of(leader)))
    }
}

#[cfg(test)]
mod tests {
    use std::{
        collections::{BTreeMap, BTreeSet},
        sync::Arc,
    };

    use futures::future::BoxFuture;
    use openraft::{
        BasicNode, Membership,
        entry::RaftEntry as _,
        raft::{AppendEntriesRequest, VoteRequest},
    };

    use super::*;
    use crate::{
        Disconnected, Files, Options, Profile, Transport, TransportError, Unobserved,
        network::Message,
        node::tests::Counter,
        types::{Entry, LogId, Payload},
    };

    /// Nothing answers, and this address refuses.
    struct Refusing(&'static str);

    impl Transport for Refusing {
        fn call<'a>(
            &'a self,
            recipient: Option<u64>,
            address: &'a str,
            message: Vec<u8>,
            time_limit: Duration,
        ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
            Disconnected.call(recipient, address, message, time_limit)
        }

        fn is_refused<'a>(&'a self, address: &'a str) -> BoxFuture<'a, bool> {
            Box::pin(async move { address == self.0 })
        }
    }

    /// Whether manager 2 would vote for manager 3, three heartbeats after the last one of manager 1, and after the next.
    async fn would_vote(transport: Refusing) -> [bool; 2] {
        let directory = tempfile::tempdir().expect("a directory");
        let profile = Profile::Edge;
        let options = Options { id: 2, address: "2".to_owned(), profile, snapshot_after: 9, snapshot_after_bytes: 999 };
        let files = Arc::new(Files::new(directory.path()));
        let node = Node::join(&options, files, Box::<Counter>::default(), Arc::new(transport), Arc::new(Unobserved));
        let node = node.await.expect("starts");

        let vote = Vote::new_committed(1, 1);
        let first = LogId::new(vote.leader_id, 0);
        let nodes = BTreeMap::from([1, 2, 3].map(|id| (id, BasicNode::new(id))));
        let members = Membership::new(vec![BTreeSet::from([1, 2, 3])], nodes).expect("members");
        let send = async |message: Message| {
            node.handle(&serde_json::to_vec(&message).expect("encodes")).await.expect("a message")
        };
        let append =
            |entries| Message::Append(AppendEntriesRequest { vote, prev_log_id: None, leader_commit: None, entries });
        let is_granted = async || {
            let answer = send(Message::PreVote(VoteRequest::new(Vote::new(2, 3), Some(first)))).await;
            serde_json::from_slice::<serde_json::Value>(&answer).expect("JSON")["Ok"]["vote_granted"] == true
        };
        send(append(vec![Entry::new(first, Payload::Membership(members))])).await;
        // It renews the lease, however long the disk has taken for the entry.
        send(append(Vec::new())).await;

        tokio::time::pause();
        sleep(profile.heartbeat_interval() * 3).await;
        tokio::time::resume();
        let in_silence = is_granted().await;
        send(append(Vec::new())).await;
        let afterwards = is_granted().await;
        node.shutdown().await;
        [in_silence, afterwards]
    }

    #[tokio::test]
    async fn a_leader_has_no_lease_only_while_it_is_silent_and_refuses_connections() {
        assert_eq!(would_vote(Refusing("3")).await, [false, false]);
        assert_eq!(would_vote(Refusing("1")).await, [true, false]);
    }
}
