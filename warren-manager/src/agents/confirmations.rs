//! Which position of the network directory each node has applied.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::directory::{Followed, Position};
use crate::{
    control::liveness::{Health, Liveness},
    ids::NodeId,
    state::{Node, State},
    store::Store,
    telemetry::SessionNumber,
};

/// The interval at which a wait for confirmations looks for nodes that have gone down.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What an agent has confirmed in its session.
#[derive(Debug)]
struct Confirmation {
    session: SessionNumber,
    position: Option<Position>,
}

/// Tracks which position of the directory each node has applied to its nftables rules and DNS names. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Confirmations {
    liveness: Liveness,
    nodes: Arc<Mutex<HashMap<NodeId, Confirmation>>>,
    /// Notified of every confirmation.
    wakeup: watch::Sender<()>,
    followed: watch::Receiver<Followed>,
}

impl Confirmations {
    pub(crate) fn new(liveness: Liveness, followed: watch::Receiver<Followed>) -> Self {
        Self { liveness, nodes: Arc::default(), wakeup: watch::channel(()).0, followed }
    }

    /// Waits until all nodes that are not down have applied the network directory of this revision of the state, for at
    /// most `max_silence`. Returns the sorted hostnames of those that have not.
    pub(crate) async fn applied(&self, store: &Store, revision: u64, max_silence: Duration) -> Vec<String> {
        let (mut followed, mut wakeup) = (self.followed.clone(), self.wakeup.subscribe());
        // No node can have applied what the directory does not reflect yet.
        let mut position = Position::MAX;
        let applied = async {
            let Ok(reached) = followed.wait_for(|(known, _)| *known >= revision).await.map(|followed| followed.1)
            else {
                return;
            };
            position = reached;
            while self.silent(&store.view(), position).next().is_some() {
                // The timeout is there to notice nodes that went down, which need not confirm.
                let _ = tokio::time::timeout(POLL_INTERVAL, wakeup.changed()).await;
            }
        };
        let _ = tokio::time::timeout(max_silence, applied).await;
        let mut silent: Vec<_> =
            self.silent(&store.view(), position).map(|node| node.description.hostname.clone()).collect();
        silent.sort();
        silent
    }

    /// Returns a receiver that is notified of every confirmation.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.wakeup.subscribe()
    }

    /// Returns the revision of the state that the directory reflects now, and its position.
    pub(crate) fn latest(&self) -> Followed {
        *self.followed.borrow()
    }

    /// Returns the nodes that are not known to be down and have not confirmed this position.
    pub(crate) fn silent<'a>(&self, state: &'a State, position: Position) -> impl Iterator<Item = &'a Arc<Node>> {
        state
            .nodes()
            .filter(move |node| self.liveness.health(&node.id) != Health::Down && !self.has(&node.id, position))
    }

    fn nodes(&self) -> MutexGuard<'_, HashMap<NodeId, Confirmation>> {
        self.nodes.lock()
    }

    pub(crate) fn opened(&self, node: &NodeId, session: SessionNumber) {
        self.nodes().insert(node.clone(), Confirmation { session, position: None });
    }

    pub(crate) fn confirmed(&self, node: &NodeId, session: SessionNumber, position: Position) {
        let mut nodes = self.nodes();
        if let Some(known) = nodes.get_mut(node).filter(|known| known.session == session) {
            known.position = Some(position);
            drop(nodes);
            self.wakeup.send_replace(());
        }
    }

    /// Whether a node has applied this position.
    fn has(&self, node: &NodeId, position: Position) -> bool {
        let nodes = self.nodes();
        nodes.get(node).is_some_and(|known| known.position.is_some_and(|at| at >= position))
    }
}
