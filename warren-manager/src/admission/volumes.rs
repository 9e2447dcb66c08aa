//! Checks new volumes.

use std::sync::Arc;

use warren_proto::v1;
use warren_spec::{LEASE, LEASES};

use crate::{
    clock::Environment,
    error::Error,
    ids::VolumeId,
    lookup,
    messages::validate::{Invalid, object_name},
    state::{State, TransferState, Volume},
};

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
            allowed.map_err(|not| Invalid::forbidden("driver_options.device", &not))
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

/// Validates a request and returns the new volume, which is not stored yet.
pub(crate) fn new_volume(
    policy: &warren_spec::Policy,
    environment: &dyn Environment,
    state: &State,
    request: v1::CreateVolumeRequest,
) -> Result<Volume, Error> {
    let stack = lookup::stack(&request.stack)?;
    let label = format!("volume {:?}", stack.qualify(&request.name));
    checked(&request, policy).map_err(|invalid| Error::invalid_or_denied(invalid, &label))?;
    let node = match request.node.as_str() {
        "" => None,
        name => Some(lookup::node(state, name)?.id.clone()),
    };
    let volume = Volume {
        id: VolumeId::generate(environment),
        stack,
        version: 0,
        name: request.name,
        options: request.driver_options,
        labels: request.labels,
        created_at: environment.now(),
        node,
        exclusive: request.exclusive,
        transfers: TransferState::default(),
        attached: None,
    };
    check_exclusive(state, &volume)?;
    Ok(volume)
}
