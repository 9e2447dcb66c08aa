//! gRPC service `Volumes`: creates, lists and deletes volumes.

mod adoption;
pub(super) mod transfers;
pub(super) mod turns;

use std::sync::Arc;

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, volumes_server};
use warren_spec::{LEASE, LEASES};

use super::{
    Context, Error, lookup,
    pages::{self, page},
    stacks::support,
};
use crate::{
    ids::VolumeId,
    messages::{
        convert,
        validate::{self, Invalid, object_name},
    },
    state::{Change, DRAINING, State, Transaction, TransferState, Volume, needed_volumes},
};

#[derive(Clone, Debug)]
pub(super) struct Volumes(pub(super) Context, pub(super) transfers::Transfers);

/// Maximum size of labels and options together, in bytes.
const MAX_TEXT: usize = 64 << 10;
const OPTIONS: [&str; 4] = ["device", LEASE, "o", "type"];

fn checked(request: &v1::CreateVolumeRequest, policy: &warren_spec::Policy) -> Result<(), Invalid> {
    object_name(&request.name)?;
    if !matches!(request.driver.as_str(), "" | "local") {
        return Err(Invalid::new(
            "driver",
            format!("unknown volume driver {:?}: use local; for NFS, add `--opt type=nfs`", request.driver),
        ));
    }
    let options = &request.driver_options;
    if let Some(unknown) = options.keys().find(|name| !OPTIONS.contains(&name.as_str())) {
        return Err(Invalid::new(
            "driver_options",
            format!("{unknown:?} is not an option: use type, device, o or lease"),
        ));
    }
    let text = options.iter().chain(&request.labels);
    if text.map(|(name, value)| name.len() + value.len()).sum::<usize>() > MAX_TEXT {
        return Err(Invalid::new(
            "labels",
            format!("must not be longer than {MAX_TEXT} bytes, driver options included"),
        ));
    }
    if options.values().any(|value| value.contains(|c: char| c.is_control())) {
        return Err(Invalid::new("driver_options", "have control characters in them"));
    }
    let option = |name: &str| options.get(name).map(String::as_str).unwrap_or_default();
    if options.contains_key(LEASE) {
        const FIELD: &str = "driver_options.lease";
        if !request.exclusive || !matches!(option("type"), "nfs" | "nfs4" | "bind") {
            let why = "is for exclusive volumes of type nfs, or of type bind on a file system that all nodes share";
            return Err(Invalid::new(FIELD, why));
        }
        if warren_spec::lease(&request.driver_options).is_none() {
            let why = format!("{:?} is not between {} and {} seconds", option(LEASE), LEASES.start(), LEASES.end());
            return Err(Invalid::new(FIELD, why));
        }
    }
    let (kind, device) = (option("type"), option("device"));
    match kind {
        "" if !device.is_empty() || !option("o").is_empty() => {
            Err(Invalid::new("driver_options.type", "is missing: bind, tmpfs or nfs"))
        }
        "" | "tmpfs" => Ok(()),
        "bind" if !warren_spec::absolute(device) => {
            Err(Invalid::new("driver_options.device", format!("{device:?} is not an absolute path")))
        }
        "nfs" | "nfs4" if !device.contains(":/") => {
            Err(Invalid::new("driver_options.device", format!("{device:?} is not :/path or host:/path")))
        }
        "nfs" | "nfs4" if !option("o").split(',').any(|option| option.starts_with("addr=")) => {
            Err(Invalid::new("driver_options.o", "has no addr= with the server's address"))
        }
        "bind" => {
            let allowed = policy.host_path(device);
            allowed.map_err(|not| Invalid::new("driver_options.device", not.to_string()))
        }
        "nfs" | "nfs4" => Ok(()),
        other => Err(Invalid::new("driver_options.type", format!("{other:?} is not bind, tmpfs or nfs"))),
    }
}

/// Checks that the same manifest in two stacks does not give an exclusive directory two users.
fn check_exclusive(state: &State, volume: &Volume) -> Result<(), Invalid> {
    let Some(own) = volume.location() else { return Ok(()) };
    let clashes = |other: &&Arc<Volume>| {
        let is_apart = volume.is_local() && volume.node.as_ref().zip(other.node.as_ref()).is_some_and(|(a, b)| a != b);
        other.stack != volume.stack
            && (volume.exclusive || other.exclusive)
            && other.location() == Some(own)
            && !is_apart
    };
    let Some(other) = state.volumes().find(clashes) else { return Ok(()) };
    let why = format!(
        "stack {} cannot share it with volume {:?} of stack {}, because one of them is exclusive: choose another directory",
        volume.stack, other.name, other.stack
    );
    Err(Invalid::new("driver_options.device", why))
}

fn shown(volume: &Volume, state: &State) -> v1::Volume {
    let uses = |service: &&Arc<crate::state::Service>| {
        service.stack == volume.stack && needed_volumes(&service.spec.container).any(|name| name == volume.name)
    };
    let mut users: Vec<_> = state.services().filter(uses).map(|service| service.spec.name.clone()).collect();
    users.sort();
    convert::volume(volume, &users)
}

