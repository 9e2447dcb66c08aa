//! The leader's loop that releases abandoned locks of volumes, and has the leftovers of moves discarded.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};
use warren_proto::v1::TransferOperation;

use super::{Transfers, link::AgentLink};
use crate::{
    error::status,
    ids::NodeId,
    state::{TransferStep, Volume},
};

const INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a node has failed to discard a copy.
const BACKOFF: Duration = Duration::from_secs(30);

impl Transfers {
    /// Cleans up after transfers whenever this manager leads. Never returns.
    pub(crate) async fn clean_up(self) {
        // In tasks, so that a node that hangs delays nothing else.
        let mut discards = BTreeMap::<_, AbortOnDropHandle<()>>::new();
        loop {
            tokio::time::sleep(INTERVAL).await;
            discards.retain(|_, task| !task.is_finished());
            if !*self.leads.borrow() {
                continue;
            }
            let unsettled: Vec<_> = self.store.view().volumes().filter(|it| !it.transfers.is_idle()).cloned().collect();
            for volume in unsettled {
                if !volume.is_locked() {
                    for node in &volume.transfers.leftovers {
                        discards.entry((volume.id.clone(), node.clone())).or_insert_with(|| {
                            AbortOnDropHandle::new(tokio::spawn(self.clone().discard(volume.clone(), node.clone())))
                        });
                    }
                } else if !self.is_running(&volume) {
                    // After a failure, the next round retries.
                    let _ = self.commit(&volume, TransferStep::Abort("it was interrupted".to_owned())).await;
                }
            }
        }
    }

    async fn discard(self, volume: Arc<Volume>, node: NodeId) {
        if let Err(status) = self.try_discard(&volume, node).await
            && status.code() == Code::FailedPrecondition
        {
            tracing::warn!(why = status.message(), "discarding a copy of a moved volume failed; retrying");
            tokio::time::sleep(BACKOFF).await;
        }
    }

    async fn try_discard(&self, volume: &Volume, node: NodeId) -> Result<(), Status> {
        let exists = |node: &NodeId| self.store.view().node(node).is_some();
        // If the volume's own node was removed, an old copy is better than none.
        if exists(&node) && volume.node.as_ref().is_some_and(exists) {
            let mut link = AgentLink::open(self, volume, &node, TransferOperation::Discard).await?;
            // No move can bring the volume back while the agent has it reserved. So a copy that is a leftover now is
            // still one when the order arrives, however late.
            let state = self.store.read().await.map_err(status)?;
            if state.volume_named(&volume.stack, &volume.name).is_none_or(|now| now.version != volume.version) {
                return Ok(());
            }
            link.proceed().await;
            link.done().await?;
        }
        self.commit(volume, TransferStep::Discarded(node)).await.map(drop)
    }
}
