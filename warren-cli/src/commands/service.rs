//! `warren service ...`

mod create;
mod history;
mod rebalance;
mod steer;
mod update;
mod wait;

use clap::Subcommand;
use warren_manifest::manifest_of;
use warren_proto::v1::{self, service_spec::Mode};

use crate::{
    client::{AllStacks, ClientArguments, qualified},
    error::Error,
    objects::{
        self, deployment,
        follower::Follower,
        request_id, scaling,
        service::{get, list, port, uncounted},
    },
    options::{complete, filter::ListArguments},
    output::{self, Format, FormatArguments, say, size},
    views::{
        container, elsewhere,
        logs::{self, LogArguments},
    },
    waiting::{self, RemovalArguments, WaitArguments},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a service.
    // The alias is for users of `docker run`: `warren run` suggests this command.
    #[command(alias = "run")]
    Create(Box<create::Arguments>),
    /// Update a service: change only what the options name, and print the differences.
    ///
    /// An option that may be repeated adds an item, or replaces the one with the same name, target or published port.
    /// Removals may be repeated too, and are applied first.
    Update(Box<update::Arguments>),
    /// List services.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListArguments,
        #[command(flatten)]
        stacks: AllStacks,
    },
    /// Show a service; --format yaml prints a manifest for `warren apply`.
    Inspect {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::services())]
        service: String,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// List a service's containers: the latest of each slot (replica), and older ones that are still running.
    Ps {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::services())]
        service: String,
        /// Include replaced containers from the history, up to two per slot.
        #[arg(long, short)]
        all: bool,
        #[command(flatten)]
        list: ListArguments,
    },
    /// Show logs of a service's containers.
    Logs {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::services())]
        service: String,
        #[command(flatten)]
        logs: LogArguments,
    },
    /// Set the number of replicas of a service.
    Scale {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::services())]
        service: String,
        /// Number of replicas.
        #[arg(allow_negative_numbers = true)]
        replicas: i64,
        #[command(flatten)]
        wait: WaitArguments,
    },
    /// Restart services: replace their containers. The spec stays the same, but the image's tag is resolved to a digest
    /// again.
    Restart {
        /// Names, IDs or unique ID prefixes.
        #[arg(required = true, add = complete::services())]
        services: Vec<String>,
        #[command(flatten)]
        wait: WaitArguments,
    },
    #[command(flatten)]
    History(history::Command),
    /// Spread services evenly over the nodes, by a rolling update of as few containers as possible.
    ///
    /// Use it after a node has joined or returned: running containers do not move there by themselves.
    Rebalance {
        /// Names, IDs or unique ID prefixes.
        #[arg(required = true, add = complete::services())]
        services: Vec<String>,
        #[command(flatten)]
        wait: WaitArguments,
    },
    #[command(flatten)]
    Steer(steer::Command),
    /// Wait until a service is ready. With restart policy never or on-failure, wait instead until all its containers
    /// have ended, and exit with their first nonzero exit code, or 0.
    Wait(wait::Arguments),
    /// Remove services and their containers. Volumes, secrets and configs stay.
    Rm {
        /// Names, IDs or unique ID prefixes.
        #[arg(required = true, add = complete::services())]
        services: Vec<String>,
        #[command(flatten)]
        wait: RemovalArguments,
    },
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::Create(arguments) => create::run(*arguments, client).await,
        Command::Update(arguments) => update::run(*arguments, client).await,
        Command::Steer(command) => steer::run(command, client).await,
        Command::Ls { list, stacks } => ls(&client.across(stacks), &list).await,
        Command::Inspect { service, format } => inspect(client, service, format.format).await,
        Command::Ps { service, all, list } => {
            container::ls(client, (service, String::new()), all, container::leave_out_replaced, &list).await
        }
        Command::Logs { service, logs } => logs::show(client, logs::Of::Service(service), logs).await,
        Command::Scale { service, replicas, wait } => scale(client, service, replicas, wait).await,
        Command::Restart { services, wait } => {
            let (mut outcomes, mut restarted) = (Vec::new(), Vec::new());
            for service in services {
                match restart(client, &service).await {
                    Ok(service) => restarted.push(service),
                    Err(error) => outcomes.push(Err(error)),
                }
            }
            outcomes.push(waiting::ready(client, restarted, wait).await);
            Error::all(outcomes)
        }
        Command::History(command) => history::run(command, client).await,
        Command::Rebalance { services, wait } => rebalance::run(client, services, wait).await,
        Command::Wait(arguments) => wait::run(arguments, client).await,
        Command::Rm { services, wait } => {
            // A missing service does not prevent the removal of the others. All are waited for together.
            let (mut outcomes, mut leaving) = (Vec::new(), Vec::new());
            for service in services {
                match remove(client, service, wait).await {
                    Ok(removed) => leaving.extend(removed),
                    Err(error) => outcomes.push(Err(error)),
                }
            }
            outcomes.push(waiting::gone(client, leaving, wait).await);
            Error::all(outcomes)
        }
    }
}