/// Validates a request and returns the new volume, which is not stored yet.
pub(super) fn new_volume(context: &Context, state: &State, request: v1::CreateVolumeRequest) -> Result<Volume, Error> {
    let stack = support::writable_stack(state, &request.stack)?;
    let label = format!("volume {:?}", stack.qualify(&request.name));
    checked(&request, &context.policy.containers).map_err(|invalid| Error::invalid_or_denied(invalid, &label))?;
    if state.schema() < DRAINING && request.driver_options.contains_key(LEASE) {
        return Err(Invalid::unsupported("driver_options.lease").into());
    }
    let node = match request.node.as_str() {
        "" => None,
        name => Some(lookup::node(state, name)?.id.clone()),
    };
    let volume = Volume {
        id: VolumeId::generate(&*context.environment),
        stack,
        version: 0,
        name: request.name,
        options: request.driver_options,
        labels: request.labels,
        created_at: context.environment.now(),
        node,
        exclusive: request.exclusive,
        transfers: TransferState::default(),
        attached: None,
    };
    check_exclusive(state, &volume)?;
    Ok(volume)
}

impl Volumes {
    async fn create(&self, mut request: v1::CreateVolumeRequest) -> Result<v1::Volume, Error> {
        validate::request_id(&request.request_id)?;
        let state = self.0.store.read().await?;
        let request_id = std::mem::take(&mut request.request_id);
        let volume = new_volume(&self.0, &state, request)?;
        let name = volume.qualified_name();
        let changes = vec![Change::CreateVolume(Box::new(volume))];
        self.0.store.transact(&Transaction { request_id, changes, ..Transaction::default() }).await?;
        let state = self.0.store.view();
        Ok(shown(&*lookup::find::<Volume>(&state, &name)?, &state))
    }

    async fn delete(&self, request: v1::DeleteVolumeRequest) -> Result<(), Error> {
        validate::request_id(&request.request_id)?;
        let state = self.0.store.read().await?;
        if state.is_applied(&request.request_id) {
            return Ok(());
        }
        let known = lookup::find::<Volume>(&state, &request.volume)?;
        let changes = vec![Change::DeleteVolume { id: known.id.clone(), force: request.force }];
        self.0
            .store
            .transact(&Transaction { request_id: request.request_id, changes, ..Transaction::default() })
            .await?;
        Ok(())
    }
}

#[warren_handlers::handlers]
impl volumes_server::Volumes for Volumes {
    async fn create_volume(
        &self,
        request: Request<v1::CreateVolumeRequest>,
    ) -> Result<Response<v1::CreateVolumeResponse>, Status> {
        let volume = self.create(request.into_inner()).await?;
        Ok(Response::new(v1::CreateVolumeResponse { volume: Some(volume) }))
    }

    async fn get_volume_by_name(
        &self,
        request: Request<v1::GetVolumeByNameRequest>,
    ) -> Result<Response<v1::GetVolumeByNameResponse>, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        let volume = lookup::find::<Volume>(&state, &request.into_inner().volume)?;
        Ok(Response::new(v1::GetVolumeByNameResponse { volume: Some(shown(&volume, &state)) }))
    }

    async fn list_volumes(
        &self,
        request: Request<v1::ListVolumesRequest>,
    ) -> Result<Response<v1::ListVolumesResponse>, Status> {
        let request = request.into_inner();
        let state = self.0.store.read().await.map_err(super::status)?;
        let scope = lookup::Scope::new(&request.stack, request.all_stacks)?;
        let mut volumes: Vec<_> = state.volumes().filter(|it| scope.includes(&it.stack)).cloned().collect();
        let key = |it: &Arc<Volume>| pages::key(&it.stack, &it.name);
        volumes.sort_by_cached_key(key);
        let shown = |volume: Arc<Volume>| Ok(shown(&volume, &state));
        let (volumes, next_page_token) = page(volumes, key, (request.page_size, &request.page_token), shown)?;
        let unclaimed = if request.page_token.is_empty() { adoption::list(&state) } else { Vec::new() };
        Ok(Response::new(v1::ListVolumesResponse { volumes, next_page_token, unclaimed }))
    }

    async fn adopt_volume(
        &self,
        request: Request<v1::AdoptVolumeRequest>,
    ) -> Result<Response<v1::AdoptVolumeResponse>, Status> {
        let mut request = request.into_inner();
        self.detach_copy(&mut request).await?;
        Ok(Response::new(self.adopt(request).await?))
    }

    async fn delete_volume(
        &self,
        request: Request<v1::DeleteVolumeRequest>,
    ) -> Result<Response<v1::DeleteVolumeResponse>, Status> {
        self.delete(request.into_inner()).await?;
        Ok(Response::new(v1::DeleteVolumeResponse {}))
    }
}
