//! `warren node add`: makes another machine a member, through SSH.

use std::time::Duration;

use clap::{Args, ValueEnum};
use warren_manifest::parse;
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::node,
    output::{printable, say},
    remote::{Machine, PackageArguments, checks::Expectations, readiness},
};

/// The token is used at once.
const TOKEN_LIFETIME: Duration = Duration::from_secs(120);

const JOIN: &str = r#"WARREN_JOIN_TOKEN=$token warren cluster join -- "$address""#;

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// The machine, as for `ssh`, optionally with :PORT. The user must be root, or be allowed to use sudo.
    #[arg(value_name = "USER@HOST")]
    destination: String,
    /// What the machine becomes.
    #[arg(long, value_enum, default_value = "worker")]
    role: MachineRole,
    #[command(flatten)]
    package: PackageArguments,
    /// How long to wait for the node, once Warren is installed.
    #[arg(long, default_value = "60s", value_parser = parse::std_duration, value_name = "DURATION")]
    timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum MachineRole {
    /// It runs containers, and has a copy of the cluster's state.
    Manager,
    /// It runs containers.
    Worker,
}

pub(super) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let info = cluster_info(client).await?;
    // Only permanent admins may, so others are refused before a machine is changed.
    client.cluster().await?.list_join_tokens(v1::ListJoinTokensRequest::default()).await?;
    if client.operators().await?.get_caller(v1::GetCallerRequest {}).await?.get_ref().expires_at.is_some() {
        return Err(Error::Usage(
            "your own access expires, so you cannot add a node: ask a permanent admin".to_owned(),
        ));
    }
    let nodes = node::list(client).await?;

    let mut addresses: Vec<_> = info.managers.iter().map(|manager| manager.address.clone()).collect();
    // In a cloud, the managers know only their private addresses.
    let reached = client.login_address(&addresses);
    if !addresses.contains(&reached) {
        addresses.push(reached);
    }
    let machine = Machine::connect(&arguments.destination, &addresses).await?;
    machine.refuse_other_cluster(Some(&info.cluster_id))?;
    let is_manager = arguments.role == MachineRole::Manager;
    machine.prepare(&arguments.package, &Expectations { is_manager, cluster: Some((&info, &nodes)) }).await?;

    // A certificate alone is not enough: its member may have been removed, which `cluster join` then explains.
    let has_manager = {
        let own_id = machine.survey.manager.identity.as_ref().map(|identity| &identity.id);
        info.managers.iter().chain(&info.awaited).any(|manager| Some(&manager.id.to_string()) == own_id)
    };
    let node_id = machine.survey.agent.identity.as_ref().map(|identity| &identity.id);
    let has_node = nodes.iter().any(|node| Some(&node.id) == node_id);
    let has_role = match arguments.role {
        MachineRole::Manager => has_manager,
        // The agent beside a manager joins by itself.
        MachineRole::Worker => has_node || has_manager,
    };
    if !has_role {
        join(&machine, client, &arguments).await?;
    }
    if is_manager || has_manager {
        readiness::wait_for_manager(&machine, arguments.timeout).await?;
    }

    let node = readiness::wait(&machine, client, arguments.timeout).await?;
    let role = if is_manager || has_manager { "manager" } else { "worker" };
    say!("{role} {} is ready, and reaches the other nodes", printable(readiness::hostname(&node)));
    if is_manager && cluster_info(client).await?.managers.len() == 2 {
        say!("add a third manager: two do not survive the loss of one");
    }
    Ok(())
}

async fn cluster_info(client: &ClientArguments) -> Result<v1::GetClusterInfoResponse, Error> {
    Ok(client.cluster().await?.get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner())
}

async fn join(machine: &Machine, client: &ClientArguments, arguments: &Arguments) -> Result<(), Error> {
    let role = match arguments.role {
        MachineRole::Manager => v1::Role::Manager,
        MachineRole::Worker => v1::Role::Worker,
    };
    let request = v1::GenerateJoinTokenRequest { role: role.into(), lifetime: Some(TOKEN_LIFETIME.into()) };
    let token = client.cluster().await?.generate_join_token(request).await?.into_inner().token;

    // The checks have found one.
    let address = machine.survey.reached_managers.first().map_or("", String::as_str);
    machine.report(&format!("joining the cluster at {address}"));
    machine.run(JOIN, &[("token", &token), ("address", address)]).await.map(drop)
}
