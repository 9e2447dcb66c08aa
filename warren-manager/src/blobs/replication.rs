//! The copies of all managers. Each manager pulls what it lacks from any other; the leader only tells them when.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use tokio::{fs::File, task::JoinSet};

use super::{BlobOptions, BlobStorage, Sizes, error::BlobError, local::LocalBlobs, peer::BlobPeer};
use crate::{
    peers::Peers,
    state::{Digest, State},
    store::Store,
};

/// How long a change of a service or of the managers waits for replication.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(20);

/// The cluster's blobs. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct BlobStore {
    /// This manager's copies.
    pub(crate) local: LocalBlobs,
    pub(super) store: Store,
    pub(super) options: BlobOptions,
    connections: Peers,
}

impl BlobStore {
    pub(crate) fn new(storage: BlobStorage, store: Store) -> Self {
        let BlobStorage { directory, peers, options } = storage;
        Self { local: LocalBlobs::new(directory, options), store, options, connections: peers }
    }

    /// Opens a blob, which is first fetched if this manager has no intact copy.
    pub(crate) async fn open(&self, digest: &Digest) -> Result<File, BlobError> {
        if let Some(file) = self.local.open(digest).await? {
            return Ok(file);
        }
        self.fetch([digest.clone()].into()).await?;
        self.local.open(digest).await?.ok_or_else(|| BlobError::Missing(digest.clone()))
    }

    /// Renews this manager's leases of blobs, and returns those that no answering manager has.
    pub(crate) async fn missing(&self, digests: &BTreeSet<Digest>) -> Result<BTreeSet<Digest>, BlobError> {
        let mut absent = self.local.hold(digests).await?;
        let copies = self.survey(&absent).await;
        absent.retain(|digest| !copies.values().any(|found| found.contains_key(digest)));
        Ok(absent)
    }

    /// Returns which of the blobs each manager has, for this leader and the managers that answer it.
    pub(crate) async fn survey(&self, digests: &BTreeSet<Digest>) -> BTreeMap<u64, Sizes> {
        let (status, mut peers) = (self.store.raft().status(), self.peers());
        peers.retain(|peer| status.answers(peer.id));
        let asked = peers.into_iter().map(|peer| async move { (peer.id, peer.find(digests).await.ok()) });
        let mut answers = join_all(asked).await;
        answers.push((status.id, self.local.find(digests).await.ok()));
        // A manager that takes part in Raft but cannot list its blobs provides none.
        answers.into_iter().map(|(id, found)| (id, found.unwrap_or_default())).collect()
    }

    /// Returns when this manager has the blobs, and has renewed their leases.
    pub(crate) async fn hold(&self, digests: &BTreeSet<Digest>) -> Result<(), BlobError> {
        let absent = self.local.hold(digests).await?;
        self.fetch(absent).await
    }

    /// Fetches those of the blobs that this manager lacks, and returns those that it still lacks then.
    pub(crate) async fn gather(&self, digests: &BTreeSet<Digest>) -> Result<BTreeSet<Digest>, BlobError> {
        match self.hold(digests).await {
            Ok(()) => Ok(BTreeSet::new()),
            Err(_) => Ok(self.local.hold(digests).await?),
        }
    }

    /// Returns when a majority of the voters holds the blobs, so that the state may refer to them.
    pub(crate) async fn replicate(&self, digests: &BTreeSet<Digest>) -> Result<(), BlobError> {
        self.replicate_without(digests, None).await
    }

    /// Like [`Self::replicate`], in a limited time. The next attempt resumes.
    pub(crate) async fn confirm(&self, digests: &BTreeSet<Digest>) -> Result<(), BlobError> {
        in_time(self.replicate(digests)).await
    }

