//! `warren service update`: changes the fields of a spec whose options are given.

use clap::{Arg, Args};
use tonic::Code;
use warren_manifest::{Object, changes_in_manifest, named_changes};
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::service,
    options::{
        complete, flags,
        spec::{Removals, ServiceOptions, port_key},
    },
    output::{plan, printable, say, warn_all},
    waiting::{self, WaitArguments},
};

/// Number of attempts while others change the same service.
const ATTEMPTS: usize = 10;

/// Shown below the help.
const EXAMPLES: &str = "\
Examples:
  warren service update web --image nginx:1.28 --on-failure rollback --wait
  warren service update web --env MODE=fast --env-rm DEBUG --publish-rm 8080 --publish 9090:80
  warren service update web --image nginx:1.29 --strategy canary --canary-steps 5,25 --promotion manual";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, mut_args(without_default))]
pub(crate) struct Arguments {
    /// Name, ID or unique ID prefix.
    #[arg(add = complete::services())]
    service: String,
    /// Image to run. If it is the same, its tag is resolved again and the containers are replaced.
    #[arg(long)]
    image: Option<String>,
    #[command(flatten)]
    options: ServiceOptions,
    #[command(flatten)]
    removals: Removals,
    #[command(flatten)]
    wait: WaitArguments,
}

/// Takes the default out of an option's help: here, a field keeps its value.
fn without_default(option: Arg) -> Arg {
    let help = option.get_help().map(ToString::to_string).unwrap_or_default();
    match help.split_once(" [default: ") {
        Some((help, _)) if option.get_default_values().is_empty() => option.help(help.to_owned()),
        _ => option,
    }
}

pub(super) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let mut known = service::get(client, &arguments.service).await?;
    let mut attempts = 1;
    let updated = loop {
        match update(client, &known, &arguments).await {
            Err(Error::Refused(status)) if status.code() == Code::Aborted && attempts < ATTEMPTS => attempts += 1,
            other => break other?,
        }
        known = service::get(client, &known.id).await?;
    };
    let (before, after) = (known.spec.unwrap_or_default(), updated.spec.clone().unwrap_or_default());
    let changes = named_changes(&Object::Service(before), &Object::Service(after.clone()));
    say!(
        "{} {}",
        after.name,
        if changes.is_empty() && updated.revision == known.revision { "unchanged" } else { "updated" }
    );
    for change in plan::changes(&changes_in_manifest(&changes, &Object::Service(after))) {
        say!("  {}", printable(&change));
    }
    waiting::ready(client, vec![updated], arguments.wait).await
}

/// Stores the changed spec, unless the service has changed since `known` was read.
async fn update(client: &ClientArguments, known: &v1::Service, arguments: &Arguments) -> Result<v1::Service, Error> {
    let before = known.spec.clone().unwrap_or_default();
    let spec = changed(&before, arguments)?;
    // The manager keeps the digest of an unchanged tag, except in a restart.
    let restart = arguments.image.as_ref() == before.container.as_ref().map(|container| &container.image);
    if spec == before && !restart {
        return Ok(known.clone());
    }
    let request = v1::UpdateServiceRequest { restart, ..service::update_request(known, spec) };
    let response = client.services().await?.update_service(request).await.map_err(flags::named)?;
    warn_all(&response.get_ref().warnings);
    Ok(response.into_inner().service.unwrap_or_default())
}

/// Applies the options to a spec. Removals come first, so that one command can replace an item.
fn changed(before: &v1::ServiceSpec, arguments: &Arguments) -> Result<v1::ServiceSpec, Error> {
    let mut spec = before.clone();
    arguments.removals.apply(&mut spec)?;
    let kept = spec.ports.clone();
    arguments.options.clone().apply(&mut spec);
    if let Some(image) = &arguments.image {
        spec.container.get_or_insert_default().image.clone_from(image);
    }
    for port in spec.ports.iter_mut().filter(|port| port.host_ip.is_empty()) {
        let key = port_key(port);
        match before.ports.iter().find(|known| !known.host_ip.is_empty() && port_key(known) == key) {
            Some(known) if kept.contains(known) => {
                let address = &known.host_ip;
                return Err(Error::Usage(format!(
                    "--publish: {key} is published on {address} only: repeat the address, or open it with --publish-rm {key}"
                )));
            }
            // Without an address, the manager would keep the known one.
            Some(_) => port.host_ip = "0.0.0.0".to_owned(),
            None => {}
        }
    }
    Ok(spec)
}
