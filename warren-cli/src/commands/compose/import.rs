//! Brings a project's data from Docker or Podman into the volumes of its stack, or points out that there is some.

mod engine_data;
mod placement;

use std::{collections::BTreeSet, path::Path};

use tonic::Status;
use warren_compose::DataSource;
use warren_proto::{
    details::Details,
    v1::{self, ObjectKind, ObjectName, object::Spec},
};

use super::{
    lifecycle,
    pipeline::Pipeline,
    request::{ProjectRequest, specs},
};
use crate::{
    client::ClientArguments,
    content::{
        archive,
        files::{FilesError, ProjectPath, SourceKind},
    },
    error::Error,
    objects::{node, request_id, volume},
    output::{self, printable, size::bytes},
};
use engine_data::{EngineData, LocalData};

/// A volume that a service of the request mounts.
struct ImportTarget<'a> {
    name: &'a str,
    source: &'a DataSource,
    is_new: bool,
}

/// Warns about volumes that start empty although an engine has data for them. The plan names such directories.
pub(super) async fn point_out(pipeline: &Pipeline<'_>, request: &ProjectRequest, dry_run: bool) {
    let mut new = targets(pipeline, request);
    new.retain(|target| target.is_new && !matches!(target.source, DataSource::Directory(_)));
    if new.is_empty() {
        return;
    }
    let engines = EngineData::at_a_glance(&pipeline.project.name).await;
    let found =
        new.iter().filter_map(|target| Some((target.name, local_data(pipeline, &engines, target)?.to_string())));
    let (names, places): (Vec<_>, Vec<_>) = found.unzip();
    if !names.is_empty() {
        let replace = if dry_run { String::new() } else { format!(" --replace-volumes {}", names.join(",")) };
        let places = places.join(", ");
        output::warn(&format!(
            "the project starts without the data in {places}: `warren compose up --import-volumes{replace}` brings it"
        ));
    }
}

/// Imports into the volumes that are empty, and into those to `replace`.
pub(super) async fn run(
    pipeline: &Pipeline<'_>,
    request: &ProjectRequest,
    replace: &[String],
    dry_run: bool,
) -> Result<(), Error> {
    let (engines, failures) = EngineData::of(&pipeline.project.name).await;
    let mut found = Vec::new();
    for target in targets(pipeline, request) {
        match local_data(pipeline, &engines, &target) {
            Some(data) => found.push((target, data)),
            None if !target.is_new || matches!(target.source, DataSource::Directory(_)) => {}
            None if failures.is_empty() || engines.iter().any(EngineData::has_project) => {
                output::warn(&format!("volume {} starts empty: neither Docker nor Podman has it", target.name));
            }
            None => {
                return Err(Error::Copy(format!("cannot look for volume {} in {}", target.name, failures.join("; "))));
            }
        }
    }
    if found.is_empty() && !(dry_run && pipeline.has_images()) {
        let project = &pipeline.project.name;
        let why =
            format!("this machine has no data of the project {project}: use -p if Docker has another name for it");
        return Err(Status::not_found(why).into());
    }
    if let Some(name) = replace.iter().find(|name| found.iter().all(|(target, _)| target.name != *name)) {
        let names = Vec::from_iter(found.iter().map(|(target, _)| target.name)).join(", ");
        return Err(Error::Usage(format!("--replace-volumes: there is no data for {name:?}, only for {names}")));
    }
    if dry_run {
        for (ImportTarget { name, is_new, .. }, data) in &found {
            let condition = if *is_new || replace.iter().any(|named| named == name) { "" } else { ", if it is empty" };
            eprintln!("{}", printable(&format!("volume {name} would be imported from {data}{condition}")));
        }
        if pipeline.has_images() {
            eprintln!("volumes for the VOLUMEs of images that are yet to be built would be imported too");
        }
        return Ok(());
    }
    for engine in &engines {
        engine.check_unused(found.iter().map(|(_, data)| data)).await?;
    }
    import(pipeline, request, &found, replace).await
}