async fn ls(client: &ClientArguments, wanted: &ListArguments) -> Result<(), Error> {
    let services = wanted.apply(list(client).await?)?;
    if output::print_structured(wanted.format(), &services)? {
        return Ok(());
    }
    let row = |service: &v1::Service| {
        let spec = service.spec.clone().unwrap_or_default();
        let status = service.status.unwrap_or_default();
        [
            output::short(&service.id),
            spec.name,
            mode(spec.mode.as_ref()),
            format!("{}/{}{}{}", status.ready, status.desired, uncounted(&status), scaling::suffix(service)),
            format!("{}/{}{}", status.updated, status.desired, mixed_images(&status)),
            objects::container::image_cell(&spec.container.unwrap_or_default()),
            output::ago(service.created_at.as_ref()),
        ]
    };
    let rows = services.iter().map(|service| (service.stack.as_str(), row(service)));
    output::table_by_stack(
        client.all_stacks(),
        ["ID", "NAME", "MODE", "READY", "UP-TO-DATE", "IMAGE", "CREATED"],
        rows,
    );
    if services.is_empty() && wanted.is_plain() {
        elsewhere::name_other_stacks(client).await;
    }
    // Not in the table, whose columns and lines programs may count.
    for service in &services {
        if let (Some(spec), Some(remark)) = (&service.spec, deployment::remark(service)) {
            eprintln!("{}: {}", qualified(&service.stack, &spec.name), output::printable(&remark));
        }
    }
    Ok(())
}

fn mixed_images(status: &v1::ServiceStatus) -> &'static str {
    if status.mixed_images { " (different images)" } else { "" }
}

/// Lists the digests of the images that these containers run.
fn running_digests(containers: &[v1::Container]) -> String {
    let running = containers.iter().filter(|container| !objects::container::has_ended(container));
    let mut digests: Vec<_> = running.map(|container| objects::container::status(container).image_digest).collect();
    digests.retain(|digest| !digest.is_empty());
    digests.sort();
    digests.dedup();
    digests.join(", ")
}

fn mode(mode: Option<&Mode>) -> String {
    match mode {
        Some(Mode::Global(_)) => "global".to_owned(),
        _ => "replicated".to_owned(),
    }
}

async fn inspect(client: &ClientArguments, service: String, format: Format) -> Result<(), Error> {
    let service = get(client, &service).await?;
    let shown = match format {
        Format::Yaml => output::print_structured(format, &manifest_of(&service))?,
        Format::Table | Format::Json => output::print_structured(format, &service)?,
    };
    if shown {
        return Ok(());
    }
    let advice = deployment::advice(&service);
    let phase = scaling::suffix(&service);
    let spec = service.spec.unwrap_or_default();
    let status = service.status.unwrap_or_default();
    let container = spec.container.unwrap_or_default();
    let resources = spec.resources.unwrap_or_default();
    let amounts = |amounts: Option<v1::ResourceAmounts>| {
        let v1::ResourceAmounts { cpu_millis, memory_bytes } = amounts.unwrap_or_default();
        let cpu = (cpu_millis > 0).then(|| format!("{} CPU", cpu_millis as f64 / 1000.0));
        let memory = (memory_bytes > 0).then(|| size::memory(memory_bytes));
        let amounts: Vec<_> = cpu.into_iter().chain(memory).collect();
        output::joined(&amounts, ", ")
    };
    let containers =
        objects::container::list_some(client, service.id.clone(), String::new(), Some(0)).await?.containers;
    let why = containers.iter().filter_map(objects::container::why_not_ready).min();
    let why = why.map_or(String::new(), |why| format!(" ({})", output::printable(&why)));
    let digest = if container.image_digest.is_empty() { running_digests(&containers) } else { container.image_digest };
    let mut fields = vec![
        ("id", service.id),
        ("name", qualified(&service.stack, &spec.name)),
        ("mode", mode(spec.mode.as_ref())),
        ("running", format!("{} of {}", status.running, status.desired)),
        ("ready", format!("{} of {}{}{phase}{why}", status.ready, status.desired, uncounted(&status))),
        ("addresses", service.virtual_addresses.join(", ")),
        ("ports", spec.ports.iter().map(port).collect::<Vec<_>>().join(", ")),
        ("image", container.image),
        ("digest", digest + mixed_images(&status)),
        ("command", container.command.join(" ")),
        ("args", container.args.join(" ")),
        ("env", output::pairs(&container.env)),
        ("mounts", container.mounts.iter().map(mount).collect::<Vec<_>>().join(", ")),
        ("secrets", container.secrets.iter().map(|it| it.source.clone()).collect::<Vec<_>>().join(", ")),
        ("configs", container.configs.iter().map(|it| it.source.clone()).collect::<Vec<_>>().join(", ")),
        ("constraints", spec.constraints.join(", ")),
        ("labels", output::pairs(&spec.labels)),
        ("reserved", amounts(resources.reservations)),
        ("limits", amounts(resources.limits)),
        ("created", output::ago(service.created_at.as_ref())),
        ("updated", output::ago(service.updated_at.as_ref())),
        ("object version", service.version.to_string()),
        ("revision", service.revision.to_string()),
    ];
    fields.extend(spec.autoscale.map(|autoscale| ("autoscale", scaling::settings(&autoscale))));
    if let Some(v1::FollowImage { every, min_age }) = spec.follow_image {
        let [every, min_age] = [every, min_age].map(|time| warren_spec::coarse(warren_rollout::time::span(time)));
        fields.push(("follows image", format!("checks every {every}, minimum age {min_age}")));
    }
    fields.extend(service.scaling.as_ref().and_then(scaling::summary).map(|summary| ("scaling", summary)));
    fields.extend((!spec.allow_from.is_empty()).then(|| ("allow from", spec.allow_from.join(", "))));
    if !spec.depends_on.is_empty() {
        let names: Vec<_> = spec.depends_on.iter().map(|dependency| dependency.name.as_str()).collect();
        let unmet = Some(&service.unmet_dependency).filter(|unmet| !unmet.is_empty());
        fields.push(("depends on", names.join(", ") + &unmet.map_or(String::new(), |unmet| format!(" ({unmet})"))));
    }
    fields.extend(service.deployment.map(|latest| ("deployment", deployment::summary(&latest) + &advice)));
    output::fields(&fields);
    Ok(())
}

