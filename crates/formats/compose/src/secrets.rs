//! Secrets and configs, at Compose's paths and with its modes.

use std::path::PathBuf;

use warren_proto::v1::{self, SecretKind, object::Spec};
use warren_spec::MAX_SECRET;

use crate::{
    context::{Context, Draft, origins},
    field::Field,
    names::{self, clean_path},
};

const DEFAULT_MODE: u32 = 0o444;
/// Docker mounts a `file` with the mode that it has.
const EXECUTABLE_MODE: u32 = 0o555;

pub(crate) fn translate(context: &mut Context<'_>, draft: &mut Draft<'_>) {
    draft.container.secrets = mounts(context, draft, SecretKind::Secret, "secrets", "/run/secrets");
    draft.container.configs = mounts(context, draft, SecretKind::Config, "configs", "");
}

/// Returns the value of the variable that `field` names, the `environment` of a secret or config.
pub(crate) fn variable(context: &Context<'_>, section: &str, key: &str, field: &Field<'_>) -> Option<String> {
    let name = field.to_text();
    let why = format!("the variable {name} is not set: set it in the shell or in .env");
    field.require(context.project.variable_of(section, key).map(str::to_owned), &why)
}

fn mounts(
    context: &mut Context<'_>,
    draft: &mut Draft<'_>,
    kind: SecretKind,
    section: &str,
    directory: &str,
) -> Vec<v1::SecretMount> {
    let mut mounts = Vec::new();
    for field in draft.source.items(section) {
        let key = field.text("source").unwrap_or_default();
        let Some(definition) = context.definition(section, &key, &field) else { continue };
        let target = field.text("target").unwrap_or_else(|| key.clone());
        let path = clean_path(&if target.starts_with('/') { target } else { format!("{directory}/{target}") });
        let file = definition.node.get("file").and_then(|file| file.as_path());
        let is_executable = file.is_some_and(|file| context.facts.executables.contains(file));
        let is_inline = file.is_none() && !definition.is_true("external");
        draft.trace(&format!("container.{section}[{}]", mounts.len()), &field);
        mounts.push(v1::SecretMount {
            source: define(context, kind, section, &key, &definition),
            copy: kind == SecretKind::Config && is_inline && is_own_file(&draft.container, &path),
            target: path,
            mode: field.integer("mode").unwrap_or(if is_executable { EXECUTABLE_MODE } else { DEFAULT_MODE }),
            user: field.text("uid").unwrap_or_default(),
            group: field.text("gid").unwrap_or_default(),
            ..Default::default()
        });
    }
    mounts
}

/// Whether a container can write to a path in its own files, which no mount hides.
fn is_own_file(container: &v1::ContainerSpec, path: &str) -> bool {
    const ALWAYS_MOUNTED: [&str; 4] = ["/dev", "/etc/hostname", "/etc/hosts", "/etc/resolv.conf"];
    let mut targets = container.mounts.iter().map(|mount| mount.target.as_str()).chain(ALWAYS_MOUNTED);
    !container.read_only && !targets.any(|target| warren_spec::inside(path, target))
}

/// Adds a secret or config, and returns its name.
fn define(context: &mut Context<'_>, kind: SecretKind, section: &str, key: &str, definition: &Field<'_>) -> String {
    let name = names::object(&context.defined_name(key, definition));
    if definition.is_true("external") {
        context.add(Spec::External(v1::ObjectName::new(kind.into(), &name)), definition, Vec::new());
        return name;
    }
    let labels = definition.text_map("labels");
    let Some(mut data) = value(context, section, key, definition) else { return name };
    if data.is_empty() {
        definition.warn("is empty, which Warren cannot store: its file has one line break instead");
        data.push(b'\n');
    } else if data.len() > MAX_SECRET {
        definition.refuse(format!("is larger than {} KiB: mount the file with volumes instead", MAX_SECRET >> 10));
    }
    let secret = v1::CreateSecretRequest { kind: kind.into(), name: name.clone(), labels, data, ..Default::default() };
    context.add(Spec::Secret(secret), definition, origins(definition, &[("labels", "labels")]));
    name
}

fn value(context: &mut Context<'_>, section: &str, key: &str, definition: &Field<'_>) -> Option<Vec<u8>> {
    if let Some(file) = definition.get("file") {
        let (path, is_of_project) = (PathBuf::from(file.to_text()), context.is_project_path(file.node));
        let value = context.facts.values.get(&path).cloned().unwrap_or_else(|| Err("was not read".to_owned()));
        context.needs.values.insert(path, is_of_project);
        return value.map_err(|why| file.refuse(why)).ok();
    }
    let text = match (definition.text("content"), definition.get("environment")) {
        (None, Some(field)) => variable(context, section, key, &field)?,
        (content, _) => content.unwrap_or_default(),
    };
    Some(text.into_bytes())
}
