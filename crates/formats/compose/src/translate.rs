//! The steps of a translation, in their order.

use warren_compose_file::Project;
use warren_proto::v1::{self, object::Spec};

use crate::{
    container,
    context::{Context, Draft, origins},
    deploy,
    facts::{Facts, Needs},
    field::{Field, Journal},
    host_paths, image, ingress, keys, lifecycle, manifest_fields, mounts, network, ports,
    report::Translation,
    secrets,
};

/// The keys from which the fields of a service come; the last one that is set counts. Items of lists are traced as
/// they are added.
const SERVICE_ORIGINS: &[(&str, &str)] = &[
    ("spec.allow_from", "x-warren.allow_from"),
    ("spec.container.args", "command"),
    ("spec.container.capabilities_add", "cap_add"),
    ("spec.container.capabilities_drop", "cap_drop"),
    ("spec.container.command", "entrypoint"),
    ("spec.container.dns_search", "dns_search"),
    ("spec.container.env", "environment"),
    ("spec.container.extra_hosts", "extra_hosts"),
    ("spec.container.groups", "group_add"),
    ("spec.container.health_check", "healthcheck"),
    ("spec.container.health_check.interval", "healthcheck.interval"),
    ("spec.container.health_check.start_period", "healthcheck.start_period"),
    ("spec.container.health_check.timeout", "healthcheck.timeout"),
    ("spec.container.hostname", "hostname"),
    ("spec.container.image", "image"),
    ("spec.container.image", "build"),
    ("spec.container.labels", "labels"),
    ("spec.container.mounts", "volumes"),
    ("spec.container.network", "network_mode"),
    ("spec.container.network_of", "network_mode"),
    ("spec.container.pids_limit", "pids_limit"),
    ("spec.container.pids_limit", "deploy.resources.limits.pids"),
    ("spec.container.privileged", "privileged"),
    ("spec.container.registry_secret", "x-warren.registry_secret"),
    ("spec.container.shm_size_bytes", "shm_size"),
    ("spec.container.stop_signal", "stop_signal"),
    ("spec.container.stop_timeout", "stop_grace_period"),
    ("spec.container.sysctls", "sysctls"),
    ("spec.container.ulimits", "ulimits"),
    ("spec.container.user", "user"),
    ("spec.container.working_dir", "working_dir"),
    ("spec.depends_on", "depends_on"),
    ("spec.job.schedule", "x-warren.schedule"),
    ("spec.job.time_zone", "x-warren.time_zone"),
    ("spec.labels", "deploy.labels"),
    ("spec.networks", "networks"),
    ("spec.placement", "deploy.placement"),
    ("spec.replicated", "scale"),
    ("spec.replicated", "deploy.replicas"),
    ("spec.resources.limits.cpu_millis", "cpu_quota"),
    ("spec.resources.limits.cpu_millis", "cpus"),
    ("spec.resources.limits.cpu_millis", "deploy.resources.limits.cpus"),
    ("spec.resources.limits.memory_bytes", "mem_limit"),
    ("spec.resources.limits.memory_bytes", "deploy.resources.limits.memory"),
    ("spec.resources.reservations.cpu_millis", "deploy.resources.reservations.cpus"),
    ("spec.resources.reservations.memory_bytes", "mem_reservation"),
    ("spec.resources.reservations.memory_bytes", "deploy.resources.reservations.memory"),
    ("spec.restart", "deploy.restart_policy"),
    ("spec.update_config", "deploy.update_config"),
];

/// Returns the facts that translating a project asks for.
#[must_use]
pub fn needs(project: &Project) -> Needs {
    run(project, &Facts::default()).0
}

/// Translates a project. It continues after a refusal, to report all of them.
#[must_use]
pub fn translate(project: &Project, facts: &Facts) -> Translation {
    let (_, mut translation) = run(project, facts);
    if !translation.refusals.is_empty() {
        translation.objects.clear();
    }
    translation
}

/// Returns the volumes, secrets and configs that a project uses but does not own, even if it cannot be deployed.
#[must_use]
pub fn external_objects(project: &Project) -> Vec<v1::ObjectName> {
    let specs = run(project, &Facts::default()).1.objects.into_iter().filter_map(|object| object.spec);
    specs.filter(|spec| matches!(spec, Spec::External(_))).map(|spec| spec.name()).collect()
}

fn run(project: &Project, facts: &Facts) -> (Needs, Translation) {
    let journal = Journal::default();
    let mut context = Context::new(project, facts, &journal);
    for (name, source) in context.root.entries("services") {
        service(&mut context, name, source);
    }
    keys::audit(&context.root);
    let Context { needs, mut output, .. } = context;
    output.warnings.extend(journal.warnings.take());
    output.refusals.extend(journal.refusals.take());
    (needs, output)
}

fn service<'a>(context: &mut Context<'a>, name: &'a str, source: Field<'a>) {
    let mut draft = context.draft(name, source);
    draft.origins = origins(&draft.source, SERVICE_ORIGINS);
    lifecycle::translate(context, &mut draft);
    image::translate(context, &mut draft);
    container::translate(&mut draft);
    deploy::translate(&mut draft);
    network::translate(context, &mut draft);
    ports::translate(&mut draft);
    mounts::translate(context, &mut draft);
    host_paths::translate(context, &mut draft);
    secrets::translate(context, &mut draft);
    ingress::translate(context, &mut draft);
    ports::declare_exposed(context, &mut draft);

    let Draft { source, spec, container, notes, mut origins, .. } = draft;
    for note in notes {
        context.note(spec.kind(), &spec.name, note);
    }
    let mut spec = v1::ServiceSpec { container: Some(container), ..spec };
    manifest_fields::workload(&source, &mut spec, &mut origins);
    context.add(Spec::Service(spec), &source, origins);
}
