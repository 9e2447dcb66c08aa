//! Keeps the services that have data in host paths on one node, as they are on one machine under Docker.
//!
//! On another node, such a path would be created empty. So they all mount one empty volume, whose node is remembered
//! for as long as it exists.

use warren_proto::v1::{self, MountType, ObjectKind, service_spec::Mode};

use crate::{
    context::{Context, Draft},
    mounts,
    names::{self, overlap},
    volumes,
};

const VOLUME: &str = "host-paths";
const TARGET: &str = "/.warren-host-paths";
/// Paths that every node has, and that hold no lasting data.
const SYSTEM_PATHS: [&str; 9] =
    ["/dev", "/proc", "/sys", "/run", "/var/run", "/tmp", "/lib/modules", "/etc/localtime", "/etc/timezone"];

pub(crate) fn translate(context: &mut Context<'_>, draft: &mut Draft<'_>) {
    let binds = draft.container.mounts.iter().filter(|mount| mount.r#type() == MountType::Bind);
    let paths = binds.map(|mount| mount.source.as_str()).filter(|path| !is_system(path) && is_written(context, path));
    let paths = paths.collect::<Vec<_>>().join(", ");
    if paths.is_empty() {
        return;
    }
    let field = draft.source.peek("volumes").unwrap_or_else(|| draft.source.clone());
    let chooses_nodes = draft.spec.constraints.iter().any(|it| !it.starts_with("node.architecture"));
    if chooses_nodes || matches!(draft.spec.mode, Some(Mode::Global(_))) {
        draft.notes.push(format!("mounts {paths} of whichever node it runs on"));
    } else if draft.has_several_containers() {
        field.warn(format!(
            "replicas on different nodes do not share {paths}: use a named volume, or deploy.placement.constraints"
        ));
    } else {
        let volume = v1::CreateVolumeRequest { name: volume_name(context), ..Default::default() };
        let name = volumes::add(context, volume, &field);
        let advice = "to choose the node, give them a constraint like node.hostname==NAME";
        context.note(ObjectKind::Volume, &name, format!("keeps the services with host paths on one node; {advice}"));
        draft.notes.push(format!("mounts {paths} of the node that has volume {name}"));
        let mount = mounts::new_mount(MountType::Volume, name);
        mounts::add(draft, v1::Mount { target: TARGET.to_owned(), read_only: true, ..mount }, &field);
    }
}

fn is_system(path: &str) -> bool {
    SYSTEM_PATHS.iter().any(|system| warren_spec::inside(path, system))
}

/// Whether any service can write to a host path, or to a part of it.
fn is_written(context: &Context<'_>, path: &str) -> bool {
    let written = &context.relations.written_host_paths;
    written.contains(path) || written.iter().any(|other| overlap(other, path) && !is_system(other))
}

/// Returns the name that is deployed, or else one that no volume of the project has.
fn volume_name(context: &Context<'_>) -> String {
    if let Some(source) = context.deployed.source_at(TARGET) {
        return source.to_owned();
    }
    let mut defined = context.root.node.get("volumes").into_iter().flat_map(|all| all.entries());
    let is_taken = defined.any(|(key, volume)| key == VOLUME || volume.str_of("name") == Some(VOLUME));
    if is_taken { names::hashed(VOLUME, TARGET) } else { VOLUME.to_owned() }
}
