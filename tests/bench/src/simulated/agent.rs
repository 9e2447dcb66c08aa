//! One simulated agent, which immediately reports every assigned container as running.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::mpsc,
    time::{Instant, interval, interval_at, sleep_until},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use warren_proto::v1::{
    self, agent_message, cluster_client::ClusterClient, dispatcher_client::DispatcherClient, manager_message,
    nodes_client::NodesClient,
};

use super::{HEARTBEAT, series, traffic::Traffic};

/// Number of heartbeats between two requests for the list of managers.
const HEARTBEATS_PER_LIST: u32 = 15;

pub(crate) struct Agent {
    pub(crate) id: String,
    hostname: String,
    /// Its first report in each session.
    pub(crate) series: Vec<v1::Series>,
    /// What its containers do; `None` for an idle agent.
    pub(crate) traffic: Option<Traffic>,
    /// The last byte of each container's address; `None` if they get none.
    pub(crate) addresses: Option<BTreeMap<String, usize>>,
    /// Counts the messages that it receives.
    messages: Arc<AtomicUsize>,
}

pub(crate) fn hostname(number: usize) -> String {
    format!("node-{number:05}")
}

impl Agent {
    /// Creates an idle agent.
    pub(crate) fn new(number: usize, messages: Arc<AtomicUsize>) -> Self {
        Self {
            id: format!("n{number:05}"),
            hostname: hostname(number),
            series: series::idle(),
            traffic: None,
            addresses: None,
            messages,
        }
    }

    /// Registers its node, and runs a session. Returns `None` when that fails or ends.
    pub(crate) async fn run_session(&mut self, channel: Channel) -> Option<()> {
        let node = NodesClient::new(channel.clone()).register_node(self.registration()).await.ok()?.into_inner().node?;

        let (sender, outgoing) = mpsc::channel(16);
        let hello = v1::Hello {
            node_id: self.id.clone(),
            boot_id: "bench".to_owned(),
            schema: warren_manager::state::SCHEMA,
            ..Default::default()
        };
        send(&sender, agent_message::Message::Hello(hello)).await?;
        let mut dispatcher = DispatcherClient::new(channel.clone());
        let mut incoming = dispatcher.session(ReceiverStream::new(outgoing)).await.ok()?.into_inner();
        let telemetry = v1::TelemetrySnapshot { series: self.series.clone(), ..Default::default() };
        send(&sender, agent_message::Message::Telemetry(telemetry)).await?;

        let mut cluster = ClusterClient::new(channel);
        let mut heartbeat = interval(HEARTBEAT);
        let mut next_list = Instant::now() + HEARTBEAT * HEARTBEATS_PER_LIST;
        loop {
            tokio::select! {
                message = incoming.message() => {
                    let Ok(Some(message)) = message else { return None };
                    self.messages.fetch_add(1, Ordering::Relaxed);
                    if let Some(manager_message::Message::HeartbeatPeriod(periods)) = &message.message
                        && let Some(traffic) = &self.traffic
                    {
                        traffic.set_interval(periods.min_telemetry_interval.unwrap_or_default().try_into().ok()?);
                    }
                    match message.message {
                        Some(manager_message::Message::Network(v1::NetworkUpdate { version, .. })) => {
                            send(&sender, agent_message::Message::NetworkApplied(v1::NetworkApplied { version })).await?;
                        }
                        Some(manager_message::Message::Assignments(assigned)) => {
                            if let Some(traffic) = &mut self.traffic {
                                traffic.assign(&assigned);
                            }
                            send(&sender, self.all_running(&node, assigned)).await?;
                        }
                        Some(manager_message::Message::Stats(request)) => self.upload_activity(&dispatcher, request),
                        Some(manager_message::Message::Welcome(v1::Welcome { heartbeat_period: Some(period), .. }))
                        | Some(manager_message::Message::HeartbeatPeriod(v1::HeartbeatPeriod { period: Some(period), .. })) => {
                            let period = Duration::try_from(period).ok()?;
                            if period != heartbeat.period() {
                                heartbeat = interval_at(Instant::now() + period, period);
                            }
                        }
                        _ => {}
                    }
                }
                _ = heartbeat.tick() => {
                    for message in self.report() {
                        send(&sender, message).await?;
                    }
                }
                () = sleep_until(next_list) => {
                    next_list = Instant::now() + heartbeat.period() * HEARTBEATS_PER_LIST;
                    let _ = cluster.get_cluster_info(v1::GetClusterInfoRequest {}).await;
                }
            }
        }
    }

    fn all_running(&mut self, node: &v1::Node, assigned: v1::Assignments) -> agent_message::Message {
        let statuses = assigned.changed.into_iter().map(|v1::Assignment { container_id, .. }| {
            let mut status = v1::ContainerStatus { state: v1::ContainerState::Running.into(), ..Default::default() };
            if let Some(addresses) = &mut self.addresses {
                let next = addresses.len() + 2;
                let host = addresses.entry(container_id.clone()).or_insert(next);
                status.addresses.push(node.subnets[0].replace("0/24", &host.to_string()));
            }
            v1::ReportedStatus { container_id, status: Some(status) }
        });
        agent_message::Message::Status(v1::StatusReport { statuses: statuses.collect(), sent_at: None })
    }

    fn registration(&self) -> v1::RegisterNodeRequest {
        let description = v1::NodeDescription {
            hostname: self.hostname.clone(),
            resources: Some(v1::ResourceAmounts { cpu_millis: 64_000, memory_bytes: 1 << 38 }),
            ..Default::default()
        };
        v1::RegisterNodeRequest { node_id: self.id.clone(), description: Some(description), ..Default::default() }
    }

    /// Answers the leader's request for the counts from which it derives findings.
    fn upload_activity(&self, dispatcher: &DispatcherClient<Channel>, request: v1::AgentStatsRequest) {
        let Some(traffic) = &self.traffic else { return };
        let Some(window) = request.activity.and_then(|query| Duration::try_from(query.window?).ok()) else { return };
        let messages = [
            v1::UploadStatsRequest { id: request.id, ..Default::default() },
            v1::UploadStatsRequest { activity: Some(traffic.activity(window)), ..Default::default() },
        ];

        let mut dispatcher = dispatcher.clone();
        tokio::spawn(async move {
            let _ = dispatcher.upload_stats(tokio_stream::iter(messages)).await;
        });
    }

    /// Returns the messages of a heartbeat.
    fn report(&mut self) -> Vec<agent_message::Message> {
        if let Some(traffic) = &mut self.traffic {
            return traffic.report();
        }
        // An agent without changes sends an empty increment.
        vec![agent_message::Message::Telemetry(v1::TelemetrySnapshot { incremental: true, ..Default::default() })]
    }
}

async fn send(sender: &mpsc::Sender<v1::AgentMessage>, message: agent_message::Message) -> Option<()> {
    sender.send(v1::AgentMessage { message: Some(message) }).await.ok()
}
