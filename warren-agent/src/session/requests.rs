//! Requests of a manager on behalf of its clients: containers' logs, resource usage, commands, and volume transfers.
//!
//! Each is answered on a connection of its own. A slow reader stalls what is sent to it, which on a shared connection
//! would include the heartbeats.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use warren_findings::logs::Search;
use warren_masking::Mask;
use warren_pki::Dialer;
use warren_proto::v1::{self, dispatcher_client::DispatcherClient};
use warren_telemetry::Source;

use super::{Options, positive};
use crate::{
    backups::Backups,
    exec::Execs,
    files::blocking,
    findings::Recorder,
    logs::{self, Logs},
    masks::Masks,
    network::Network,
    runtime::Images,
    stats,
    tasks::Board,
    volumes::{self, Volumes},
};

/// Answers the manager's requests for logs, resource usage, commands and volume transfers.
pub(super) struct Requests {
    manager: Dialer,
    board: Board,
    logs: Logs,
    masks: Masks,
    execs: Execs,
    sources: Vec<Arc<dyn Source>>,
    recorder: Arc<Recorder>,
    sampler: stats::Sampler,
    data_dir: PathBuf,
    volumes: Volumes,
    backups: Backups,
    images: Images,
}

impl Requests {
    pub(super) fn new(manager: Dialer, options: &Options, board: Board) -> Self {
        let (logs, execs, sources) = (options.logs.clone(), options.execs.clone(), options.sources.clone());
        let (sampler, volumes) = (options.sampler.clone(), options.volumes.clone());
        Self {
            manager,
            board,
            logs,
            masks: options.masks.clone(),
            execs,
            sources,
            recorder: Arc::clone(&options.recorder),
            sampler,
            data_dir: options.data_dir.clone(),
            volumes,
            backups: options.backups.clone(),
            images: options.images.clone(),
        }
    }

    /// Opens a connection to the manager for one call. A failure to connect is only logged: the manager gets no answer,
    /// and then reports an error to its client.
    fn call<F: Future<Output = ()> + Send>(&self, call: impl FnOnce(DispatcherClient<Channel>) -> F + Send + 'static) {
        let manager = self.manager.clone();
        tokio::spawn(async move {
            match manager.connect().await {
                Ok(channel) => call(DispatcherClient::new(channel)).await,
                Err(error) => tracing::debug!(%error, "could not connect to the manager to answer its request"),
            }
        });
    }

    pub(super) fn logs(&self, agent_request: v1::LogRequest) {
        let (logs, board) = (self.logs.clone(), self.board.clone());
        let masks = agent_request.masked.then(|| self.masks.clone());
        self.call(move |dispatcher| upload_logs(dispatcher, logs, masks, board, agent_request));
    }

    pub(super) fn stats(&self, agent_request: v1::AgentStatsRequest) {
        if !agent_request.sample_services.is_empty() {
            let (sampler, interval) = (self.sampler.clone(), positive(agent_request.interval, Duration::from_secs(1)));
            return self.call(move |dispatcher| sampler.upload(dispatcher, agent_request, interval));
        }
        if !agent_request.imported_image.is_empty() {
            let images = self.images.clone();
            return self.call(move |dispatcher| upload_imported(dispatcher, images, agent_request));
        }
        if let Some(trial) = agent_request.overlay_trial {
            let network = self.sampler.network.clone();
            return self.call(move |dispatcher| upload_trial(dispatcher, network, agent_request.id, trial));
        }
        if let Some(query) = agent_request.activity {
            let recorder = Arc::clone(&self.recorder);
            return self.call(move |dispatcher| upload_activity(dispatcher, recorder, agent_request.id, query));
        }
        let (board, sources) = (self.board.clone(), self.sources.clone());
        let data_dir = self.data_dir.clone();
        let volumes = self.volumes.clone();
        self.call(move |dispatcher| upload_stats(dispatcher, board, sources, data_dir, volumes, agent_request));
    }

    pub(super) fn exec(&self, agent_request: v1::AgentExecRequest) {
        let Some(start) = agent_request.start else { return self.execs.cancel(&agent_request.id) };
        let execs = self.execs.clone();
        self.call(move |dispatcher| execs.serve(dispatcher, agent_request.id, start));
    }

