//! A simulated agent's connection to the leader.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use warren_backoff::{Backoff, with_jitter};
use warren_proto::v1::{
    self, agent_message, dispatcher_client::DispatcherClient, manager_message, nodes_client::NodesClient,
};

use super::{Agent, backups};
use crate::{network, shared::manager_name};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

/// Opens one session after another, for ever.
pub(super) async fn keep(agent: Agent) {
    let mut backoff = BACKOFF;
    loop {
        let leader = agent.shared.leader().filter(|_| agent.knows_leader);
        let managers = leader.map_or_else(|| agent.shared.manager_names(), |leader| vec![manager_name(leader)]);
        let manager = &managers[agent.roll(0..managers.len() as u64) as usize];
        let ended = session(&agent, manager).await;
        agent.inner().alone_since.get_or_insert(turmoil::sim_elapsed().unwrap_or_default());
        if let Some((_, since)) = agent.inner().settled.take() {
            backoff = BACKOFF;
            let why = ended.err().map_or_else(|| "closed".to_owned(), |error| error.to_string());
            agent.shared.trace(format!(
                "{}: session with {manager} since {:.3} ended: {why}",
                agent.id,
                since.as_secs_f64()
            ));
        }
        let pause = with_jitter(backoff.next_delay(), agent.roll(0..500) as f64 / 500.0);
        tokio::time::sleep(pause).await;
    }
}

async fn renew(agent: Agent, mut dispatcher: DispatcherClient<tonic::transport::Channel>) {
    let asked_at = turmoil::sim_elapsed().unwrap_or_default();
    let renewal = dispatcher.renew_lease(v1::RenewLeaseRequest { node_id: agent.id.clone() });
    if let Ok(Ok(_)) = tokio::time::timeout(MAX_WAIT, renewal).await {
        agent.confirmed(asked_at);
    }
}

/// Applies the updates of a session's network directory, and confirms them.
async fn apply_tables(
    agent: Agent,
    mut parts: mpsc::UnboundedReceiver<v1::NetworkUpdate>,
    sender: mpsc::Sender<v1::AgentMessage>,
) {
    let mut pending = Vec::new();
    // Applies all queued updates together, as real agents do.
    while parts.recv_many(&mut pending, usize::MAX).await > 0 {
        // This takes time, sometimes longer than the default drain delay, so that a leader that did not wait for the
        // confirmation would stop a container too early.
        let takes = if agent.roll(0..8) == 0 { 1200..2000 } else { 0..100 };
        tokio::time::sleep(Duration::from_millis(agent.roll(takes))).await;
        let confirmed = pending.iter().rev().find(|part| !part.more).map(|part| part.version);
        pending.drain(..).for_each(|part| agent.follow(part));
        if let Some(version) = confirmed {
            let message = Some(agent_message::Message::NetworkApplied(v1::NetworkApplied { version }));
            // Fails if the session has ended.
            let _ = sender.send(v1::AgentMessage { message }).await;
        }
    }
}

/// Timeout of requests to a manager.
const MAX_WAIT: Duration = Duration::from_secs(3);

async fn session(agent: &Agent, manager: &str) -> anyhow::Result<()> {
    let channel = network::connect(manager).await?;
    let description = v1::NodeDescription {
        hostname: agent.id.clone(),
        resources: Some(v1::ResourceAmounts { cpu_millis: 64_000, memory_bytes: 1 << 36 }),
        ..Default::default()
    };
    let request =
        v1::RegisterNodeRequest { node_id: agent.id.clone(), description: Some(description), ..Default::default() };
    let registered = tokio::time::timeout(MAX_WAIT, NodesClient::new(channel.clone()).register_node(request)).await??;
    let subnets = registered.into_inner().node.unwrap_or_default().subnets;
    if let Some((prefix, _)) = subnets.iter().find_map(|subnet| subnet.rsplit_once('.')) {
        agent.inner().subnet.0 = format!("{prefix}.");
    }
    let (sender, outgoing) = mpsc::channel(16);
    let send = async |message| sender.send(v1::AgentMessage { message: Some(message) }).await;
    let (node_id, boot_id) = (agent.id.clone(), "boot".to_owned());
    let hello = v1::Hello {
        node_id,
        boot_id,
        confirms_network: true,
        ended: agent.ended(),
        conditions: None,
        supports_stacks: true,
        schema: warren_manager::state::SCHEMA,
        supports_transfers: true,
        volumes: agent.directories(),
        lists_volumes: true,
        copies: Vec::new(),
    };
    send(agent_message::Message::Hello(hello)).await?;
    let mut dispatcher = DispatcherClient::new(channel);
    let opened = dispatcher.session(ReceiverStream::new(outgoing));
    let mut incoming = tokio::time::timeout(MAX_WAIT, opened).await??.into_inner();
    let (parts, received) = mpsc::unbounded_channel();
    // Ends with the session.
    let mut applying = tokio::task::JoinSet::new();
    applying.spawn(apply_tables(agent.clone(), received, sender.clone()));
    let mut heartbeat = tokio::time::interval(Duration::from_millis(500));
    let mut all = true;
    let mut sequence = None;
    loop {
        tokio::select! {
            message = incoming.message() => {
                let Some(message) = message? else { return Ok(()) };
                match message.message {
                    Some(manager_message::Message::Assignments(message)) => {
                        if message.kind() == v1::AssignmentKind::Incremental && sequence != Some(message.applies_to) {
                            anyhow::bail!("out of sequence");
                        }
                        sequence = Some(message.results_in);
                        agent.assign(manager, message);
                    }
                    Some(manager_message::Message::Network(part)) => {
                        // Only fails if the task has ended, as the session will.
                        let _ = parts.send(part);
                    }
                    Some(manager_message::Message::Transfer(request)) => {
                        applying.spawn(backups::serve(agent.clone(), dispatcher.clone(), request));
                    }
                    _ => {}
                }
            }
            () = agent.wakeup.notified() => {}
            _ = heartbeat.tick() => {
                send(agent_message::Message::Heartbeat(v1::Heartbeat { sent_at: Some(agent.now()) })).await?;
                for report in agent.scaling_reports() {
                    send(report).await?;
                }
                if agent.inner().containers.values().any(|container| container.is_leased) {
                    tokio::spawn(renew(agent.clone(), dispatcher.clone()));
                }
            }
        }
        let statuses = agent.reports(std::mem::take(&mut all));
        if !statuses.is_empty() {
            send(agent_message::Message::Status(v1::StatusReport { statuses, sent_at: Some(agent.now()) })).await?;
        }
    }
}
