//! The objects of one `compose run`.

use warren_compose::{DataSource, SERVICE_LABEL, Translation};
use warren_proto::v1::{self, ObjectKind, ObjectName, object::Spec};

use super::{super::deployed::RUN_LABEL, Arguments};
use crate::{
    client::ClientArguments,
    content::manifests::sources::refusal,
    error::Error,
    objects::{job, request_id},
};

/// Most characters of a service's name in that of its job, which must be a DNS label.
const MAX_STEM: usize = 40;

/// A job, and the anonymous volumes that are its alone.
pub(super) struct OneOff {
    pub(super) job: v1::ServiceSpec,
    volumes: Vec<v1::CreateVolumeRequest>,
}

impl OneOff {
    /// Puts the job and its volumes in the places of the service and its volumes, so that errors lead to their keys.
    /// `running` is the container that the service is deployed with.
    pub(super) fn replace_service(
        translation: &mut Translation,
        arguments: &Arguments,
        running: Option<&v1::ContainerSpec>,
    ) -> Result<Self, Error> {
        let Translation { objects, data_sources, resolve_images, refusals, .. } = translation;
        let found = objects.iter_mut().find_map(|object| match &mut object.spec {
            Some(Spec::Service(spec)) if spec.labels.get(SERVICE_LABEL) == Some(arguments.process.service()) => {
                Some(spec)
            }
            _ => None,
        });
        // A translation with refusals has no objects.
        let place = found.ok_or_else(|| refusal(refusals.iter().map(ToString::to_string).collect(), 0))?;
        let mut job = job_of(place.clone(), arguments)?;
        let container = job.container.get_or_insert_default();
        if let Some(running) = running.filter(|running| running.image == container.image)
            && !resolve_images.contains(&place.name)
            && !running.image_digest.is_empty()
            && !running.image.contains('@')
        {
            // The tag may have moved on to a version that does not fit the service's data.
            container.image = format!("{}@{}", running.image, running.image_digest);
        }

        let mut renamed = Vec::new();
        for mount in &mut container.mounts {
            if let Some(DataSource::Anonymous { .. }) = data_sources.get(&mount.source) {
                let name = job::random_name(&format!("{:.MAX_STEM$}-run", place.name));
                let volume =
                    v1::CreateVolumeRequest { name: name.clone(), labels: job.labels.clone(), ..Default::default() };
                renamed.push((std::mem::replace(&mut mount.source, name), volume));
            }
        }
        place.clone_from(&job);
        for object in objects {
            if let Some(Spec::Volume(volume)) = &mut object.spec
                && let Some((_, own)) = renamed.iter().find(|(name, _)| *name == volume.name)
            {
                volume.clone_from(own);
            }
        }
        Ok(Self { job, volumes: renamed.into_iter().map(|(_, volume)| volume).collect() })
    }

    pub(super) fn names(&self) -> Vec<ObjectName> {
        let volumes = self.volumes.iter().map(|volume| ObjectName::new(ObjectKind::Volume, &volume.name));
        volumes.chain([ObjectName::new(ObjectKind::Job, &self.job.name)]).collect()
    }

    pub(super) async fn create(&self, client: &ClientArguments) -> Result<(), Error> {
        let stack = client.stack().to_proto();
        for volume in &self.volumes {
            let request = v1::CreateVolumeRequest { stack: stack.clone(), request_id: request_id(), ..volume.clone() };
            client.volumes().await?.create_volume(request).await?;
        }
        let request = v1::CreateJobRequest { spec: Some(self.job.clone()), request_id: request_id(), stack };
        // It would warn that the job shares the service's volumes, which is what the user has asked for.
        client.jobs().await?.create_job(request).await?;
        Ok(())
    }

    /// Deletes the job and its volumes. What it wrote to project files stays until `down -v`.
    pub(super) async fn remove(&self, client: &ClientArguments) -> Result<(), Error> {
        job::delete(client, &self.job.name).await?;
        for volume in &self.volumes {
            let request = v1::DeleteVolumeRequest {
                volume: client.qualify(&volume.name),
                force: false,
                request_id: request_id(),
            };
            client.volumes().await?.delete_volume(request).await?;
        }
        Ok(())
    }
}

/// Returns a job with a service's container, dependencies and placement, but without its ports and names.
fn job_of(service: v1::ServiceSpec, arguments: &Arguments) -> Result<v1::ServiceSpec, Error> {
    let v1::ServiceSpec { name, mut labels, container, resources, constraints, depends_on, networks, internal, .. } =
        service;
    labels.remove(SERVICE_LABEL);
    labels.insert(RUN_LABEL.to_owned(), arguments.process.service().clone());
    let mut container = container.unwrap_or_default();
    if container.hostname == name {
        // That name leads to the service.
        container.hostname.clear();
    }
    customize(&mut container, arguments)?;
    if arguments.rm && arguments.name.is_none() {
        job::mark_one_off(&mut container);
    }
    Ok(v1::ServiceSpec {
        name: arguments.name.clone().unwrap_or_else(|| job::random_name(&format!("{name:.MAX_STEM$}-run"))),
        job: Some(v1::JobConfig::default()),
        container: Some(container),
        labels,
        resources,
        constraints,
        depends_on,
        networks,
        internal,
        ..Default::default()
    })
}

fn customize(container: &mut v1::ContainerSpec, arguments: &Arguments) -> Result<(), Error> {
    let process = &arguments.process;
    if let Some(entrypoint) = &arguments.entrypoint {
        let words = warren_compose_file::split_command(entrypoint);
        container.command = words.map_err(|why| Error::Usage(format!("--entrypoint: {why}")))?;
        container.no_entrypoint = container.command.is_empty();
    }
    if arguments.entrypoint.is_some() || !process.command().is_empty() {
        container.args = process.command().to_vec();
    }
    container.env.extend(process.env());
    container.labels.extend(arguments.label.clone());
    container.user = process.user.as_ref().unwrap_or(&container.user).clone();
    container.working_dir = process.workdir.as_ref().unwrap_or(&container.working_dir).clone();
    container.capabilities_add.retain(|name| !arguments.cap_drop.contains(name));
    container.capabilities_add.extend_from_slice(&arguments.cap_add);
    container.capabilities_drop.extend_from_slice(&arguments.cap_drop);

    container.health_check = None;
    container.set_readiness(v1::ReadinessCondition::Unspecified);
    if !process.detach {
        container.stdin_open = false;
        container.set_console(if process.has_terminal() { v1::Console::Terminal } else { v1::Console::Pipes });
    }
    Ok(())
}
