//! `warren node ...`

mod add;
mod drain;

use clap::Subcommand;
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::{manager::numbered, node::list, request_id},
    options::{complete, filter::ListArguments, labels},
    output::{self, FormatArguments, say, size},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Add a machine to the cluster, through SSH.
    ///
    /// Checks the machine, installs Warren there, and joins it. Succeeds once the node is ready and reaches the other nodes.
    /// It can be repeated after an interruption.
    Add(add::Arguments),
    /// List nodes.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListArguments,
    },
    /// Show a node.
    Inspect {
        /// Hostname, ID or unique ID prefix.
        #[arg(add = complete::nodes())]
        node: String,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Mark a node unschedulable; running containers stay.
    Cordon {
        /// Hostname, ID or unique ID prefix.
        #[arg(add = complete::nodes())]
        node: String,
    },
    /// Mark a node schedulable again.
    Uncordon {
        /// Hostname, ID or unique ID prefix.
        #[arg(add = complete::nodes())]
        node: String,
    },
    /// Drain a node: move its containers to other nodes, one container per service at a time. Those that cannot
    /// move are named, then stopped.
    Drain(drain::Arguments),
    /// Set or remove labels of a node.
    Label {
        /// Hostname, ID or unique ID prefix.
        #[arg(add = complete::nodes())]
        node: String,
        /// NAME=VALUE sets a label, NAME- removes it.
        #[arg(required = true, value_name = "LABEL", value_parser = labels::change)]
        labels: Vec<labels::Change>,
    },
    /// Make a learner (a manager without a vote) a voter. To add a manager, use `warren node add --role manager`.
    Promote {
        /// Hostname or manager number.
        machine: String,
    },
    /// Make a manager a non-voting learner; it remains a manager. If it is the leader, it transfers leadership first.
    Demote {
        /// Hostname or manager number.
        machine: String,
    },
    /// Remove a node that is down: revoke its certificate and reschedule its containers on other nodes.
    Rm {
        /// Hostname, ID or unique ID prefix.
        #[arg(add = complete::nodes())]
        node: String,
        /// Remove the node even if it is connected. Its containers are replaced on other nodes, and also keep running
        /// on this one until you run `warren-agent reset` on it. Leases are not waited for: if a container must never
        /// run twice, turn the machine off first.
        #[arg(long)]
        force: bool,
    },
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::Add(arguments) => add::run(arguments, client).await,
        Command::Ls { list: wanted } => {
            let nodes = wanted.apply(list(client).await?)?;
            if !output::print_structured(wanted.format(), &nodes)? {
                table(&nodes);
            }
            Ok(())
        }
        Command::Cordon { node } => {
            set(client, &node, v1::Availability::Cordoned).await?;
            say!("{node} cordoned");
            Ok(())
        }
        Command::Uncordon { node } => {
            set(client, &node, v1::Availability::Active).await?;
            say!("{node} uncordoned");
            Ok(())
        }
        Command::Drain(arguments) => drain::run(arguments, client).await,
        Command::Label { node, labels } => {
            let set_labels = labels.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect();
            let removed = labels.into_iter().filter(|(_, value)| value.is_none());
            let remove_labels = removed.map(|(name, _)| name).collect();
            let request = v1::UpdateNodeRequest { node: node.clone(), set_labels, remove_labels, ..Default::default() };
            update(client, request).await?;
            say!("{node}: labels updated");
            Ok(())
        }
        Command::Promote { machine } => set_voter(client, &machine, true).await,
        Command::Demote { machine } => set_voter(client, &machine, false).await,
        Command::Rm { node, force } => remove(client, node, force).await,
        Command::Inspect { node, format } => {
            let request = v1::GetNodeRequest { node };
            let node = client.nodes().await?.get_node(request).await?.into_inner().node.unwrap_or_default();
            if !output::print_structured(format.format, &node)? {
                inspect(&node);
            }
            Ok(())
        }
    }
}

async fn set(client: &ClientArguments, node: &str, availability: v1::Availability) -> Result<v1::Node, Error> {
    let node = node.to_owned();
    update(client, v1::UpdateNodeRequest { node, availability: availability.into(), ..Default::default() }).await
}

async fn update(client: &ClientArguments, request: v1::UpdateNodeRequest) -> Result<v1::Node, Error> {
    Ok(client.nodes().await?.update_node(request).await?.into_inner().node.unwrap_or_default())
}

async fn remove(client: &ClientArguments, node: String, force: bool) -> Result<(), Error> {
    let managers = managers_beside(client, &node).await.unwrap_or_default();
    let request = v1::RemoveNodeRequest { node: node.clone(), force, request_id: request_id() };
    let removed = client.nodes().await?.remove_node(request).await?.into_inner();
    say!("{node} removed");
    for volume in removed.stranded_volumes {
        output::warn(&format!(
            "the data of volume {volume} stays on that machine: if it joins again, run `warren volume adopt {volume}`"
        ));
    }
    for id in managers {
        output::warn(&format!(
            "manager {id} of that machine is still a member: if it is gone too, run `warren cluster rm {id}`"
        ));
    }
    Ok(())
}

