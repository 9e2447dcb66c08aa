//! What the manager says about a field, in the terms of its manifest.
//!
//! The API's paths begin at the request that creates the object: `spec.container.secrets[1].source`, `driver_options`.

use serde::Deserialize;
use warren_proto::{
    details::Violation,
    fields,
    v1::{self, Cause, ObjectKind, object::Spec as Object},
};

use crate::{
    data::{CertificateSpec, SecretSpec, VolumeSpec},
    head,
    ingress::IngressSpec,
    invalid::{Invalid, Source},
    service::{JobSpec, PortList, ServiceSpec, Tmpfs, VolumeMount},
    shape::{Shape as _, camel_case, split_index, strip_path},
    values::Pairs,
};

const HEALTH_CHECK: &str = "spec.container.health_check.";
const IMAGE: &str = "spec.container.image";
const IMAGE_DIGEST: &str = "spec.container.image_digest";
const IMAGE_PUSHED: &str = "spec.container.image_pushed";
const MOUNTS: &str = "spec.container.mounts";
const PORTS: &str = "spec.ports";

/// Converts an error of the manager about an object to one about its document.
#[must_use]
pub fn refused(violation: &Violation, object: &Object, source: &Source) -> Invalid {
    let path = path_in_manifest(&violation.field, object, &tmpfs_flags(object));
    let path = path_of_port(&path, source).unwrap_or(path);
    let mut invalid = Invalid::new(&path, &violation.why).caused_by(violation.cause).located(source);
    // These reasons name the value, which is mostly written in a short form that has no fields.
    match violation.cause {
        Cause::UnknownReference => invalid.path = path.trim_end_matches(".source").to_owned(),
        Cause::PortTaken if path.starts_with(PORTS) => invalid.path = PORTS.to_owned(),
        _ => {}
    }
    invalid
}

/// Returns the object that a field names. That of `tls.secret_name` is a secret, which a certificate may provide.
#[must_use]
pub fn referent(field: &str, object: &Object) -> Option<v1::ObjectName> {
    let names: Vec<_> = field.split(['.', '[']).filter(|step| !step.ends_with(']')).collect();
    let kind = match names[..] {
        [.., "mounts", "source"] => ObjectKind::Volume,
        [.., "configs", "source"] => ObjectKind::Config,
        [.., "secrets", "source"] | [.., "secret_name"] => ObjectKind::Secret,
        [.., "service_name"] => ObjectKind::Service,
        [.., last] if last.ends_with("_secret") => ObjectKind::Secret,
        _ => return None,
    };
    let spec = match object {
        Object::Service(spec) => serde_json::to_value(spec).ok()?,
        Object::Ingress(spec) => serde_json::to_value(spec).ok()?,
        _ => return None,
    };
    let pointer = camel_case(field.strip_prefix("spec")?).replace(['.', '['], "/").replace(']', "");
    Some(v1::ObjectName::new(kind, spec.pointer(&pointer)?.as_str()?))
}

/// Returns the differences between two services, ingresses or certificates, with the names that people are shown.
#[must_use]
pub fn named_changes(old: &Object, new: &Object) -> Vec<v1::FieldChange> {
    let mut changes = match (old, new) {
        (Object::Service(old), Object::Service(new)) => fields::changes(old, new),
        (Object::Ingress(old), Object::Ingress(new)) => fields::changes(old, new),
        (Object::Certificate(old), Object::Certificate(new)) => fields::changes(old, new),
        _ => Vec::new(),
    };
    let is_other_image = changes.iter().any(|change| change.field == IMAGE);
    let [old, new] = [old, new].map(|object| (object, tmpfs_flags(object)));
    for change in &mut changes {
        let field = change.field.as_str();
        let (owner, is_tmpfs) = if change.after.is_some() { &new } else { &old };
        change.display_name = path_in_manifest(field, owner, is_tmpfs);
        change.display_name.extend(name_suffix(field, owner));
        change.redundant = match field {
            IMAGE_DIGEST | IMAGE_PUSHED => is_other_image,
            // The type of a mount that comes or goes follows from its list and its source.
            _ => {
                field.starts_with(MOUNTS)
                    && field.ends_with(".type")
                    && change.before.is_some() != change.after.is_some()
            }
        };
    }
    changes
}

