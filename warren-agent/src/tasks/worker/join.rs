//! Joins the network namespace of another service's container.

use tokio::task::block_in_place;
use warren_proto::v1::{self, ContainerState};

use super::{Ending, RETRY, Worker};
use crate::{
    network::{Attachment, EtcMount},
    runtime::{self, NetworkNamespace},
};

impl Worker {
    /// Returns the namespace of `spec.network_of`, and writes the container's network configuration files.
    pub(super) async fn join_network(
        &self,
        spec: &v1::ContainerSpec,
    ) -> Result<(NetworkNamespace, Vec<EtcMount>), Ending> {
        let owner = self.running(&spec.network_of);
        let (id, owner) = self.removing.run_until_cancelled(owner).await.ok_or(Ending::Cancelled)?;
        let (files, hostname) = (self.shared.network.files(), runtime::hostname(&self.id, spec));
        let written = block_in_place(|| files.of_guest(&self.id, &hostname, &id));
        let files = written.map_err(|error| Ending::Failed(format!("network: writing its files: {error}")))?;
        Ok((NetworkNamespace::Path(owner.namespace), files))
    }

    /// Waits until a container of a service runs on this node, and returns it with its id. After a reboot, both start together.
    async fn running(&self, service: &str) -> (String, Attachment) {
        let service = self.stack().qualify(service);
        let runs = |id: &str| self.shared.board.get(id).is_some_and(|status| status.state() == ContainerState::Running);
        loop {
            match self.shared.network.attachments_of(&service).into_iter().find(|(id, _)| runs(id)) {
                Some(found) => return found,
                None => tokio::time::sleep(RETRY).await,
            }
        }
    }
}
