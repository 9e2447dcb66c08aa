//! Which image a service runs, and how it is built.

use std::collections::{BTreeMap, BTreeSet};

use warren_proto::v1;
use warren_spec::ImageName;

use crate::{
    context::{Context, Draft},
    facts::{Build, BuildSecret},
    field::Field,
    names::PULLED_LABEL,
    relations, secrets,
};

pub(crate) fn translate<'a>(context: &mut Context<'a>, draft: &mut Draft<'a>) {
    let source = draft.source.clone();
    let image = source.text("image").unwrap_or_default();
    let policy = source.text("pull_policy").unwrap_or_default();
    draft.container.registry_secret = source.text("x-warren.registry_secret").unwrap_or_default();

    if let Some((name, service, section)) = builder(context, draft, &image) {
        let repository = context.repository(name);
        let built = context.facts.builds.get(&repository).cloned();
        draft.is_unbuilt = built.is_none();
        draft.container.image = built.unwrap_or_else(|| stand_in(context, draft, &repository));
        add_build(context, name, &service, &section);
    } else {
        let secret = context.needs.images.entry(image.clone()).or_default();
        if secret.is_empty() {
            secret.clone_from(&draft.container.registry_secret);
        }
        draft.container.image = image;
    }

    let is_pushed = context.facts.image(&draft.container.image).is_some_and(|image| image.pushed);
    let is_tag = !draft.container.image.contains('@');
    let is_refreshed =
        matches!(policy.as_str(), "always" | "refresh" | "daily" | "weekly") || policy.starts_with("every_");
    let is_pulled = context.deployed.service(&draft.spec.name).is_some_and(|it| it.labels.contains_key(PULLED_LABEL));
    let is_resolved = is_tag && (is_pushed || is_pulled || context.facts.resolves_tags.unwrap_or(is_refreshed));
    let deployed = context.deployed.container(&draft.spec.name);
    draft.keeps_image = !is_resolved && !is_pushed && deployed.is_some_and(|it| it.image == draft.container.image);
    if is_resolved {
        context.output.resolve_images.push(draft.spec.name.clone());
    }
    if policy == "never" && !is_pushed && !draft.is_unbuilt {
        draft.container.set_pull_policy(v1::PullPolicy::Never);
    }
}

/// Returns the service that builds a service's image, with its name and its `build`. Under Docker, services can run
/// what another one has built and tagged.
fn builder<'a>(context: &Context<'a>, draft: &Draft<'a>, image: &str) -> Option<(&'a str, Field<'a>, Field<'a>)> {
    if let Some(section) = draft.source.get("build") {
        return Some((draft.name, draft.source.clone(), section));
    }
    let wanted: ImageName = image.parse().ok()?;
    let name = *context.relations.builders.get(&wanted)?;
    let service = context.service(name)?;
    let section = service.get("build")?;
    Some((name, service, section))
}

/// Returns the image for the plan of a service that has not been built.
fn stand_in(context: &Context<'_>, draft: &mut Draft<'_>, repository: &str) -> String {
    let deployed = context.deployed.container(&draft.spec.name).map(|container| &container.image);
    if let Some(image) = deployed.filter(|image| image.split('@').next() == Some(repository)) {
        draft.notes.push("builds its image, and replaces its containers if that has changed".to_owned());
        return image.clone();
    }
    draft.notes.push("builds its image".to_owned());
    format!("{repository}@sha256:{:064}", 0)
}

/// Asks for a service's build, and for those of its contexts, whether or not their services are selected.
fn add_build(context: &mut Context<'_>, name: &str, service: &Field<'_>, section: &Field<'_>) {
    let repository = context.repository(name);
    if context.needs.builds.contains_key(&repository) {
        return;
    }
    let build = build(context, name, service, section);
    context.needs.builds.insert(repository, build);
    for base in context_services(service) {
        if let Some(other) = context.service(base)
            && let Some(section) = other.get("build")
        {
            add_build(context, base, &other, &section);
        }
    }
}

/// Returns the services that a service's `additional_contexts` name.
fn context_services<'a>(service: &Field<'a>) -> Vec<&'a str> {
    let contexts = service.node.get("build").into_iter().flat_map(|build| build.entries_of("additional_contexts"));
    contexts.filter_map(|(_, context)| context.as_str()?.strip_prefix("service:")).collect()
}

/// Returns the nearest services with a build that a service depends on, also through services without one.
fn bases(context: &Context<'_>, service: &Field<'_>) -> BTreeSet<String> {
    let mut pending = context_services(service);
    pending.extend(service.node.entries_of("depends_on").map(|(name, _)| name));
    let mut seen = BTreeSet::new();
    let mut bases = BTreeSet::new();
    while let Some(name) = pending.pop() {
        let Some(other) = context.service(name).filter(|_| seen.insert(name)) else { continue };
        if other.node.get("build").is_some() {
            bases.insert(name.to_owned());
        } else {
            pending.extend(other.node.entries_of("depends_on").map(|(name, _)| name));
        }
    }
    bases
}

fn additional_contexts(context: &Context<'_>, section: &Field<'_>) -> BTreeMap<String, String> {
    let mut contexts = section.text_map("additional_contexts");
    for source in contexts.values_mut() {
        if let Some(name) = source.strip_prefix("service:")
            && let Some(other) = section.require(context.service(name), &format!("there is no service {name:?}"))
        {
            *source = format!("docker-image://{}", relations::tag(context.project, name, other.node));
        }
    }
    contexts
}

fn build(context: &Context<'_>, name: &str, service: &Field<'_>, section: &Field<'_>) -> Build {
    let platforms = section.texts("platforms");
    Build {
        service: name.to_owned(),
        image: service.text("image"),
        tag: relations::tag(context.project, name, service.node),
        after: bases(context, service),
        context: section.text("context").unwrap_or_else(|| context.project.directory.display().to_string()),
        dockerfile: section.text("dockerfile"),
        dockerfile_inline: section.text("dockerfile_inline"),
        target: section.text("target"),
        network: section.text("network"),
        args: section.text_map("args"),
        labels: section.text_map("labels"),
        additional_contexts: additional_contexts(context, section),
        platforms: service.text("platform").map_or(platforms, |platform| vec![platform]),
        extra_hosts: section.texts("extra_hosts"),
        ssh: section.texts("ssh"),
        secrets: section.items("secrets").iter().filter_map(|secret| build_secret(context, secret)).collect(),
        shm_size: section.integer("shm_size"),
        no_cache: section.is_true("no_cache"),
        pull: section.is_true("pull"),
    }
}

fn build_secret(context: &Context<'_>, reference: &Field<'_>) -> Option<(String, BuildSecret)> {
    let name = reference.text("source").unwrap_or_default();
    let definition = context.definition("secrets", &name, reference)?;
    let secret = match definition.text("file") {
        Some(file) if definition.node.get("file").is_some_and(|file| context.is_project_path(file)) => {
            BuildSecret::ProjectFile { project: context.project.directory.clone(), path: file.into() }
        }
        Some(file) => BuildSecret::File(file.into()),
        None => {
            let why = "a build cannot read the cluster's secrets: define this one with file or environment";
            let field = reference.require(definition.get("environment"), why)?;
            BuildSecret::Value(secrets::variable(context, "secrets", &name, &field)?)
        }
    };
    Some((reference.text("target").unwrap_or(name), secret))
}