/// Returns the managers with a node's hostname, other than the leader.
async fn managers_beside(client: &ClientArguments, node: &str) -> Result<Vec<u64>, Error> {
    let node = client.nodes().await?.get_node(v1::GetNodeRequest { node: node.to_owned() }).await?.into_inner().node;
    let hostname = node.and_then(|node| node.description).unwrap_or_default().hostname;
    let info = client.cluster().await?.get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner();
    let beside = info.managers.iter().filter(|manager| manager.hostname == hostname && manager.id != info.leader_id);
    Ok(beside.map(|manager| manager.id).collect())
}

/// Makes a manager, given by its number or hostname, a voter or a learner.
async fn set_voter(client: &ClientArguments, named: &str, voter: bool) -> Result<(), Error> {
    let mut cluster = client.cluster().await?;
    let info = cluster.get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner();
    let id = numbered(&info, named)?;
    cluster.update_manager(v1::UpdateManagerRequest { id, voter }).await?;
    say!("manager {named} {}", if voter { "promoted to voter" } else { "demoted to learner" });
    Ok(())
}

/// Describes a node's status and availability.
fn status_name(node: &v1::Node) -> String {
    let status = match node.status() {
        v1::NodeStatus::Unspecified => "unknown",
        v1::NodeStatus::Ready => "ready",
        v1::NodeStatus::Down => "down",
        v1::NodeStatus::NotReady => "not ready",
        v1::NodeStatus::Pending => "pending",
    };
    match node.availability() {
        v1::Availability::Active | v1::Availability::Unspecified => status.to_owned(),
        v1::Availability::Cordoned => format!("{status}, cordoned"),
        v1::Availability::Drained if node.containers > 0 && node.status() != v1::NodeStatus::Down => {
            format!("{status}, draining")
        }
        v1::Availability::Drained => format!("{status}, drained"),
    }
}

fn probes(report: Option<&v1::ProbeReport>) -> String {
    match report {
        Some(report) if report.message.is_empty() => "kernel".to_owned(),
        Some(report) => format!("runtime ({})", report.message),
        None => "unknown".to_owned(),
    }
}

/// Lists the types of a node's conditions.
fn conditions(node: &v1::Node) -> String {
    let kinds: Vec<_> = node.conditions.iter().map(|condition| condition.r#type.as_str()).collect();
    output::joined(&kinds, ", ")
}

/// Lists a node's conditions with their messages and ages.
fn conditions_in_full(node: &v1::Node) -> String {
    let line = |condition: &v1::NodeCondition| {
        format!("{} since {}: {}", condition.r#type, output::ago(condition.since.as_ref()), condition.message)
    };
    output::joined(&node.conditions.iter().map(line).collect::<Vec<_>>(), "; ")
}

fn table(nodes: &[v1::Node]) {
    let row = |node: &v1::Node| {
        if node.status() == v1::NodeStatus::Pending {
            let [none, status] = ["-", "pending"].map(str::to_owned);
            let id = output::short(&node.id);
            let hostname = node.description.as_ref().map_or_else(|| none.clone(), |it| it.hostname.clone());
            return [id, hostname, status, none.clone(), none.clone(), none.clone(), none.clone(), none];
        }
        let description = node.description.clone().unwrap_or_default();
        let has = description.resources.unwrap_or_default();
        let reserved = node.reserved.unwrap_or_default();
        [
            output::short(&node.id),
            description.hostname,
            status_name(node),
            node.containers.to_string(),
            format!("{:.1}/{:.1}", reserved.cpu_millis as f64 / 1e3, has.cpu_millis as f64 / 1e3),
            format!("{}/{}", size::memory(reserved.memory_bytes), size::memory(has.memory_bytes)),
            description
                .probes
                .as_ref()
                .map_or("-", |p| if p.message.is_empty() { "kernel" } else { "runtime" })
                .to_owned(),
            conditions(node),
        ]
    };
    output::table(
        ["ID", "HOSTNAME", "STATUS", "CONTAINERS", "CPU RESERVED", "MEMORY RESERVED", "TIMINGS FROM", "CONDITIONS"],
        nodes.iter().map(row),
    );
}

fn inspect(node: &v1::Node) {
    let description = node.description.clone().unwrap_or_default();
    let (has, reserved) = (description.resources.unwrap_or_default(), node.reserved.unwrap_or_default());
    let address = match description.public_address.as_str() {
        "" => description.address,
        public => format!("{}, behind NAT at {public}", description.address),
    };
    output::fields(&[
        ("id", node.id.clone()),
        ("hostname", description.hostname),
        ("address", address),
        ("status", [status_name(node), node.status_message.clone()].join(" ").trim_end().to_owned()),
        ("conditions", conditions_in_full(node)),
        ("labels", output::pairs(&node.labels)),
        ("containers", node.containers.to_string()),
        ("CPU", format!("{} of {} reserved", reserved.cpu_millis as f64 / 1000.0, has.cpu_millis as f64 / 1000.0)),
        ("memory", format!("{} of {} reserved", size::memory(reserved.memory_bytes), size::memory(has.memory_bytes))),
        ("kernel", format!("{} {}", description.kernel, description.architecture)),
        ("agent", description.agent_version),
        ("timings from", probes(description.probes.as_ref())),
        ("joined", output::ago(node.created_at.as_ref())),
    ]);
}
