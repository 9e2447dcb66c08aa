//! The volumes of a stack: named ones, those for directories of the project, and anonymous ones.

use std::collections::BTreeMap;

use warren_proto::v1::{self, ObjectKind, object::Spec};

use crate::{
    context::{Context, Draft, origins},
    field::Field,
    names::{self, PROJECT_LABEL},
    report::DataSource,
};

/// Label of an anonymous volume with its path in the container.
const TARGET_LABEL: &str = "warren.io/compose-target";

/// Adds a volume that the project defines, and returns its name.
pub(crate) fn named(context: &mut Context<'_>, key: &str, user: &Field<'_>) -> Option<String> {
    let definition = context.definition("volumes", key, user)?;
    let name = context.defined_name(key, &definition);
    for other_key in context.volume_keys.get(&name).into_iter().flatten() {
        if context.definition("volumes", other_key, user)?.text("name") != definition.text("name") {
            definition.refuse(format!("would share the volume {name:?} with volumes.{other_key}: rename one of them"));
        }
    }
    let name = names::object(&name);
    if definition.is_true("external") {
        context.add(Spec::External(v1::ObjectName::new(ObjectKind::Volume, &name)), &definition, Vec::new());
        return Some(name);
    }
    definition.choice("driver", &[("local", ())]);
    let labels = definition.text_map("labels");
    if let Some(field) = definition.get("labels")
        && context
            .deployed
            .volume(&name)
            .is_some_and(|deployed| deployed.labels.iter().filter(|(name, _)| *name != PROJECT_LABEL).ne(&labels))
    {
        field.ignore("the labels of an existing volume cannot change");
    }
    let volume = v1::CreateVolumeRequest { name, labels, driver_options: options(&definition), ..Default::default() };
    if let Some(in_docker) = definition.text("name").filter(|_| volume.driver_options.is_empty()) {
        context.output.data_sources.insert(volume.name.clone(), DataSource::Named(in_docker));
    }
    Some(add(context, volume, &definition))
}

/// Returns the options of the driver `local`. Docker passes them to mount(2), for which a bind is not a type.
fn options(definition: &Field<'_>) -> BTreeMap<String, String> {
    let mut options = definition.text_map("driver_opts");
    if let Some(size) = definition.get("driver_opts.size") {
        size.ignore("volumes have no quota");
        options.remove("size");
    }
    let flags = options.get("o").cloned().unwrap_or_default();
    let (binds, others): (Vec<_>, Vec<_>) = flags.split(',').partition(|flag| matches!(*flag, "bind" | "rbind"));
    if !binds.is_empty() {
        options.insert("type".to_owned(), "bind".to_owned());
        options.remove("o");
        for flag in others.into_iter().filter(|flag| !matches!(*flag, "" | "rw" | "defaults")) {
            match flag {
                "ro" => definition.refuse("a bind cannot have the option ro: mount the volume with :ro instead"),
                _ => definition.warn(format!("the option {flag} is ignored for a bind")),
            }
        }
        if let Some(device) = options.get_mut("device").filter(|device| device.starts_with('/')) {
            *device = names::clean_path(device);
        }
    }
    options.retain(|_, value| !value.is_empty());
    options
}

/// Returns the name of the volume for a directory like `./data`.
pub(crate) fn directory_name(path: &str) -> String {
    names::hashed(path, path)
}

/// Adds the volume for a directory like `./data`, and returns its name.
pub(crate) fn directory(context: &mut Context<'_>, path: &str, user: &Field<'_>) -> String {
    add(context, v1::CreateVolumeRequest { name: directory_name(path), ..Default::default() }, user)
}

/// The names of the anonymous volumes at one path of a service. Each renewal adds one, and leaves the earlier ones.
struct Generations {
    first: String,
}

impl Generations {
    fn new(draft: &Draft<'_>, target: &str) -> Self {
        let last = target.rsplit('/').next().unwrap_or_default();
        Self { first: names::hashed(&format!("{}-{last}", draft.name), &format!("{}:{target}", draft.name)) }
    }

