//! `warren compose down`.

use std::collections::HashSet;

use clap::Args;
use warren_compose_file::Project;
use warren_manifest::parse;
use warren_proto::v1;

use super::{
    deployed::{Deployed, DeployedObject, ORPHAN, RUN_LABEL, UNSELECTED, references, runs},
    origin::{self, Effect, OriginArguments},
    project::ProjectArguments,
};
use crate::{
    client::ClientArguments,
    error::Error,
    objects::request_id,
    output::{self, plan::PlanArguments},
    waiting::{self, RemovalArguments},
};

#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// Services to remove [default: those of the active profiles; with -p and without -f, all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Remove the project's volumes too, with their data, and what containers wrote to project files.
    #[arg(long, short)]
    volumes: bool,
    /// Also remove services that are no longer in the project.
    #[arg(long)]
    remove_orphans: bool,
    #[command(flatten)]
    origin: OriginArguments,
    #[command(flatten)]
    plan: PlanArguments,
    /// Accepted as for `stack rm`: the command always waits.
    #[arg(long = "wait", hide = true)]
    _wait: bool,
    /// How long to wait until the containers are gone: a number of seconds, or 90s, 5m
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = parse::seconds)]
    timeout: u64,
}

pub(super) async fn run(
    source: &ProjectArguments,
    arguments: &Arguments,
    client: &ClientArguments,
) -> Result<(), Error> {
    // A name suffices. A file that happens to be here may be another project's, so it only protects external objects.
    let only_name = source.project_name.as_ref().filter(|_| source.files.is_empty());
    let (name, project) = match only_name {
        Some(name) => (name.clone(), source.load(&[]).ok()),
        None => source.load(&[]).map(|project| (project.name.clone(), Some(project)))?,
    };
    let deployed = Deployed::fetch(client, &name).await?;
    deployed.check_available(true)?;
    let mut may_discard_copies = arguments.volumes;
    if let Some(project) = project.as_ref().filter(|_| only_name.is_none()) {
        let effect = Effect::new(arguments.plan.dry_run, arguments.volumes && may_have_data(&deployed));
        let is_confirmed = arguments.origin.check(project, &deployed, effect)?.is_some();
        // Services that are gone may have left some.
        may_discard_copies &= is_confirmed || !origin::is_foreign(project, &deployed);
    }
    let client = &client.in_stack(deployed.stack.clone());
    if deployed.own().next().is_none() {
        output::warn(&format!("project {name} has nothing to remove in the stack {}", deployed.stack));
    }

    let mut used = HashSet::new();
    for service in &arguments.services {
        used.extend(references(&deployed.service(service)?.spec));
    }
    // The project may once have created what it now declares as external.
    let external = project.as_ref().map(warren_compose::external_objects).unwrap_or_default();
    let reason = |object: &DeployedObject| match object.service() {
        Some(service) => arguments.reason_to_keep(service, project.as_ref().filter(|_| only_name.is_none())),
        None if object.labels.get(RUN_LABEL).is_some_and(|service| arguments.services.contains(service)) => None,
        None if external.contains(&object.name) => Some("it is external"),
        None if !arguments.services.is_empty() && !used.contains(&object.name) => Some("no selected service uses it"),
        None => None,
    };
    let staying = deployed.staying(|_| false, reason);
    let leaving = || deployed.own().filter(|object| !staying.contains_key(&object.name));
    let request = v1::DeleteObjectsRequest {
        stack: deployed.stack.to_proto(),
        objects: leaving().map(|object| object.name.clone()).collect(),
        dry_run: arguments.plan.dry_run,
        volumes: arguments.volumes,
        request_id: request_id(),
        written_copies: None,
    };
    if request.volumes && !request.dry_run && arguments.origin.can_ask() {
        // A machine that has returned may have data that the user has not seen yet.
        let preview = client
            .stacks()
            .await?
            .delete_objects(v1::DeleteObjectsRequest { dry_run: true, ..request.clone() })
            .await?;
        let warnings: Vec<_> = preview.into_inner().objects.into_iter().flat_map(|object| object.warnings).collect();
        if !warnings.is_empty() {
            output::warn_all(&warnings);
            arguments.origin.confirm()?;
        }
    }
    let mut plan = client.stacks().await?.delete_objects(request).await?.into_inner();
    plan.objects.extend(deployed.kept(&staying));
    arguments.plan.show(&plan)?;
    if arguments.plan.dry_run {
        return Ok(());
    }
    // An `up` that follows must not find the old containers still writing to its volumes.
    waiting::removed(client, &plan, RemovalArguments { wait: true, timeout: arguments.timeout }).await?;
    if may_discard_copies {
        // Only now: nodes report the last writes with the ends of their containers.
        let stack = deployed.stack.to_proto();
        let all = arguments.services.is_empty();
        let removed = leaving().filter(|object| runs(&object.name)).map(|object| object.name.name.clone());
        let declared = project.iter().filter(|_| all && only_name.is_none()).flat_map(Project::services);
        let names = removed.chain(declared.map(|(service, _)| service.to_owned())).collect();
        let written_copies = Some(v1::FormerServices { project: name, names, all });
        let request =
            v1::DeleteObjectsRequest { stack, written_copies, request_id: request_id(), ..Default::default() };
        client.stacks().await?.delete_objects(request).await?;
    }
    Ok(())
}

/// Whether a project has volumes, or project files that its containers may have written to. Those outlast its services.
fn may_have_data(deployed: &Deployed) -> bool {
    let workloads = Vec::from_iter(deployed.own().filter_map(DeployedObject::workload));
    let mut mounts = workloads.iter().flat_map(|spec| &spec.container).flat_map(|container| &container.mounts);
    workloads.is_empty()
        || mounts.any(|mount| mount.r#type() == v1::MountType::Files && !mount.read_only)
        || deployed.own().any(|object| object.name.kind() == v1::ObjectKind::Volume)
}

impl Arguments {
    fn reason_to_keep(&self, service: &str, project: Option<&Project>) -> Option<&'static str> {
        match project {
            _ if self.services.iter().any(|named| named == service) => None,
            Some(project) if project.disabled.contains_key(service) => Some(UNSELECTED),
            Some(project) if project.services().all(|(name, _)| name != service) => {
                (!self.remove_orphans).then_some(ORPHAN)
            }
            _ => (!self.services.is_empty()).then_some(UNSELECTED),
        }
    }
}