/// Tells apart the fields of the API that have one path in manifests, and names the project files behind a digest.
fn name_suffix(field: &str, object: &Object) -> Option<String> {
    if let Some((i, ".digest")) = field.strip_prefix(MOUNTS).and_then(split_index) {
        return mounts(object).get(i).map(|mount| format!(" ({})", mount.source));
    }
    if let Some((check, part)) = field.strip_prefix(HEALTH_CHECK).and_then(|rest| rest.split_once('.')) {
        let index = part.strip_prefix("command").map(str::to_owned);
        let header = part.strip_prefix("headers").map(Pairs::path);
        return Some(index.or(header).unwrap_or_else(|| format!(" ({check} {part})")));
    }
    match field {
        IMAGE_DIGEST => Some(" (digest)".to_owned()),
        IMAGE_PUSHED => Some(" (pushed)".to_owned()),
        _ => None,
    }
}

/// Converts the changes that a plan has for an object to the paths of its manifest.
#[must_use]
pub fn changes_in_manifest(changes: &[v1::FieldChange], object: &Object) -> Vec<v1::FieldChange> {
    let is_tmpfs = tmpfs_flags(object);
    let mut was_tmpfs = is_tmpfs.clone();
    let mut rest = Vec::new();
    for change in changes {
        match change.field.strip_prefix(MOUNTS).and_then(split_index) {
            // Manifests have no such field: it decides which list has the mount.
            Some((i, ".type")) => {
                was_tmpfs.resize(was_tmpfs.len().max(i + 1), false);
                was_tmpfs[i] = change.before() == "tmpfs";
                // With the same target, nothing else shows that a volume has become a tmpfs.
                let target = format!("{MOUNTS}[{i}].target");
                if changes.iter().all(|other| other.field != target) {
                    rest.push(change.clone());
                }
            }
            _ => rest.push(change.clone()),
        }
    }
    let mut converted = Vec::new();
    for mut change in rest {
        if change.field == "spec.global" {
            change.before.iter_mut().chain(&mut change.after).for_each(|value| *value = "global".to_owned());
        }
        let [old, new] = [&was_tmpfs, &is_tmpfs].map(|flags| path_in_manifest(&change.field, object, flags));
        if old != new && change.before.is_some() && change.after.is_some() {
            let before = change.before.take();
            converted.push(v1::FieldChange { field: old.clone(), before, ..Default::default() });
        }
        converted.push(v1::FieldChange { field: if change.after.is_some() { new } else { old }, ..change });
    }
    converted
}

/// Returns for each mount of a service whether it is a tmpfs.
fn tmpfs_flags(object: &Object) -> Vec<bool> {
    mounts(object).iter().map(|mount| mount.r#type() == v1::MountType::Tmpfs).collect()
}

fn mounts(object: &Object) -> &[v1::Mount] {
    let Object::Service(v1::ServiceSpec { container: Some(container), .. }) = object else { return &[] };
    &container.mounts
}

fn path_in_manifest(field: &str, object: &Object, is_tmpfs: &[bool]) -> String {
    if let Some((i, rest)) = field.strip_prefix(MOUNTS).and_then(split_index) {
        let tmpfs_before = is_tmpfs.iter().take(i).filter(|it| **it).count();
        return match is_tmpfs.get(i) {
            Some(true) => format!("spec.tmpfs[{tmpfs_before}]{}", Tmpfs::path(rest)),
            _ => format!("spec.volumes[{}]{}", i - tmpfs_before, VolumeMount::path(rest)),
        };
    }
    let below = strip_path(field, "spec").map_or_else(|| format!(".{field}"), str::to_owned);
    if let Some(rest) = strip_path(&below, ".labels") {
        return format!("metadata.labels{}", Pairs::path(rest));
    }
    let path = match object {
        _ if field.is_empty() => return String::new(),
        _ if below == ".name" => return "metadata.name".to_owned(),
        Object::Service(spec) if spec.job.is_some() => JobSpec::path(&below),
        Object::Service(_) => ServiceSpec::path(&below),
        Object::Secret(_) => SecretSpec::path(&below),
        Object::Volume(_) => VolumeSpec::path(&below),
        Object::Ingress(_) => IngressSpec::path(&below),
        Object::Certificate(_) => CertificateSpec::path(&below),
        Object::External(_) => ".external".to_owned(),
    };
    format!("spec{path}")
}

/// Converts a path like `spec.ports[3].hostPort`, which counts each port of a range, to that of the document's entry.
fn path_of_port(path: &str, source: &Source) -> Option<String> {
    #[derive(Deserialize)]
    struct OnlyPorts {
        ports: PortList,
    }

    let (index, rest) = split_index(path.strip_prefix(PORTS)?)?;
    let entry = head::spec::<OnlyPorts>(source).ok()?.ports.expanded().ok()?.get(index)?.0;
    Some(format!("{PORTS}[{entry}]{rest}"))
}

#[cfg(test)]
mod tests;