    pub(super) fn transfer(&self, mut request: v1::AgentTransferRequest) {
        let volumes = self.volumes.clone();
        let backups = self.backups.clone();
        self.call(move |dispatcher| {
            volumes::serve(dispatcher, request.id.clone(), move |pipe| match request.backup.take() {
                Some(task) => backups.perform(task, &request.volume_id, pipe),
                None => volumes.transfer(&request, pipe),
            })
        });
    }
}

/// Sends a manager the log of a container, or those of a service's containers, until the manager ends the call.
async fn upload_logs(
    mut dispatcher: DispatcherClient<Channel>,
    logs: Logs,
    masks: Option<Masks>,
    board: Board,
    request: v1::LogRequest,
) {
    let (sender, receiver) = mpsc::channel(16);
    let time = |at: pbjson_types::Timestamp| {
        SystemTime::try_from(prost_types::Timestamp { seconds: at.seconds, nanos: at.nanos }).ok()
    };
    // The manager has refused an invalid search.
    let Ok(search) = request.search.as_ref().map(Search::new).transpose() else { return };
    let query = logs::Query {
        follow: request.follow,
        tail: request.tail.map(|tail| tail as usize),
        since: request.since.and_then(time),
        until: request.until.and_then(time),
        search,
        mask: None,
    };
    let (kept, service, id) = (logs.clone(), request.service_id, request.container_id);
    let waiting = id.clone();
    // The disk may hang.
    let found = tokio::task::spawn_blocking(move || {
        if id.is_empty() {
            kept.containers_of_service(&service)
        } else {
            kept.find(&id).map(|id| (id, 0)).into_iter().collect()
        }
    });
    let mut wanted = found.await.unwrap_or_default();
    if wanted.is_empty() && board.get(&waiting).is_some() {
        // The container has written nothing yet.
        wanted.push((waiting, 0));
    }
    wanted.retain(|(container, _)| !request.except.contains(container));
    let first = v1::UploadLogsRequest { id: request.id, ..Default::default() };
    let sending = async {
        if sender.send(first).await.is_err() {
            return;
        }
        for (container, slot) in wanted {
            let runs = || board.get(&container).is_some_and(|status| status.state() < v1::ContainerState::Complete);
            let query = logs::Query { mask: mask_of(masks.as_ref(), &container).await, ..query.clone() };
            let (lines, mut waiting) = mpsc::channel(1);
            let directory = logs.directory(&container);
            let reading = logs::read(&directory, &query, runs, lines);
            let passing = async {
                while let Some(mut lines) = waiting.recv().await {
                    // The container may have been given another secret meanwhile.
                    let mask =
                        if query.follow { mask_of(masks.as_ref(), &container).await } else { query.mask.clone() };
                    if let Some(mask) = mask {
                        lines = masked(lines, mask).await;
                    }
                    let container_id = container.clone();
                    let upload = v1::UploadLogsRequest { lines, container_id, slot, ..Default::default() };
                    if sender.send(upload).await.is_err() {
                        return;
                    }
                }
            };
            if let (Err(error), ()) = tokio::join!(reading, passing) {
                tracing::debug!(container, %error, "a container's log could not be read");
            }
        }
        drop(sender);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = sending => {}
        // The manager responds when it has received everything, or when its client has disconnected.
        _ = dispatcher.upload_logs(ReceiverStream::new(receiver)) => {}
    }
}

async fn mask_of(masks: Option<&Masks>, container: &str) -> Option<Arc<Mask>> {
    let (masks, container) = (masks?.clone(), container.to_owned());
    Some(Arc::new(blocking(move || masks.of_log(&container)).await))
}

/// Applies a mask on another thread: long lines take a while.
async fn masked(lines: Vec<v1::LogLine>, mask: Arc<Mask>) -> Vec<v1::LogLine> {
    blocking(move || lines.into_iter().map(|line| v1::LogLine { text: mask.apply(&line.text), ..line }).collect()).await
}

