//! Where the agent's measurements come from, and who gets them.

use std::{sync::Arc, time::SystemTime};

use parking_lot::Mutex;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use warren_telemetry::{Dated, ProcessSource, Source, build::BuildInfo, otlp};
use warren_watchdog::vital;

use super::{Options, components::Components, peers, probing::Probing};
use crate::{
    findings::Recorder,
    ingress::Ingress,
    probes::{self, Labelled, Maps, ProbeSource, start_sweep},
    stats,
    tasks::Timings,
};

/// The sources of the node's series.
pub(super) struct Sources {
    /// Durations that the supervisor measures; one of `reported`.
    pub(super) timings: Arc<Timings>,
    /// Those that managers get.
    pub(super) reported: Vec<Arc<dyn Source>>,
    /// Resource usage and pings. Managers do not get these series: there are several per container or peer, for every node.
    used: Vec<Arc<dyn Source>>,
}

impl Sources {
    /// Creates the sources, and starts the tasks that maintain the probes' maps.
    pub(super) async fn start(
        options: &Options,
        components: &Components,
        tasks: &TaskTracker,
        shutdown: &CancellationToken,
    ) -> Self {
        let resources = Dated::new(stats::Used::new(components.board.clone()), SystemTime::now(), &Arc::default());
        let mut used: Vec<Arc<dyn Source>> = vec![Arc::new(resources), components.network.packet_loss()];
        let starts = Arc::new(Mutex::new(components.probing.maps().map(Maps::start_times).unwrap_or_default()));
        let probes: Arc<dyn Source> = match &components.probing {
            Probing::Kernel(maps, groups) => {
                let source = ProbeSource::new(Arc::clone(maps), Arc::clone(groups));
                let search = probes::SearchList::of([options.dns.domain.as_str()]);
                start_sweep(maps, groups, search, tasks, shutdown).await;
                let tables = components.directory.tables();
                tasks.spawn(probes::peers::follow_directory(
                    Arc::clone(maps),
                    tables,
                    peers::services,
                    shutdown.clone(),
                ));
                used.push(probes::Saturation::start(maps, groups, tasks, shutdown));
                Arc::new(Dated::new(source, maps.origin(), &starts))
            }
            Probing::Absent(absence) => Arc::new(probes::ProbesAbsent(absence.reason.name().to_owned())),
        };
        let timings = Arc::new(Timings::new(matches!(components.probing, Probing::Absent(_))));
        let reported: Vec<Arc<dyn Source>> = vec![
            Arc::new(Dated::new(Arc::clone(&timings), SystemTime::now(), &Arc::default())),
            probes,
            // Its process may be older than the agent.
            Arc::new(Dated::new(components.ingress.clone(), probes::boot_time(), &starts)),
        ];
        Self { timings, reported, used }
    }

    /// Adds all series to the agent's endpoint, and starts to export them and the containers' logs with OTLP.
    pub(super) fn export(
        &self,
        options: &Options,
        components: &Components,
        tasks: &TaskTracker,
        shutdown: &CancellationToken,
    ) -> Result<(), otlp::InvalidEndpoint> {
        let meters = &components.meters;
        components.network.observe(meters);
        components.resolver.observe(meters);
        meters.add_source(Arc::new(ProcessSource));
        meters.add_source(Arc::new(BuildInfo));
        let backends: Arc<dyn Source> = Arc::new(components.ingress.backends());
        for source in self.reported.iter().chain(&self.used).chain([&backends]) {
            meters.add_source(Arc::new(Labelled { hostname: options.hostname.shared(), source: Arc::clone(source) }));
        }
        if let Some(otlp) = &options.telemetry.otlp {
            tasks.spawn(otlp::exporter(otlp, meters.clone(), shutdown.clone().cancelled_owned())?);
        }
        if let Some(settings) = options.telemetry.logs.as_ref().filter(|_| options.logs.is_exported) {
            let exporter = otlp::LineExporter::new(meters, settings)?;
            tasks.spawn(vital(components.logs.clone().export(exporter, shutdown.clone())));
        }
        Ok(())
    }

    /// Starts to keep the last minutes of the series, for findings.
    pub(super) async fn record(
        &self,
        ingress: &Ingress,
        tasks: &TaskTracker,
        shutdown: &CancellationToken,
    ) -> Arc<Recorder> {
        let recorded = self.reported.iter().chain(&self.used).cloned().collect();
        let ingress = ingress.clone();
        // The leader compares replicas, which are on several nodes.
        Recorder::start(recorded, move || ingress.has_reported(), Default::default, tasks, shutdown).await
    }
}