    /// Replicates the needed blobs of another manager, which is about to leave the voters, among those that remain. A
    /// manager that is down is passed over: it must be possible to replace it.
    pub(crate) async fn take_over(&self, leaving: u64) -> Result<(), BlobError> {
        let Some(peer) = self.peer(leaving) else { return Ok(()) };
        let needed = self.store.view().needed_blobs();
        let has_all = self.local.find(&needed).await?.len() == needed.len();
        let digests = match peer.find(&needed).await {
            Ok(found) => found.into_keys().collect(),
            Err(error) if !has_all && self.store.raft().status().answers(leaving) => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "could not take over the blobs of a manager");
                return Ok(());
            }
        };
        in_time(self.replicate_without(&digests, Some(leaving))).await
    }

    /// Fetches blobs from the managers that first say that they have them. One that fails does not stop the others.
    pub(super) async fn fetch(&self, mut absent: BTreeSet<Digest>) -> Result<(), BlobError> {
        if absent.is_empty() {
            return Ok(());
        }
        let (mut answers, mut failure) = (JoinSet::new(), None);
        for peer in self.peers() {
            let absent = absent.clone();
            answers.spawn(async move { peer.find(&absent).await.map(|found| (peer, found)) });
        }
        while let Some(first) = absent.first().cloned() {
            let Some(answer) = answers.join_next().await else {
                return Err(failure.unwrap_or(BlobError::Missing(first)));
            };
            match answer.map_err(io::Error::from)? {
                Ok((peer, found)) => failure = self.download(&peer, found, &mut absent).await.err().or(failure),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Ok(())
    }

    /// Returns the state with all writes that were acknowledged before this call; `None` if this manager lags behind,
    /// or cannot tell.
    pub(super) async fn latest_state(&self) -> Option<State> {
        let status = self.store.raft().status();
        if status.is_leader {
            return self.store.read().await.ok();
        }
        let revision = self.peer(status.leader?)?.latest_revision().await.ok()?;
        let mut states = self.store.watch();
        let applied = tokio::time::timeout(self.options.interval, states.wait_for(|it| it.revision() >= revision));
        applied.await.ok()?.ok().map(|state| state.clone())
    }

    /// Downloads the blobs that were found at a peer, and removes them from `absent`.
    async fn download(&self, peer: &BlobPeer, found: Sizes, absent: &mut BTreeSet<Digest>) -> Result<(), BlobError> {
        let mut outcome = Ok(());
        for (digest, size) in found {
            match peer.download(&digest, size, &self.local).await {
                Ok(true) => drop(absent.take(&digest)),
                Ok(false) => {}
                // A smaller blob may still fit.
                Err(error @ BlobError::NoSpace { .. }) => outcome = Err(error),
                Err(error) => return Err(error),
            }
        }
        outcome
    }

    async fn replicate_without(&self, digests: &BTreeSet<Digest>, leaving: Option<u64>) -> Result<(), BlobError> {
        if digests.is_empty() {
            return Ok(());
        }
        let status = self.store.raft().status();
        let voters: BTreeSet<_> =
            status.members.iter().filter(|it| it.voter && Some(it.id) != leaving).map(|it| it.id).collect();
        // Tasks of their own, so that the slower managers continue after a majority is reached.
        let mut copies = FuturesUnordered::new();
        for &voter in &voters {
            let (blobs, digests) = (self.clone(), digests.clone());
            copies.push(tokio::spawn(async move {
                match blobs.peer(voter) {
                    Some(peer) => peer.make_copies(&digests).await,
                    None if voter == status.id => blobs.hold(&digests).await,
                    None => Err(BlobError::Copying),
                }
            }));
        }
        let (mut holders, mut failure) = (0, BlobError::Copying);
        while holders <= voters.len() / 2 {
            let Some(copied) = copies.next().await else { return Err(failure) };
            match copied.map_err(io::Error::from)? {
                Ok(()) => holders += 1,
                // This manager's own error is the most precise one.
                Err(error) if matches!(failure, BlobError::Copying | BlobError::Peer { .. }) => failure = error,
                Err(_) => {}
            }
        }
        Ok(())
    }

    fn peer(&self, id: u64) -> Option<BlobPeer> {
        self.peers().into_iter().find(|peer| peer.id == id)
    }

    fn peers(&self) -> Vec<BlobPeer> {
        let raft = self.store.raft();
        let status = raft.status();
        let others = status.members.iter().filter(|member| member.id != status.id);
        others
            .map(|it| BlobPeer { id: it.id, address: raft.address_of(it), connections: self.connections.clone() })
            .collect()
    }
}

async fn in_time(replication: impl Future<Output = Result<(), BlobError>>) -> Result<(), BlobError> {
    tokio::time::timeout(REPLICATION_TIMEOUT, replication).await.unwrap_or(Err(BlobError::Copying))
}