    fn name(&self, generation: u32) -> String {
        if generation <= 1 { self.first.clone() } else { format!("{}-{generation}", self.first) }
    }

    fn of(&self, volume: &str) -> Option<u32> {
        match volume.strip_prefix(&self.first)? {
            "" => Some(1),
            suffix => suffix.strip_prefix('-')?.parse().ok(),
        }
    }

    /// Returns the highest that exists, or 0.
    fn latest(&self, context: &Context<'_>) -> u32 {
        context.deployed.volumes().filter_map(|volume| self.of(&volume.name)).max().unwrap_or(0)
    }

    /// Returns the one that the service was given last, which after a rollback is not the highest.
    fn last_attached(&self, context: &Context<'_>) -> Option<u32> {
        let candidates = context.facts.attached.range(self.first.clone()..);
        let own = candidates.take_while(|(name, _)| name.starts_with(&self.first));
        own.filter_map(|(name, revision)| Some((revision, self.of(name)?))).max().map(|(_, generation)| generation)
    }
}

/// Returns the name of the anonymous volume that a service has, or last had, at a path of its container.
pub(crate) fn anonymous_name(context: &Context<'_>, draft: &Draft<'_>, target: &str) -> String {
    let generations = Generations::new(draft, target);
    let mut mounts = context.deployed.container(&draft.spec.name).into_iter().flat_map(|container| &container.mounts);
    let mounted = mounts.find_map(|mount| generations.of(&mount.source));
    generations
        .name(mounted.or_else(|| generations.last_attached(context)).unwrap_or_else(|| generations.latest(context)))
}

/// Adds an anonymous volume, and returns its name.
pub(crate) fn anonymous(context: &mut Context<'_>, draft: &Draft<'_>, target: &str, user: &Field<'_>) -> String {
    let name = if context.facts.renewed.contains(draft.name) {
        let generations = Generations::new(draft, target);
        generations.name(generations.latest(context).saturating_add(1))
    } else {
        anonymous_name(context, draft, target)
    };
    let source = DataSource::Anonymous { service: draft.name.to_owned(), target: target.to_owned() };
    context.output.data_sources.insert(name.clone(), source);
    context.note(ObjectKind::Volume, &name, format!("holds {target} of {}", draft.name));
    let labels = [(TARGET_LABEL.to_owned(), target.to_owned())];
    // Exclusive, so that `service scale` cannot make replicas share it either.
    add(context, v1::CreateVolumeRequest { name, labels: labels.into(), exclusive: true, ..Default::default() }, user)
}

/// Returns the paths at which a service has anonymous volumes, or had them before it was removed.
pub(crate) fn deployed_anonymous(context: &Context<'_>, draft: &Draft<'_>) -> Vec<String> {
    let candidates: Vec<_> = match context.deployed.container(&draft.spec.name) {
        Some(container) => container.mounts.iter().map(|mount| (&mount.source, &mount.target)).collect(),
        None => context.deployed.volumes().filter_map(|it| Some((&it.name, it.labels.get(TARGET_LABEL)?))).collect(),
    };
    let own = candidates.into_iter().filter(|(name, target)| Generations::new(draft, target).of(name).is_some());
    own.map(|(_, target)| target.clone()).collect()
}

/// Adds a volume, and returns its name.
pub(crate) fn add(context: &mut Context<'_>, mut volume: v1::CreateVolumeRequest, source: &Field<'_>) -> String {
    // These cannot change, and `volume restore` creates a volume without them.
    if let Some(deployed) = context.deployed.volume(&volume.name) {
        volume.labels.clone_from(&deployed.labels);
        volume.exclusive = deployed.exclusive;
    }
    let name = volume.name.clone();
    context.add(Spec::Volume(volume), source, origins(source, &[("driver_options", "driver_opts")]));
    name
}