fn targets<'a>(pipeline: &Pipeline<'_>, request: &'a ProjectRequest) -> Vec<ImportTarget<'a>> {
    let mounted: BTreeSet<_> = request.services().flat_map(placement::volumes_of).collect();
    let target = |name: &'a str| {
        let is_new = pipeline.deployed.get(&ObjectName::new(ObjectKind::Volume, name)).is_none();
        Some(ImportTarget { name, source: request.translation.data_sources.get(name)?, is_new })
    };
    mounted.into_iter().filter_map(target).collect()
}

fn local_data(pipeline: &Pipeline<'_>, engines: &[EngineData], target: &ImportTarget<'_>) -> Option<LocalData> {
    let DataSource::Directory(path) = target.source else {
        return engines.iter().find_map(|engine| engine.volume(target.source));
    };
    match ProjectPath::resolve(&pipeline.project.directory, path).and_then(|path| path.classify()) {
        Ok(SourceKind::Directory) => Some(LocalData::directory(path, engines, true)),
        Err(FilesError::Denied(_)) => Some(LocalData::directory(path, engines, false)),
        Ok(_) => None,
        Err(error) => {
            output::warn(&format!("volume {} is not imported: {error}", target.name));
            None
        }
    }
}

async fn import(
    pipeline: &Pipeline<'_>,
    request: &ProjectRequest,
    found: &[(ImportTarget<'_>, LocalData)],
    replace: &[String],
) -> Result<(), Error> {
    let Pipeline { client, deployed, .. } = pipeline;
    let names: Vec<_> = found.iter().map(|(target, _)| target.name).collect();
    let services: Vec<_> = request.services().collect();
    let nodes = placement::choose(&names, &services, &volume::list(client).await?, &node::list(client).await?)?;
    let is_replaced = |volume: &str| replace.iter().any(|named| named == volume);
    if !replace.is_empty() {
        // Only these are started again by the `Apply`. The manager refuses a volume that others have mounted.
        let known = services.iter().filter_map(|spec| deployed.workload(&spec.name));
        let users: Vec<_> = known.filter(|spec| placement::volumes_of(spec).any(is_replaced)).collect();
        lifecycle::halt(client, deployed, &users).await?;
    }

    let mut occupied = Vec::new();
    for ((ImportTarget { name, is_new, .. }, data), node) in found.iter().zip(nodes) {
        if *is_new {
            create(client, request, name).await?;
        }
        let start = v1::RestoreVolumeStart { volume: (*name).to_owned(), node, force: is_replaced(name) };
        let send = async |file, is_complete| {
            archive::restore(client, start, file, Path::new(&data.to_string()), is_complete).await
        };
        match data.read(send).await {
            Ok(summary) => {
                output::warn_all(&summary.warnings);
                eprintln!("{}", printable(&format!("volume {name} imported from {data} ({})", bytes(summary.bytes))));
            }
            Err(Error::Refused(status))
                if !is_replaced(name) && Details::of(&status).cause == v1::Cause::VolumeOccupied =>
            {
                occupied.push(*name)
            }
            Err(error) => {
                output::warn(&format!(
                    "volume {name} was not imported: run this command again, since a plain `up` starts without the data"
                ));
                return Err(error);
            }
        }
    }
    let names = occupied.join(",");
    let kept =
        format!("volumes that have data or are in use keep their content: `--replace-volumes {names}` overwrites it");
    if occupied.len() == found.len() {
        return Err(Status::already_exists(format!(
            "nothing was imported; if that is done already, run a plain `up`. Otherwise, {kept}"
        ))
        .into());
    } else if !occupied.is_empty() {
        output::warn(&kept);
    }
    Ok(())
}

/// Creates a volume of a request ahead of its `Apply`.
async fn create(client: &ClientArguments, request: &ProjectRequest, name: &str) -> Result<(), Error> {
    for spec in specs(&request.translation) {
        if let Spec::Volume(volume) = spec
            && volume.name == name
        {
            let request = v1::CreateVolumeRequest {
                stack: client.stack().to_proto(),
                request_id: request_id(),
                ..volume.clone()
            };
            client.volumes().await?.create_volume(request).await?;
        }
    }
    Ok(())
}