/// Sends a manager what this node has counted lately.
async fn upload_activity(
    mut dispatcher: DispatcherClient<Channel>,
    recorder: Arc<Recorder>,
    id: String,
    query: v1::ActivityQuery,
) {
    /// Number of increases in one message. Each has at most about 2 KB.
    const PART: usize = 1000;
    let Ok(mut activity) = tokio::task::spawn_blocking(move || recorder.activity(&query)).await else { return };
    let message = |part| v1::UploadStatsRequest { activity: Some(part), ..Default::default() };
    let mut messages = vec![v1::UploadStatsRequest { id, ..Default::default() }];
    while let Some(rest @ 1..) = activity.increases.len().checked_sub(PART) {
        // The last part has all other fields.
        messages.push(message(v1::Activity { increases: activity.increases.split_off(rest), ..Default::default() }));
    }
    messages.push(message(activity));
    // After a failure, the manager tells its client that this node is missing.
    let _ = dispatcher.upload_stats(tokio_stream::iter(messages)).await;
}

/// Tells a manager what an imported image declares.
async fn upload_imported(dispatcher: DispatcherClient<Channel>, images: Images, request: v1::AgentStatsRequest) {
    let Ok(name) = request.imported_image.parse() else { return };
    let imported_image = images.imported(&name).await.map(|declared| v1::InspectImageResponse {
        imported: true,
        volumes: declared.volumes,
        tcp_ports: declared.tcp_ports.into_iter().map(u32::from).collect(),
        ..Default::default()
    });
    upload_answer(dispatcher, request.id, v1::UploadStatsRequest { imported_image, ..Default::default() }).await;
}

/// Tries the port of an overlay, and sends a manager the outcome.
async fn upload_trial(
    dispatcher: DispatcherClient<Channel>,
    network: Network,
    id: String,
    request: v1::OverlayTrialRequest,
) {
    let overlay_trial = Some(network.try_overlay(&request).await);
    upload_answer(dispatcher, id, v1::UploadStatsRequest { overlay_trial, ..Default::default() }).await;
}

/// Answers the request with this id in one message. After a failure, the manager finds that this node does not answer.
async fn upload_answer(mut dispatcher: DispatcherClient<Channel>, id: String, answer: v1::UploadStatsRequest) {
    let messages = [v1::UploadStatsRequest { id, ..Default::default() }, answer];
    let _ = dispatcher.upload_stats(tokio_stream::iter(messages)).await;
}

/// Sends a manager the resource usage of this node and its containers, until the manager ends the call.
async fn upload_stats(
    mut dispatcher: DispatcherClient<Channel>,
    board: Board,
    sources: Vec<Arc<dyn Source>>,
    data_dir: PathBuf,
    volumes: Volumes,
    agent_request: v1::AgentStatsRequest,
) {
    const DEFAULT: Duration = Duration::from_secs(1);
    let measure_volumes = agent_request.measure_volumes;
    let (sender, receiver) = mpsc::channel(1);
    let sending = async {
        let first = v1::UploadStatsRequest { id: agent_request.id, ..Default::default() };
        if sender.send(first).await.is_err() {
            return;
        }
        let mut tick = tokio::time::interval(positive(agent_request.interval, DEFAULT));
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        // The first tick is immediate.
        tick.tick().await;
        loop {
            let running = board.running();
            let sources = sources.clone();
            let data_dir = data_dir.clone();
            // This reads hundreds of small files.
            let read = tokio::task::spawn_blocking(move || stats::read(&running, &sources, &data_dir)).await;
            let Ok(mut stats) = read else { return };
            if measure_volumes && let Some(node) = &mut stats.node {
                node.volume_bytes = volumes.sizes();
            }
            if sender.send(v1::UploadStatsRequest { stats: Some(stats), ..Default::default() }).await.is_err() {
                return;
            }
            // New sizes are sent at once. A measurement that outlasts the interval continues on its thread.
            tokio::select! {
                _ = tick.tick() => {}
                true = refresh_sizes(volumes.clone()), if measure_volumes => {}
            }
        }
    };
    tokio::select! {
        () = sending => {}
        _ = dispatcher.upload_stats(ReceiverStream::new(receiver)) => {}
    }
}

/// Runs [`Volumes::refresh_sizes`] on a thread that may block.
async fn refresh_sizes(volumes: Volumes) -> bool {
    tokio::task::spawn_blocking(move || volumes.refresh_sizes(Instant::now())).await.unwrap_or(false)
}
