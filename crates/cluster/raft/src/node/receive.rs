//! Handles the messages of other managers.

use futures::future::BoxFuture;
use openraft::{
    async_runtime::WatchReceiver as _,
    raft::{AppendEntriesRequest, AppendEntriesResponse},
};
use serde::Serialize;

use super::Node;
use crate::{
    fragments::{self, Assembled, Receipt},
    network::Message,
    refusal::Refusal,
    transfer::{self, Taken},
    types::{LogId, Vote},
};

fn answer<T: Serialize, E: ToString>(result: Result<T, E>) -> Result<Vec<u8>, serde_json::Error> {
    serde_json::to_vec(&result.map_err(|error| error.to_string()))
}

impl Node {
    /// Handles a message from another manager and returns the response.
    ///
    /// # Errors
    ///
    /// When the message cannot be decoded.
    pub fn handle<'a>(&'a self, message: &'a [u8]) -> BoxFuture<'a, Result<Vec<u8>, serde_json::Error>> {
        Box::pin(self.reassemble(message))
    }

    async fn reassemble(&self, message: &[u8]) -> Result<Vec<u8>, serde_json::Error> {
        if let Some(cause) = self.failure.get() {
            return answer::<(), _>(Err(Refusal::Stopped(cause.to_string())));
        }
        if !fragments::is_fragment(message) {
            return self.handle_whole(message).await;
        }
        answer(match self.fragments.add(message) {
            Ok(Assembled::Bytes(received)) => Ok(Receipt::Has(received)),
            Ok(Assembled::Message(message)) => {
                let answer = self.handle_whole(&message).await?;
                Ok(Receipt::Answer(String::from_utf8_lossy(&answer).into_owned()))
            }
            Err(error) => Err(error),
        })
    }

    async fn handle_whole(&self, message: &[u8]) -> Result<Vec<u8>, serde_json::Error> {
        if transfer::is_part(message) {
            let term = self.raft.metrics().borrow_watched().current_term;
            let taken = self.incoming.take(message, term);
            if taken.is_ok() {
                *self.led() = Some(tokio::time::Instant::now());
            }
            return match taken {
                Ok(Some((vote, snapshot))) => {
                    self.report_committed(vote, snapshot.meta.last_log_id).await;
                    let installed = self.raft.install_full_snapshot(vote, snapshot).await;
                    answer(installed.map(|response| Taken { installed: Some(response) }))
                }
                Ok(None) => answer::<Taken, String>(Ok(Taken { installed: None })),
                Err(why) => answer::<Taken, String>(Err(why)),
            };
        }
        match serde_json::from_slice(message)? {
            Message::Append(rpc) => {
                let appended = self.raft.append_entries(rpc).await;
                // `HigherVote`: the sender is a former leader, which does not count.
                if appended.as_ref().is_ok_and(|response| !matches!(response, AppendEntriesResponse::HigherVote(_))) {
                    *self.led() = Some(tokio::time::Instant::now());
                }
                answer(appended)
            }
            Message::Vote(rpc) => answer(self.raft.vote(rpc).await),
            Message::PreVote(rpc) => answer(self.raft.pre_vote(rpc).await.map(|mut response| {
                response.vote_granted &= !self.is_leader_back();
                response
            })),
            Message::TransferLeader(rpc) => answer(self.raft.handle_transfer_leader(rpc).await),
            Message::Reads => answer::<u32, String>(Ok(self.reads)),
            Message::Announce(location) => serde_json::to_vec(&self.announced(location)),
        }
    }

    /// Reports the entries covered by an incoming snapshot to openraft as committed. If this manager has these entries
    /// and later ones, openraft then skips the installation. That is necessary: during the installation, openraft would
    /// mistake the end of the log for the end of the snapshot (and panic, if built with debug assertions).
    async fn report_committed(&self, vote: Vote, reached: Option<LogId>) {
        let known = AppendEntriesRequest { vote, prev_log_id: reached, entries: Vec::new(), leader_commit: reached };
        // Errors do not matter: if the entries are missing here or there is a newer leader, the response to the
        // snapshot reports it.
        let _ = self.raft.append_entries(known).await;
    }
}