/// Formats a mount, like `data:/data:ro` or `tmpfs:/tmp`.
fn mount(mount: &v1::Mount) -> String {
    let read_only = if mount.read_only { ":ro" } else { "" };
    match mount.r#type() {
        v1::MountType::Tmpfs => format!("tmpfs:{}", mount.target),
        _ => format!("{}:{}{read_only}", mount.source, mount.target),
    }
}

async fn scale(client: &ClientArguments, service: String, replicas: i64, wait: WaitArguments) -> Result<(), Error> {
    let known = get(client, &service).await?;
    let mut spec = known.spec.clone().unwrap_or_default();
    if let Some(Mode::Global(_)) = spec.mode {
        return Err(Error::Usage(format!("{} is a global service: it has one container on every node", spec.name)));
    }
    if let Some((autoscale, replicas)) = spec.autoscale.zip(u32::try_from(replicas).ok()) {
        let request = v1::ScaleServiceRequest { service: known.id, replicas: Some(replicas), request_id: request_id() };
        let updated = client.deployments().await?.scale_service(request).await?.into_inner();
        output::warn_all(&updated.warnings);
        say!("{} scaled to {replicas}", spec.name);
        match replicas {
            0 => eprintln!("no connection wakes it: autoscaling is off until it is scaled up again"),
            _ => eprintln!("autoscaling goes on from there: {}", scaling::settings(&autoscale)),
        }
        return waiting::ready(client, Vec::from_iter(updated.service), wait).await;
    }
    spec.mode = Some(Mode::Replicated(v1::Replicated { replicas }));
    let request = objects::service::update_request(&known, spec);
    let response = client.services().await?.update_service(request).await?.into_inner();
    output::warn_all(&response.warnings);
    let updated = response.service.unwrap_or_default();
    say!("{} scaled to {replicas}", updated.spec.clone().unwrap_or_default().name);
    if updated.revision != known.revision {
        eprintln!("some of the remaining containers are replaced, to keep the service spread over the nodes");
    }
    waiting::ready(client, vec![updated], wait).await
}

async fn restart(client: &ClientArguments, service: &str) -> Result<v1::Service, Error> {
    let known = get(client, service).await?;
    let spec = known.spec.clone().unwrap_or_default();
    let request = v1::UpdateServiceRequest { restart: true, ..objects::service::update_request(&known, spec) };
    let updated = client.services().await?.update_service(request).await?.into_inner().service.unwrap_or_default();
    say!("{} restarting", updated.spec.clone().unwrap_or_default().name);
    Ok(updated)
}

/// Deletes a service; returns its containers, if they are to be waited for.
async fn remove(
    client: &ClientArguments,
    service: String,
    wait: RemovalArguments,
) -> Result<Option<(String, Follower)>, Error> {
    let known = get(client, &service).await?;
    // Started before the service is deleted, because a deleted one cannot be looked up.
    let follower = if wait.wait { Some(Follower::start(client, &known.id).await?) } else { None };
    let request = v1::DeleteServiceRequest { service: known.id.clone(), request_id: request_id() };
    client.services().await?.delete_service(request).await?;
    let name = known.spec.unwrap_or_default().name;
    say!("{name} removed");
    Ok(follower.map(|follower| (name, follower)))
}
