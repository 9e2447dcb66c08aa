//! Saves the leader's history and events, copies them to the other managers, and loads them (ADR 67).
//!
//! No failure here stops a manager: a segment that is lost is a gap.

use std::{io, mem, sync::Arc, time::Duration};

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};
use tonic::{Request, Response, Status};
use warren_proto::v1::{self, history_copies_client::HistoryCopiesClient, history_copies_server};
use warren_raft::Node;

use super::segment_files::{SegmentFiles, has_expired};
use crate::{
    clock::{Environment as _, System},
    core::Core,
    history::{History, Segment},
    peers::Peers,
    telemetry::feed::Feed,
};

/// Together with the time for a copy, this is what a crash loses.
const SAVE_INTERVAL: Duration = Duration::from_secs(240);
/// Interval between offers to the other managers, and their timeout.
const OFFER_INTERVAL: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a slow disk or an unreachable manager may delay the transfer of the leadership, and then the shutdown.
pub(super) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps a manager's segments, and serves `HistoryCopies`. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct HistoryKeeper {
    raft: Node,
    history: History,
    feed: Feed,
    peers: Peers,
    files: Arc<Mutex<SegmentFiles>>,
}

impl HistoryKeeper {
    pub(super) fn new(core: &Core, files: SegmentFiles, peers: Peers) -> Self {
        if let Some(handover) = files.handover(System.now().0) {
            core.history().receive(handover);
        }
        let files = Arc::new(Mutex::new(files));
        Self { raft: core.raft().clone(), history: core.history().clone(), feed: core.feed().clone(), peers, files }
    }

    pub(super) async fn run(self) {
        let saved = Notify::new();
        tokio::join!(self.save_and_load(&saved), self.keep_offering(&saved));
    }

    /// Ends the recording, saves the rest, and hands it to the other managers.
    pub(super) async fn finish(&self, limit: Duration) {
        self.history.close();
        let finishing = async {
            self.save(true).await;
            let has_led = self.with_files(|files| Ok(!files.in_memory.is_empty())).await;
            if has_led.unwrap_or(false) {
                self.offer_to_all().await;
            }
        };
        // What is on the disk is offered again after the next start.
        let _ = timeout(limit, finishing).await;
    }

    async fn save_and_load(&self, saved: &Notify) {
        let mut saved_at = Instant::now();
        let mut leads = false;
        loop {
            let has_led = mem::replace(&mut leads, self.raft.status().is_leader);
            if saved_at.elapsed() >= SAVE_INTERVAL || (has_led && !leads) {
                saved_at = Instant::now();
                self.save(!leads).await;
                saved.notify_one();
            }
            if leads && !has_led {
                // Until the log is replayed, the services of a segment may seem deleted.
                leads = self.raft.recovered().await.is_ok();
            }
            if !(leads && self.load_next().await) {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn save(&self, is_last: bool) {
        let Self { history, feed, .. } = self.clone();
        let saving = self.with_files(move |files| {
            let Some(mut segment) = history.take_segment(is_last) else { return files.flush() };
            segment.events = feed.take_unsaved();
            files.save(segment, System.now().0)
        });
        if let Err(error) = saving.await {
            tracing::warn!(%error, "could not save the history");
        }
    }

    /// Returns whether there was a segment to load.
    async fn load_next(&self) -> bool {
        let Self { history, feed, .. } = self.clone();
        let loading = self.with_files(move |files| {
            let Some(mut segment) = files.load_next(System.now().0) else { return Ok(false) };
            feed.load(mem::take(&mut segment.events));
            history.load_segment(segment);
            Ok(true)
        });
        loading.await.unwrap_or(false)
    }

    async fn keep_offering(&self, saved: &Notify) {
        loop {
            // The next offer goes on where this one has timed out.
            let _ = timeout(OFFER_INTERVAL, self.offer_to_all()).await;
            let _ = timeout(OFFER_INTERVAL, saved.notified()).await;
        }
    }

    async fn offer_to_all(&self) {
        let status = self.raft.status();
        let mut offers = Vec::new();
        for member in status.members.iter().filter(|member| member.id != status.id) {
            offers.push(self.offer(self.raft.address_of(member)));
        }
        for error in join_all(offers).await.into_iter().filter_map(Result::err) {
            // Expected of a manager that is down, or whose release lacks the call.
            tracing::debug!(%error, "could not copy the history to a manager");
        }
    }

    /// Sends a manager the segments that it lacks, the newest first.
    async fn offer(&self, address: String) -> io::Result<()> {
        let names = self.with_files(|files| Ok(Vec::from_iter(files.sweep(System.now().0)))).await?;
        if names.is_empty() {
            return Ok(());
        }
        let mut client = HistoryCopiesClient::new(self.peers.channel(&address).map_err(io::Error::other)?);
        let response = client.offer_segments(v1::OfferSegmentsRequest { names }).await.map_err(io::Error::other)?;
        for name in response.into_inner().missing.into_iter().rev() {
            let Ok(content) = self.with_files(move |files| files.read(name)).await else { continue };
            client.put_segment(v1::PutSegmentRequest { name, content }).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Runs an action on a thread that may block. It completes even if the caller is cancelled.
    async fn with_files<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut SegmentFiles) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let files = Arc::clone(&self.files);
        tokio::task::spawn_blocking(move || action(&mut files.lock())).await?
    }
}

#[warren_handlers::handlers]
impl history_copies_server::HistoryCopies for HistoryKeeper {
    async fn offer_segments(
        &self,
        request: Request<v1::OfferSegmentsRequest>,
    ) -> Result<Response<v1::OfferSegmentsResponse>, Status> {
        let now = System.now().0;
        let own = self.with_files(move |files| Ok(files.sweep(now))).await?;
        let mut missing = request.into_inner().names;
        missing.retain(|name| !own.contains(name) && !has_expired(*name, now));
        Ok(Response::new(v1::OfferSegmentsResponse { missing }))
    }

    async fn put_segment(
        &self,
        request: Request<v1::PutSegmentRequest>,
    ) -> Result<Response<v1::PutSegmentResponse>, Status> {
        let v1::PutSegmentRequest { name, content } = request.into_inner();
        let history = self.history.clone();
        let writing = self.with_files(move |files| {
            if let Some(handover) = Segment::decode_handover(&files.cluster, &content)? {
                history.receive(handover);
            }
            files.write(name, &content)
        });
        writing.await.map_err(|error| Status::failed_precondition(format!("cannot store the segment: {error}")))?;
        Ok(Response::new(v1::PutSegmentResponse {}))
    }
}
