//! The gRPC API, with one file per resource. One place maps errors to status codes, and one layer counts and times all
//! calls.

mod backups;
mod blobs;
mod certificates;
mod cluster;
mod containers;
mod deployments;
mod events;
mod exec;
mod history;
mod images;
mod incidents;
mod ingresses;
mod jobs;
mod layer;
mod lock;
mod logs;
mod nodes;
mod notifiers;
mod operators;
mod pages;
mod problems;
mod raft;
mod rebalance;
mod reflection;
mod secrets;
mod services;
mod sign_in;
mod stacks;
mod stats;
mod transfers;
mod volumes;

use std::{sync::Arc, time::Duration};

use tonic::codec::CompressionEncoding;
use warren_proto::v1::{
    self, backups_server::BackupsServer, blob_copies_server::BlobCopiesServer, blobs_server::BlobsServer,
    certificates_server::CertificatesServer, cluster_server::ClusterServer, containers_server::ContainersServer,
    deployments_server::DeploymentsServer, dispatcher_server::DispatcherServer, events_server::EventsServer,
    exec_server::ExecServer, history_server::HistoryServer, images_server::ImagesServer,
    incidents_server::IncidentsServer, ingresses_server::IngressesServer, jobs_server::JobsServer,
    lock_server::LockServer, logs_server::LogsServer, nodes_server::NodesServer, notifiers_server::NotifiersServer,
    operators_server::OperatorsServer, problems_server::ProblemsServer, raft_server::RaftServer,
    secrets_server::SecretsServer, services_server::ServicesServer, sign_in_server::SignInServer,
    stacks_server::StacksServer, stats_server::StatsServer, volume_transfers_server::VolumeTransfersServer,
    volumes_server::VolumesServer,
};

pub use layer::MetricsLayer;

pub use crate::{
    admission::digests,
    error::{Error, status},
};
use crate::{
    admission::{Admission, digests::DigestResolver, second_writers, written_files},
    agents::{Confirmations, Dispatcher, Relay, ScalingInbox},
    backups::Backups,
    blobs::BlobStore,
    clock::Environment,
    control::{liveness::Liveness, notifications::Notifications, verdict::Verdicts},
    findings::FindingsCollector,
    history::History,
    messages::{
        convert,
        validate::{self, Policy},
    },
    metrics::ManagerMetrics,
    peers::MAX_MESSAGE,
    problems::ProblemSources,
    stacks::applier::Applier,
    state::{Change, Service, State, Transaction},
    store::Store,
    telemetry::feed::Feed,
    transfers::Transfers,
    trust::vault::Vault,
};

/// How long a call waits for all nodes that are not down to send requests to the ready containers.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(3);

/// Shared dependencies of the API's services.
#[derive(Clone, Debug)]
pub struct Context {
    /// The cluster's state.
    pub store: Store,
    /// The health of the nodes.
    pub liveness: Liveness,
    /// The manager's metrics.
    pub metrics: Arc<ManagerMetrics>,
    /// The clock and the source of random numbers.
    pub environment: Arc<dyn Environment>,
    /// The restrictions on services.
    pub policy: Policy,
    /// Resolves image tags to digests.
    pub registries: Arc<dyn DigestResolver>,
    /// Decrypts secrets.
    pub vault: Vault,
    /// Pushed images and files; `None` in a simulation.
    pub(crate) blobs: Option<BlobStore>,
    /// Which changes of the network directory the nodes have applied.
    pub(crate) confirmations: Confirmations,
    /// Wakes services that sleep.
    pub(crate) scaling: ScalingInbox,
    /// How the new containers of deployments compare with the old ones.
    pub(crate) verdicts: Verdicts,
    /// The measurements of the last day.
    pub(crate) history: History,
    /// Checks objects, and turns them into changes.
    pub(crate) admission: Admission,
    /// Asks the nodes for findings.
    pub(crate) findings: FindingsCollector,
    /// What the list of problems is derived from.
    pub(crate) problems: ProblemSources,
    /// Sends to notifiers.
    pub(crate) notifications: Notifications,
}

impl Context {
    /// Converts a service for a response. A deployment that is being judged has the verdict of this moment, unless the
    /// stored one says more.
    fn show(&self, service: &Service, state: &State) -> v1::Service {
        let mut shown = convert::service(service, state, |node| self.liveness.health(node));
        if let Some((stored, shown)) = state.deployment(&service.id).zip(shown.deployment.as_mut())
            && stored.is_judged()
            && stored.failure().is_none_or(|failure| failure.reason() != v1::VerdictReason::Deadline)
        {
            let live = self.verdicts.of(state, stored);
            shown.verdict = shown.verdict.take().into_iter().chain([live]).max_by_key(v1::Verdict::outcome);
        }
        // The reason for a rollback is in the deployment that it has ended.
        if let Some((undone, shown)) = state.deployments_of(&service.id).nth_back(1).zip(shown.deployment.as_mut())
            && undone.phase == v1::DeploymentPhase::RolledBack
        {
            shown.message = format!("revision {} was {}; {}", undone.to, undone.message(), shown.message);
        }
        if let Some(scaling) = &mut shown.scaling {
            scaling.remark = self.scaling.remark(&service.id);
        }
        shown.written_files = written_files::warnings(state, service);
        if service.spec.is_single() {
            shown.scale_warning = second_writers::of_more_replicas(state, service).unwrap_or_default();
        }
        shown
    }

