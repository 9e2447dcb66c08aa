//! A service's mounts. What is deployed as a volume never stops being one unannounced.

use std::path::{Path, PathBuf};

use warren_proto::v1::{self, MountType, ObjectKind};
use warren_spec::files::is_database_file;

use crate::{
    context::{Context, Draft},
    facts::Source,
    field::Field,
    names::{clean_path, overlap},
    relations::PathUsage,
    report::DataSource,
    volumes,
};

const TYPES: [(&str, MountType); 3] =
    [("volume", MountType::Volume), ("bind", MountType::Bind), ("tmpfs", MountType::Tmpfs)];
const AS_VOLUME: &str = "x-warren.volumes";
const AS_FILES: &str = "x-warren.files";

pub(crate) fn translate(context: &mut Context<'_>, draft: &mut Draft<'_>) {
    let source = draft.source.clone();
    for field in source.items("volumes") {
        if let Some(mount) = mount(context, draft, &field) {
            add(draft, mount, &field);
        }
    }
    for field in source.items("tmpfs") {
        add(draft, tmpfs(&field), &field);
    }
    for field in source.items("volumes_from") {
        volumes_from(context, draft, &field);
    }
    image_volumes(context, draft);

    let own = source.items("volumes");
    for listed in [AS_VOLUME, AS_FILES].into_iter().flat_map(|key| source.items(key)) {
        if !own.iter().any(|mount| project_path(context, mount).is_some() && is_named_by(mount, &listed)) {
            listed.refuse("no directory of the project is mounted there: give the path in the container");
        }
    }
}

pub(crate) fn add(draft: &mut Draft<'_>, mount: v1::Mount, field: &Field<'_>) {
    draft.trace(&format!("container.mounts[{}]", draft.container.mounts.len()), field);
    draft.container.mounts.push(mount);
}

