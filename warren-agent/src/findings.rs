//! Keeps the last minutes of the node's measurements, for `warren why` and `warren-agent why`.

use std::{
    borrow::Cow,
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use warren_findings::{Diagnosis, Evidence, INTERVAL, LENGTH, Reading, Summary, Window};
use warren_proto::v1;
use warren_telemetry::{Source, endpoint::Listener};

/// Path of the node's findings on the metrics endpoint.
pub(crate) const PATH: &str = "/findings";
/// Time from an incomplete reading to the next one.
const RETRY: Duration = Duration::from_secs(1);

/// The requests that each container has received, by the names of its workload and its own.
pub(crate) type Replicas = HashMap<(String, String), v1::ServedTotals>;

/// Records the series of sources in a [`Window`].
pub(crate) struct Recorder {
    sources: Vec<Arc<dyn Source>>,
    is_complete: Box<dyn Fn() -> bool + Send + Sync>,
    read_replicas: Box<dyn Fn() -> Replicas + Send + Sync>,
    replicas: Mutex<Replicas>,
    window: Mutex<Window>,
}

impl Recorder {
    /// Takes a first reading, and further ones until `shutdown`. `is_complete` says whether the sources have all counts
    /// from before the agent's start.
    pub(crate) async fn start(
        sources: Vec<Arc<dyn Source>>,
        is_complete: impl Fn() -> bool + Send + Sync + 'static,
        read_replicas: impl Fn() -> Replicas + Send + Sync + 'static,
        tasks: &TaskTracker,
        shutdown: &CancellationToken,
    ) -> Arc<Self> {
        let recorder = Arc::new(Self {
            sources,
            is_complete: Box::new(is_complete),
            read_replicas: Box::new(read_replicas),
            replicas: Mutex::default(),
            window: Mutex::default(),
        });
        let mut pause = recorder.record().await;
        let recording = Arc::clone(&recorder);
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(async move {
            loop {
                tokio::time::sleep(pause).await;
                pause = recording.record().await;
            }
        }));
        recorder
    }

    /// Serves the findings of all workloads at [`PATH`]. `complete` adds what their engines know.
    pub(crate) fn serve(
        self: &Arc<Self>,
        listener: Listener,
        complete: impl Fn(&mut v1::GetFindingsResponse) + Send + Sync + 'static,
    ) -> Listener {
        let recorder = Arc::clone(self);
        listener.with_document(PATH, move || {
            recorder.read(|window, reading| {
                let mut summary = Summary::new(reading.workloads(), Duration::ZERO);
                summary.add("this node", window.activity(reading, LENGTH, None));
                let mut report = summary.report();
                let mut evidence = recorder.evidence(window, reading);
                evidence.findings =
                    report.services.iter().map(|own| (own.name.clone(), own.findings.clone())).collect();
                let diagnosis = Diagnosis::new(&evidence, None);
                for workload in &mut report.services {
                    diagnosis.complete(&workload.name.clone(), workload);
                }
                complete(&mut report);
                report
            })
        })
    }

    /// Answers a manager's query. Blocks.
    pub(crate) fn activity(&self, query: &v1::ActivityQuery) -> v1::Activity {
        let length = query.window.and_then(|length| length.try_into().ok()).unwrap_or(LENGTH);
        let service = Some(query.service.as_str()).filter(|name| !name.is_empty());
        self.read(|window, reading| {
            let mut evidence = query.with_signals.then(|| self.evidence(window, reading));
            if let Some((evidence, service)) = evidence.as_mut().zip(service) {
                evidence.signals.to_mut().retain(|name| name == service);
            }
            let signals = evidence.and_then(|evidence| serde_json::to_string(&evidence).ok()).unwrap_or_default();
            v1::Activity { signals, ..window.activity(reading, length, service) }
        })
    }

    /// Records a reading, and returns the time until the next one.
    async fn record(self: &Arc<Self>) -> Duration {
        let recorder = Arc::clone(self);
        let recorded = tokio::task::spawn_blocking(move || {
            recorder.read(|window, reading| {
                recorder.record_replicas(window);
                window.record(reading);
                if reading.is_complete { INTERVAL } else { RETRY }
            })
        });
        recorded.await.unwrap_or(INTERVAL)
    }

    fn record_replicas(&self, window: &mut Window) {
        let mut latest = self.replicas.lock();
        for (key, before) in std::mem::replace(&mut *latest, (self.read_replicas)()) {
            if let Some(after) = latest.get(&key) {
                window.add_replica(key.0, &key.1, before, *after);
            }
        }
    }

    /// Returns this node's signals up to a reading, without findings.
    fn evidence(&self, window: &mut Window, reading: &Reading) -> Evidence<'static> {
        self.record_replicas(window);
        let (signals, now) = window.signals(reading);
        let replicas = self.replicas.lock();
        Evidence {
            signals: Cow::Owned(signals),
            now,
            clock_offset: SystemTime::UNIX_EPOCH
                .elapsed()
                .unwrap_or_default()
                .saturating_sub(window.uptime(Instant::now()))
                .as_secs() as i64,
            running: replicas.keys().map(|(workload, _)| workload.clone()).collect(),
            ..Evidence::default()
        }
    }

    /// Reads the sources with the window locked: readings out of order would look like resets.
    fn read<T>(&self, with: impl FnOnce(&mut Window, &Reading) -> T) -> T {
        let mut window = self.window.lock();
        let is_complete = (self.is_complete)();
        let series = self.sources.iter().flat_map(|source| source.collect()).collect();
        with(&mut window, &Reading { at: Instant::now(), series, is_complete })
    }
}
