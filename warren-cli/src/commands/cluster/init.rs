//! `warren cluster init`, and what it does with `--ssh`: create a cluster on another machine, and log this computer in.

use std::{env, path::Path};

use clap::Args;
use warren_proto::v1;
use warren_spec::Overlay;

use crate::{
    client::{
        ClientArguments,
        login::{self, Login},
    },
    error::Error,
    output::{printable, say},
    remote::{Machine, PackageArguments, checks::Expectations, readiness},
};

/// The marker says that the machine's cluster is one of this command, which nobody has logged in to yet. Without it, a
/// repetition could not tell that cluster from somebody else's. Exit code 5 says that the cluster exists.
const CREATE: &str = r#"
mkdir -p /var/lib/warren && : >/var/lib/warren/unfinished-init || exit
warren cluster init --overlay "$overlay" --wait --timeout "$timeout" >/dev/null || [ $? = 5 ]"#;
const FINISH: &str = "rm -f /var/lib/warren/unfinished-init";

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    #[cfg(feature = "node")]
    #[command(flatten)]
    directories: super::machine::DataDirectories,
    #[cfg(feature = "node")]
    #[command(flatten)]
    settling: super::machine::SettleOptions,
    /// How long to wait for the node, once Warren is installed.
    #[cfg(not(feature = "node"))]
    #[arg(long, default_value = "60s", value_parser = warren_manifest::parse::std_duration, value_name = "DURATION")]
    timeout: std::time::Duration,
    /// What carries containers' traffic between nodes.
    #[arg(long, value_enum, default_value_t)]
    overlay: Overlay,
    /// Install Warren on another machine, create the cluster there, and log in to it. The user must be root, or be allowed to use sudo.
    #[arg(long, value_name = "USER@HOST", required = !cfg!(feature = "node"), help_heading = "Another machine")]
    #[cfg_attr(feature = "node", arg(conflicts_with_all = ["data_dir", "hostname"]))]
    ssh: Option<String>,
    /// Name of the operator to log in as [default: your user name]
    #[arg(long, value_name = "NAME", requires = "ssh", value_parser = operator_name, help_heading = "Another machine")]
    operator: Option<String>,
    #[command(flatten, next_help_heading = "Another machine")]
    package: PackageArguments,
}

/// Checks a name as the manager will.
fn operator_name(name: &str) -> Result<String, String> {
    let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    if is_plain && name.starts_with(|it: char| it.is_ascii_alphanumeric()) && name.len() <= 64 && name != "root" {
        return Ok(name.to_owned());
    }
    Err("must be 1 to 64 letters, digits, '.', '_' and '-', beginning with a letter or digit, and not `root`"
        .to_owned())
}

pub(super) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    #[cfg(feature = "node")]
    if arguments.ssh.is_none() {
        // Not an error: it may come from the environment.
        if arguments.package.is_given() {
            crate::output::warn("--package is used only with --ssh");
        }
        return super::machine::init(client, &arguments.directories, &arguments.settling, arguments.overlay).await;
    }
    #[cfg(feature = "node")]
    let timeout = arguments.settling.timeout;
    #[cfg(not(feature = "node"))]
    let timeout = arguments.timeout;

    let directory = client.identity()?;
    let logged_in = Login::load(&directory)?.filter(|login| !login.is_expired());
    let logged_in = logged_in.map(|login| login.credentials.identity().cluster);
    let machine = Machine::connect(arguments.ssh.as_deref().unwrap_or_default(), &[]).await?;
    // A machine that has joined a cluster has not founded it.
    let survey = &machine.survey;
    let is_founder = survey.manager.identity.as_ref().map_or(survey.agent.identity.is_none(), |own| own.id == "1");
    if !(survey.has_unfinished_init && is_founder) {
        machine.refuse_other_cluster(logged_in.as_deref())?;
    }
    if let Some(cluster) = &logged_in
        && machine.survey.manager.identity.as_ref().is_none_or(|own| own.cluster != *cluster)
    {
        return Err(Error::Usage(format!(
            "this computer is logged in to cluster {cluster}: add the machine to that with `warren node add`, or keep \
             the login of a second cluster in another directory, with --identity; if it is gone, run `warren logout`"
        )));
    }
    machine.prepare(&arguments.package, &Expectations { is_manager: true, cluster: None }).await?;

    if logged_in.is_none() {
        machine.report("creating the cluster");
        let milliseconds = format!("{}ms", timeout.as_millis());
        machine.run(CREATE, &[("overlay", &arguments.overlay.to_string()), ("timeout", &milliseconds)]).await?;
        let own_name = env::var("USER").ok().and_then(|user| operator_name(&user).ok());
        let name = arguments.operator.or(own_name).unwrap_or_else(|| "admin".to_owned());
        log_in(&machine, &name, &directory).await?;
    }
    machine.run(FINISH, &[]).await?;

    let node = readiness::wait(&machine, client, timeout).await?;
    say!("the cluster is ready on {}, and this computer is logged in", printable(readiness::hostname(&node)));
    say!("next, deploy with `warren compose up`, or add a machine with `warren node add USER@HOST`");
    Ok(())
}

/// Creates an admin on the machine, and logs in as that.
async fn log_in(machine: &Machine, name: &str, directory: &Path) -> Result<(), Error> {
    let warren = async |arguments: &str| machine.warren(arguments, &[("name", name)]).await;
    // An earlier attempt may have left its invitation. An operator who has logged in is somebody's, and stays.
    let operators: Vec<v1::Operator> = serde_json::from_str(&warren("operator ls --format json").await?)?;
    match operators.iter().find(|operator| operator.name == name) {
        Some(known) if known.invited_until.is_some() => drop(warren(r#"operator rm "$name""#).await?),
        Some(_) => return Err(machine.error(format!("it has an operator {name}: choose another name with --operator"))),
        None => {}
    }
    let invitation: v1::CreateOperatorResponse =
        serde_json::from_str(&warren(r#"operator create "$name" --lifetime 10m --format json"#).await?)?;
    let token = invitation.token.parse()?;

    // The host of SSH first: in a cloud, the manager knows only its private address.
    let (host, port) = (machine.host().await?, machine.survey.api_port());
    let mut addresses = vec![if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }];
    addresses.extend(invitation.managers);
    addresses.dedup();
    let mut failures = Vec::new();
    for address in addresses {
        machine.report(&format!("logging in at {address} as {name}"));
        match login::log_in(&address, &token, directory).await {
            Err(error @ Error::NotJoined { .. }) => failures.push(error.to_string()),
            outcome => return outcome.map(drop),
        }
    }
    Err(machine.error(format!(
        "the cluster runs, but this computer cannot log in: {}; open port {port}/tcp to it, then repeat this command",
        failures.join("; ")
    )))
}
