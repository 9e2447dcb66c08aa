//! `warren compose ps` and `ls`.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, ValueEnum};
use serde::Serialize;
use warren_compose::{PROJECT_LABEL, SERVICE_LABEL};
use warren_proto::v1::{self, ContainerState};

use super::{deployed::Deployed, project::ProjectArguments};
use crate::{
    client::{ClientArguments, stack_of},
    error::Error,
    objects::{container, job, scaling, service},
    options::filter::ListArguments,
    output::{self, FormatArguments, printable, say},
    views::container::{HEADER, leave_out_replaced, rows},
};

#[derive(Args, Debug)]
pub(super) struct PsArguments {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    selected: Vec<String>,
    /// Include replaced containers from the history, up to two per slot.
    #[arg(long, short)]
    all: bool,
    /// Print only the IDs of containers that have not ended, or with --all or --status of all that are listed.
    #[arg(long, short)]
    quiet: bool,
    /// Like --quiet, but print the names of their services.
    #[arg(long, conflicts_with = "quiet")]
    services: bool,
    /// Only containers with this status, as Docker names it; may be repeated.
    #[arg(long, value_enum)]
    status: Vec<DockerStatus>,
    #[command(flatten)]
    list: ListArguments,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum DockerStatus {
    Created,
    Running,
    Restarting,
    Exited,
}

#[derive(Args, Debug)]
pub(super) struct LsArguments {
    /// Include projects without running containers.
    #[arg(long, short)]
    all: bool,
    /// Print only names.
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    format: FormatArguments,
}

/// A line of `ls`, with the keys that Docker's has.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ListedProject {
    name: String,
    status: String,
    stack: String,
}

/// What the services of a project do.
#[derive(Default)]
struct Activity {
    /// Number of containers.
    running: u32,
    has_sleeper: bool,
}

impl DockerStatus {
    fn of(container: &v1::Container) -> Self {
        match container::status(container).state() {
            ContainerState::Running => Self::Running,
            _ if container.next_try_at.is_some() => Self::Restarting,
            _ if container::has_ended(container) => Self::Exited,
            _ => Self::Created,
        }
    }
}

impl PsArguments {
    fn includes(&self, status: DockerStatus) -> bool {
        if !self.status.is_empty() {
            return self.status.contains(&status);
        }
        // Scripts take an empty list to mean that nothing runs.
        self.all || !(self.quiet || self.services) || status != DockerStatus::Exited
    }
}

pub(super) async fn ps(
    source: &ProjectArguments,
    mut arguments: PsArguments,
    client: &ClientArguments,
) -> Result<(), Error> {
    arguments.status.extend(arguments.list.take("status", |word| DockerStatus::from_str(word, false).ok()));
    let (client, deployed) = source.deployed(client).await?;
    let names = if arguments.quiet || arguments.services {
        deployed.select(&arguments.selected)?.iter().map(|spec| spec.name.clone()).collect()
    } else {
        deployed.names(&arguments.selected)?
    };
    let (mut containers, _) = container::list(&client, String::new(), String::new()).await?;
    if !arguments.all {
        leave_out_replaced(&mut containers);
    }
    containers.retain(|container| arguments.selected.is_empty() || names.contains(&container.service_name));
    containers.retain(|container| arguments.includes(DockerStatus::of(container)));
    let containers = arguments.list.apply(containers)?;

    if arguments.quiet {
        containers.iter().for_each(|container| say!("{}", container.id));
    } else if arguments.services {
        let specs = containers.iter().filter_map(|container| deployed.workload(&container.service_name));
        let services: BTreeSet<_> = specs.filter_map(|spec| spec.labels.get(SERVICE_LABEL)).collect();
        services.iter().for_each(|service| say!("{}", printable(service)));
    } else if !output::print_structured(arguments.list.format(), &containers)? {
        let rows = rows(&client, &containers).await?.into_iter().zip(&containers);
        output::table(
            with_ports(&HEADER, &"PORTS"),
            rows.map(|(row, container)| with_ports(&row, &ports(&deployed, container))),
        );
        for service in service::list(&client).await?.iter().filter(|it| scaling::phase(it) == v1::ScalingPhase::Asleep)
        {
            let name = service.spec.as_ref().map_or("", |spec| &spec.name);
            if containers.iter().any(|container| container.service_name == name) {
                eprintln!("{name} is asleep: a connection wakes it");
            }
        }
    }
    Ok(())
}

/// Appends a cell, so that the other columns are those of `container ls`.
fn with_ports<T: Clone>(cells: &[T; 11], ports: &T) -> [T; 12] {
    std::array::from_fn(|column| cells.get(column).unwrap_or(ports).clone())
}

fn ports(deployed: &Deployed, container: &v1::Container) -> String {
    /// A range may have a thousand.
    const SHOWN: usize = 6;
    let ports = deployed.workload(&container.service_name).map_or(&[][..], |spec| &spec.ports);
    // Without its name and mode, which would bring spaces into the cell.
    let shown = |port: &v1::Port| service::port(&v1::Port { name: String::new(), publish_mode: 0, ..port.clone() });
    let more = (ports.len() > SHOWN).then(|| "...".to_owned());
    output::joined(&Vec::from_iter(ports.iter().take(SHOWN).map(shown).chain(more)), ",")
}

pub(super) async fn ls(arguments: &LsArguments, client: &ClientArguments) -> Result<(), Error> {
    let client = &client.cluster_wide();
    let mut activities = BTreeMap::<_, Activity>::new();
    let key = |stack: &str, spec: &Option<v1::ServiceSpec>| {
        Some((spec.as_ref()?.labels.get(PROJECT_LABEL)?.clone(), stack_of(stack).to_string()))
    };
    for service in service::list(client).await? {
        if let Some(key) = key(&service.stack, &service.spec) {
            let activity = activities.entry(key).or_default();
            activity.running += service.status.unwrap_or_default().running;
            activity.has_sleeper |= scaling::phase(&service) != v1::ScalingPhase::Awake;
        }
    }
    for key in job::list(client).await?.iter().filter_map(|job| key(&job.stack, &job.spec)) {
        activities.entry(key).or_default();
    }
    let listed = activities.into_iter().filter_map(|((name, stack), activity)| {
        let status = match activity {
            Activity { running: 0, has_sleeper: true } => "asleep".to_owned(),
            Activity { running: 0, .. } => arguments.all.then(|| "exited".to_owned())?,
            Activity { running, .. } => format!("running({running})"),
        };
        Some(ListedProject { name, status, stack })
    });
    let projects: Vec<_> = listed.collect();

    if arguments.quiet {
        projects.iter().for_each(|project| say!("{}", printable(&project.name)));
    } else if !output::print_structured(arguments.format.format, &projects)? {
        output::table(["NAME", "STATUS", "STACK"], projects.into_iter().map(|it| [it.name, it.status, it.stack]));
    }
    Ok(())
}