pub(crate) fn new_mount(kind: MountType, source: String) -> v1::Mount {
    v1::Mount { r#type: kind.into(), source, ..Default::default() }
}

fn target(mount: &Field<'_>) -> String {
    clean_path(&mount.text("target").unwrap_or_default())
}

fn is_mounted(draft: &Draft<'_>, target: &str) -> bool {
    draft.container.mounts.iter().any(|mount| mount.target == target)
}

fn is_named_by(mount: &Field<'_>, listed: &Field<'_>) -> bool {
    listed.to_text().trim_end_matches('/') == target(mount)
}

/// Returns the source of a mount, if that is a path of the project.
fn project_path<'a>(context: &Context<'_>, mount: &Field<'a>) -> Option<&'a Path> {
    mount.node.get("source").filter(|source| context.is_project_path(source))?.as_path()
}

fn mount(context: &mut Context<'_>, draft: &mut Draft<'_>, field: &Field<'_>) -> Option<v1::Mount> {
    let (source, target, read_only) = (field.text("source"), target(field), field.is_true("read_only"));
    let mount = match (field.choice("type", &TYPES)?, source) {
        (MountType::Volume, Some(key)) => new_mount(MountType::Volume, volumes::named(context, &key, field)?),
        (MountType::Volume, None) if target.contains(':') => {
            field.require(None, "Compose reads a single letter as a Windows drive: give the volume a longer name")?
        }
        (MountType::Volume, None) => anonymous(context, draft, &target, field)?,
        (MountType::Bind, source) => bind(context, draft, field, &field.require(source, "has no source")?)?,
        _ => v1::Mount {
            size_bytes: field.integer("tmpfs.size").unwrap_or(0),
            mode: field.integer("tmpfs.mode").unwrap_or(0),
            ..new_mount(MountType::Tmpfs, String::new())
        },
    };
    let no_copy = mount.no_copy || (mount.r#type() == MountType::Volume && field.is_true("volume.nocopy"));
    Some(v1::Mount { target, read_only, no_copy, ..mount })
}

fn bind(context: &mut Context<'_>, draft: &mut Draft<'_>, field: &Field<'_>, source: &str) -> Option<v1::Mount> {
    let source = clean_path(source);
    if [&source, &target(field)].iter().any(|path| path.ends_with("/docker.sock") || path.ends_with("/podman.sock")) {
        field.refuse("Warren has no Docker socket: remove the mount, or the service if it needs Docker's API");
        return None;
    }
    let create_source = field.boolean("bind.create_host_path").unwrap_or_else(|| field.get("bind").is_some());
    if let Some(path) = project_path(context, field) {
        return project_mount(context, draft, field, path);
    }
    if source == "/var/run" || warren_spec::inside(&source, "/var/lib/docker") {
        field.warn("is mounted, but Warren's containers cannot be found through Docker's socket or files");
    }
    Some(v1::Mount { create_source, ..new_mount(MountType::Bind, source) })
}

/// Decides whether a path of the project travels or becomes a volume. The result is the same for all its mounts.
fn project_mount(
    context: &mut Context<'_>,
    draft: &mut Draft<'_>,
    field: &Field<'_>,
    path: &Path,
) -> Option<v1::Mount> {
    let shown = relative(path, &context.project.directory);
    let PathUsage { as_volume, as_files, is_written, services, parent, covered } = usage(context, path);
    if as_volume {
        context.needs.volumes.push(path.to_owned());
    } else {
        context.needs.sources.insert(path.to_owned(), covered.unwrap_or_default());
    }
    let is_file = matches!(context.facts.sources.get(path), Some(Source::File { .. }));
    if as_volume && is_file {
        field.warn(format!(
            "{shown} is a file, so it stays a copy despite {AS_VOLUME}: only a directory can be a volume"
        ));
    }
    let name = volumes::directory_name(&shown);
    let is_deployed = context.deployed.volume(&name).is_some();
    let had_files = context.deployed.has_files(&shown);
    let stays = is_deployed && is_written && !as_files && !had_files;
    let is_database = is_written && context.facts.databases.contains_key(path) && path != context.project.directory;
    let is_imported = context.facts.imports_data && is_database && !as_files && !had_files;
    let refuse = |why: String| field.require(None, &why);
    let reason = match context.facts.sources.get(path) {
        _ if as_volume && as_files => return refuse(format!("is in both {AS_VOLUME} and {AS_FILES}: choose one")),
        _ if is_imported || (as_volume && !is_file && context.facts.imports_data) => "whose content is imported",
        _ if as_volume && !is_file => "whose content is not sent",
        Some(Source::Directory { .. } | Source::Unusable(_)) if stays => {
            let advice = format!("to send it instead, add {} to {AS_FILES}", target(field));
            field.warn(format!("{shown} is deployed as volume {name}, so its content here is not sent: {advice}"));
            if let Some(parent) = &parent {
                field.warn(format!("{shown} is still sent as part of {parent}: add {} to {AS_VOLUME}", target(field)));
            }
            "as before"
        }
        Some(source @ (Source::File { digest } | Source::Directory { digest })) => {
            if is_deployed && !had_files {
                draft.notes.push(format!("mounts {shown} instead of volume {name}, which keeps its data"));
            }
            if !field.is_true("read_only") {
                draft.notes.push(format!("gets a copy of {shown}: what a container writes there stays on its node"));
                if context.facts.databases.contains_key(path) {
                    avoid_overlap(draft);
                }
                if !as_files {
                    match source {
                        Source::Directory { .. } => check_copied_directory(context, draft, field, path, services),
                        _ => check_copied_file(field, path),
                    }
                }
            }
            context.output.blobs.insert(digest.clone());
            return Some(v1::Mount { digest: digest.clone(), ..new_mount(MountType::Files, shown) });
        }
        Some(Source::Unusable(why)) => return refuse(why.clone()),
        None => return refuse(format!("{shown} was not read")),
        Some(Source::Empty | Source::Absent) if as_files => {
            return refuse(format!("{shown} has no files: add some, or remove it from {AS_FILES}"));
        }
        Some(Source::Empty | Source::Absent) if had_files => {
            let advice = format!("restore them, or add {} to {AS_VOLUME}", target(field));
            return refuse(format!("{shown} is deployed with files, but has none here: {advice}"));
        }
        Some(Source::Absent) if !stays && field.boolean("bind.create_host_path") == Some(false) => {
            return refuse(format!("{shown} does not exist, and create_host_path is false: create it"));
        }
        Some(Source::Absent) => {
            if path.extension().is_some_and(|extension| extension != "d") {
                field.warn(format!(
                    "{shown} does not exist, so it becomes a directory: create it if it should be a file"
                ));
            }
            "which does not exist"
        }
        Some(Source::Empty) => "which is empty",
    };
    if let Some(parent) = parent {
        field.warn(format!("{shown} becomes a volume of its own, whose content the mounts of {parent} do not have"));
    }
    context.note(ObjectKind::Volume, &name, format!("stands for {shown}, {reason}"));
    context.output.data_sources.insert(name, DataSource::Directory(path.to_owned()));
    // Under Docker it is a bind mount, which hides what the image has there.
    Some(v1::Mount { no_copy: true, ..new_mount(MountType::Volume, volumes::directory(context, &shown, field)) })
}

/// Objects to a writable copy of a directory whose changes seem to matter. `services` is how many mount it.
fn check_copied_directory(
    context: &Context<'_>,
    draft: &mut Draft<'_>,
    field: &Field<'_>,
    path: &Path,
    services: usize,
) {
    let target = target(field);
    let lost = "changes to this copy are lost with its node, and give way to the project's";
    let advice = format!(
        "add {target} to {AS_VOLUME} for a volume, which gets none of the files here, or to {AS_FILES} to confirm"
    );
    let declared = context.facts.image(&draft.container.image).into_iter().flat_map(|image| &image.volumes);
    if let Some(marker) = context.facts.databases.get(path) {
        let import = "`up --import-volumes` makes it a volume with these files";
        field.refuse(format!("holds a database (it has {marker}), but {lost}: {advice}; {import}"));
    } else if let Some(volume) = declared.map(|it| clean_path(it)).find(|volume| overlap(&target, volume)) {
        field.warn(format!("the image keeps data in {volume}, but {lost}: {advice}"));
        avoid_overlap(draft);
    } else if services > 1 {
        field.warn(format!("other services mount it too, but do not see changes to this copy: {advice}"));
    }
}

/// Keeps two database servers off one copy, which the old and the new container of an update share.
fn avoid_overlap(draft: &mut Draft<'_>) {
    if draft.spec.job.is_some() || draft.has_several_containers() {
        return;
    }
    let config = draft.spec.update_config.get_or_insert_default();
    if config.order() == v1::UpdateOrder::Unspecified {
        config.set_order(v1::UpdateOrder::StopFirst);
    }
}

/// Warns about a writable copy of a file that is named like an SQLite database.
fn check_copied_file(field: &Field<'_>, path: &Path) {
    if is_database_file(path) {
        field.warn(format!(
            "looks like a database, but changes to this copy are lost with its node, and give way to the project's: keep \
             it in a volume, or add {} to {AS_FILES} to confirm",
            target(field)
        ));
    }
}

fn usage(context: &mut Context<'_>, path: &Path) -> PathUsage {
    if let Some(known) = context.path_usage.get(path) {
        return known.clone();
    }
    let (mut usage, mut volumes_below) = (PathUsage::default(), Vec::new());
    for service in context.relations.mounters_around(path).into_iter().filter_map(|name| context.service(name)) {
        let mounts = service.items("volumes");
        usage.services += usize::from(mounts.iter().any(|mount| project_path(context, mount) == Some(path)));
        for (mount, source) in mounts.iter().filter_map(|mount| Some((mount, project_path(context, mount)?))) {
            let is_in = |key| service.items(key).iter().any(|listed| is_named_by(mount, listed));
            if source == path {
                usage.as_volume |= is_in(AS_VOLUME);
                usage.as_files |= is_in(AS_FILES);
                usage.is_written |= !mount.is_true("read_only");
                let prefix = format!("{}/", target(mount));
                let below = mounts.iter().filter_map(|other| target(other).strip_prefix(&prefix).map(PathBuf::from));
                usage.covered =
                    Some(below.filter(|it| usage.covered.as_ref().is_none_or(|all| all.contains(it))).collect());
            } else if path.starts_with(source) {
                usage.parent = Some(relative(source, &context.project.directory));
            } else if is_in(AS_VOLUME) {
                volumes_below.extend(source.strip_prefix(path).map(Path::to_owned));
            }
        }
    }
    usage.covered.get_or_insert_default().extend(volumes_below);
    context.path_usage.insert(path.to_owned(), usage.clone());
    usage
}

/// Returns a path like `./data` or `../files`, which is the same wherever the project is checked out.
fn relative(path: &Path, directory: &Path) -> String {
    let shared = path.iter().zip(directory).take_while(|(one, other)| one == other).count();
    let mut relative: PathBuf = match directory.iter().count() - shared {
        0 => ".".into(),
        levels => std::iter::repeat_n("..", levels).collect(),
    };
    relative.extend(path.iter().skip(shared));
    relative.display().to_string()
}

/// Returns the mount for a path at which Docker gives each container a volume of its own.
fn anonymous(context: &mut Context<'_>, draft: &Draft<'_>, target: &str, field: &Field<'_>) -> Option<v1::Mount> {
    if !draft.has_several_containers() {
        return Some(new_mount(MountType::Volume, volumes::anonymous(context, draft, target, field)));
    }
    if volumes::deployed_anonymous(context, draft).iter().any(|deployed| deployed == target) {
        let name = volumes::anonymous_name(context, draft, target);
        field.refuse(format!(
            "{target} is in volume {name}, which only one replica can use: run one, mount a named volume there, or do \
             without it (for a VOLUME, set x-warren.image_volumes: false)"
        ));
    } else if is_in_project_mount(context, draft, target) {
        field.warn(format!(
            "{target} gets no volume, since replicas would share it, so the project's directory hides what the image \
             has there: run one replica, or do not mount the directory"
        ));
    } else {
        field.warn(format!(
            "{target} gets no volume, since replicas would share it: what they write there is lost when they end"
        ));
    }
    draft.container.read_only.then(|| new_mount(MountType::Tmpfs, String::new()))
}

fn is_in_project_mount(context: &Context<'_>, draft: &Draft<'_>, path: &str) -> bool {
    let mounts = draft.source.items("volumes");
    mounts.iter().any(|mount| project_path(context, mount).is_some() && warren_spec::inside(path, &target(mount)))
}

/// Adds anonymous volumes for the image's VOLUME instructions.
fn image_volumes(context: &mut Context<'_>, draft: &mut Draft<'_>) {
    let field = draft.source.peek("image").unwrap_or_else(|| draft.source.clone());
    let deployed = volumes::deployed_anonymous(context, draft);
    let mut targets = match context.facts.images.get(&draft.container.image) {
        _ if draft.source.boolean("x-warren.image_volumes") == Some(false) => Vec::new(),
        Some(image) if image.unavailable.is_empty() => {
            let kept = deployed.iter().filter(|_| draft.keeps_image);
            image.volumes.iter().chain(kept).map(|path| clean_path(path)).collect()
        }
        Some(image) => {
            field.warn(format!("cannot be inspected, so its VOLUMEs get no new volumes: {}", image.unavailable));
            deployed.clone()
        }
        None => deployed.clone(),
    };
    targets.sort();
    // Images with systemd declare /sys/fs/cgroup.
    targets.retain(|target| !warren_spec::inside(target, "/sys"));
    let running = context.deployed.container(&draft.spec.name);
    let running = running.filter(|_| draft.keeps_image && !draft.has_several_containers());
    for target in targets {
        if is_mounted(draft, &target) {
            continue;
        }
        // A new volume would replace the container, which may have data at that path.
        if running.is_some_and(|container| container.mounts.iter().all(|mount| mount.target != target)) {
            field.warn(format!(
                "has the VOLUME {target}, but is deployed without it, so data there is lost when the container ends: \
                 save the data, and add {target} to the service's volumes"
            ));
        } else if let Some(mount) = anonymous(context, draft, &target, &field) {
            add(draft, v1::Mount { target, ..mount }, &field);
        }
    }
    for target in deployed {
        let name = volumes::anonymous_name(context, draft, &target);
        if draft.container.mounts.iter().all(|mount| mount.source != name) {
            draft.notes.push(format!("no longer mounts volume {name} at {target}; the volume keeps its data"));
        }
    }
}

fn volumes_from(context: &mut Context<'_>, draft: &mut Draft<'_>, field: &Field<'_>) {
    let text = field.to_text();
    let (name, access) = text.split_once(':').unwrap_or((&text, "rw"));
    let Some(other) = context.service(name).filter(|other| other.node.get("volumes_from").is_none()) else {
        return field.refuse("must be a service without volumes_from: mount named volumes instead");
    };
    field.warn(format!("does not include anonymous volumes of {name}, or its image's VOLUMEs: share named volumes"));
    for shared in other.items("volumes").iter().filter(|shared| shared.node.get("source").is_some()) {
        if !is_mounted(draft, &target(shared))
            && let Some(mount) = mount(context, draft, shared)
        {
            add(draft, v1::Mount { read_only: mount.read_only || access == "ro", ..mount }, field);
        }
    }
}

/// Translates an entry like `/run:size=16m,mode=1750`.
fn tmpfs(field: &Field<'_>) -> v1::Mount {
    let text = field.to_text();
    let (target, options) = text.split_once(':').unwrap_or((&text, ""));
    let mut mount = v1::Mount { target: clean_path(target), ..new_mount(MountType::Tmpfs, String::new()) };
    let number = |text: &str| field.require(text.parse().ok(), &format!("{text:?} is not a number")).unwrap_or(0);
    for option in options.split(',') {
        match option.split_once('=').unwrap_or((option, "")) {
            ("" | "rw" | "nosuid" | "nodev", "") => {}
            ("exec" | "noexec", "") => mount.executable = option == "exec",
            ("uid", id) => mount.uid = number(id),
            ("gid", id) => mount.gid = number(id),
            ("size", size) if size.ends_with('%') => mount.size_percent = number(size.trim_end_matches('%')),
            ("ro", "") => mount.read_only = true,
            ("size", size) => {
                mount.size_bytes =
                    field.require(warren_manifest::parse::memory(size).ok(), "size must be like 64m").unwrap_or(0)
            }
            ("mode", mode) => {
                mount.mode = field.require(u32::from_str_radix(mode, 8).ok(), "mode must be like 1777").unwrap_or(0);
            }
            _ => field.warn(format!("the option {option} is ignored")),
        }
    }
    mount
}
