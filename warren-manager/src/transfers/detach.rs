//! Separates an unclaimed copy from its volume. While they share an id, they cannot be on one node, or be two volumes.

use tonic::Status;
use warren_proto::v1::{self, TransferOperation};

use super::{Transfers, link::AgentLink};
use crate::{
    ids::{NodeId, VolumeId},
    state::{Change, InventoryChange},
};

impl Transfers {
    /// Gives a node's unclaimed copy of a volume an id of its own, during a turn with that volume. Returns `None` if
    /// there is no such copy.
    pub(crate) async fn detach_copy(&self, id: &VolumeId, node: &NodeId) -> Result<Option<VolumeId>, Status> {
        let state = self.store.view();
        let found = state.unclaimed_volumes().find(|found| found.id == id && found.node.id == *node);
        let Some(found) = found else { return Ok(None) };

        let new_id = VolumeId::generate(&*self.environment);
        let request = v1::AgentTransferRequest {
            id: self.new_id(),
            volume_id: id.to_string(),
            operation: TransferOperation::Detach.into(),
            new_id: new_id.to_string(),
            ..Default::default()
        };
        let hostname = found.node.description.hostname.clone();
        let subject = format!("the copy of volume {} on node {hostname}", found.name);
        let mut link = AgentLink::connect(self, node, hostname, request, subject).await?;
        if !link.ready().await?.exists {
            return Ok(None);
        }
        link.proceed().await;
        link.done().await?;

        // If this is lost with the leader, the node's next session reports the new id.
        let change = InventoryChange::Detach(node.clone(), id.clone(), new_id.clone());
        self.commit_all(vec![Change::Inventory(change)]).await?;
        Ok(Some(new_id))
    }
}