    /// Commits changes, unless the request with this id has been applied.
    async fn commit_once(&self, request_id: String, changes: Vec<Change>) -> Result<(), Error> {
        validate::request_id(&request_id)?;
        self.store.transact(&Transaction { request_id, changes, origin: None }).await?;
        Ok(())
    }
}

/// Maximum size in bytes of a request that may contain a secret. It is well above a secret's own limit, so that a
/// secret that is too large is rejected with an explanation.
const MAX_SECRET_REQUEST: usize = 16 << 20;

/// Maximum size in bytes of a request with the objects of a stack. It is above the 64 MiB of manifests that the CLI
/// reads, because only the objects that change count towards the limit of an apply.
const MAX_APPLY_REQUEST: usize = 80 << 20;

/// Maximum size in bytes of a request to services that can be called without a certificate. A request for a
/// certificate, with its token, is a tenth of that. Larger requests are rejected by their length, before memory is
/// allocated for them.
const MAX_NEWCOMER: usize = 64 << 10;

/// All services of the API.
#[must_use]
pub(crate) fn router(
    context: &Context,
    dispatcher: Dispatcher,
    relay: Relay,
    transfers: Transfers,
    backups: Backups,
    feed: Feed,
) -> tonic::service::Routes {
    let mut routes = tonic::service::Routes::builder();
    let (health_reporter, health) = tonic_health::server::health_reporter();
    // The empty service name, which stands for the whole server, is reported as serving from the start.
    drop(health_reporter);
    let applier = Applier::new(context.admission.clone());
    let services = services::Services(context.clone());
    routes
        .add_service(DeploymentsServer::new(deployments::Deployments(context.clone(), services.clone())))
        .add_service(ServicesServer::new(services).max_decoding_message_size(MAX_SECRET_REQUEST))
        .add_service(
            StacksServer::new(stacks::Stacks(context.clone(), applier)).max_decoding_message_size(MAX_APPLY_REQUEST),
        )
        .add_service(JobsServer::new(jobs::Jobs(context.clone())).max_decoding_message_size(MAX_SECRET_REQUEST))
        .add_service(ContainersServer::new(containers::Containers(context.clone())))
        .add_service(NodesServer::new(nodes::Nodes::new(context.clone())))
        .add_service(
            SecretsServer::new(secrets::Secrets(context.clone())).max_decoding_message_size(MAX_SECRET_REQUEST),
        )
        .add_service(LogsServer::new(logs::Logs(context.clone(), relay.clone())))
        .add_service(ExecServer::new(exec::Exec(context.clone(), relay.clone())))
        .add_service(StatsServer::new(stats::Stats(context.clone(), relay)))
        .add_service(HistoryServer::new(history::HistoryApi(context.clone())))
        .add_service(VolumesServer::new(volumes::Volumes(context.clone(), transfers.clone())))
        .add_service(VolumeTransfersServer::new(transfers))
        .add_service(BackupsServer::new(backups::BackupsApi(context.clone(), backups)))
        .add_service(IngressesServer::new(ingresses::Ingresses(context.clone())))
        .add_service(
            CertificatesServer::new(certificates::Certificates(context.clone()))
                .max_decoding_message_size(MAX_SECRET_REQUEST),
        )
        .add_service(ClusterServer::new(cluster::ClusterApi(context.clone())).max_decoding_message_size(MAX_NEWCOMER))
        .add_service(OperatorsServer::new(operators::Operators(context.clone())))
        .add_service(
            SignInServer::new(sign_in::SignInApi::new(context.clone())).max_decoding_message_size(MAX_NEWCOMER),
        )
        .add_service(ProblemsServer::new(problems::ProblemsApi(context.clone())))
        .add_service(IncidentsServer::new(incidents::IncidentsApi(context.clone())))
        .add_service(NotifiersServer::new(notifiers::NotifiersApi(context.clone())))
        .add_service(LockServer::new(lock::Open))
        .add_service(EventsServer::new(events::Events(context.clone(), feed)))
        .add_service(
            RaftServer::new(raft::Raft(context.store.raft().clone()))
                .max_decoding_message_size(MAX_MESSAGE)
                .max_encoding_message_size(MAX_MESSAGE),
        )
        .add_service(DispatcherServer::new(dispatcher))
        .add_service(reflection::Reflection)
        .add_service(health.max_decoding_message_size(MAX_NEWCOMER));
    if let Some(store) = &context.blobs {
        let blobs = BlobsServer::new(blobs::Blobs::new(context.clone(), store.clone()));
        routes
            .add_service(blobs.accept_compressed(CompressionEncoding::Gzip))
            .add_service(BlobCopiesServer::new(blobs::copies::BlobCopies(context.clone(), store.clone())))
            .add_service(ImagesServer::new(images::Images(context.clone(), store.clone())));
    }
    routes.routes()
}
