//! Deploys Compose projects to a cluster that does not yet have the fields for Docker's behaviour.

use warren_proto::v1::{self, object::Spec};

use crate::error::Error;

/// The first schema that has these fields, and the calls behind `compose run`, `stop`, `start` and `restart`.
pub(crate) const SCHEMA: u32 = 18;

/// Fails if a cluster of this schema would refuse or ignore a command or option.
pub(crate) fn require(schema: u32, what: &str) -> Result<(), Error> {
    if schema < SCHEMA {
        return Err(Error::Usage(format!("cannot use {what} until all managers run this version")));
    }
    Ok(())
}

/// Clears the fields, so that containers run as under the release before.
pub(crate) fn remove(objects: &mut [v1::Object]) {
    for object in objects {
        let Some(Spec::Service(service)) = &mut object.spec else { continue };
        service.depends_on.iter_mut().for_each(|dependency| dependency.optional = false);
        let container = service.container.get_or_insert_default();
        container.docker_defaults = false;
        container.ipv4_only = false;
        container.configs.iter_mut().for_each(|config| config.copy = false);
        for mount in &mut container.mounts {
            // The default mode lets the intended owner write.
            let mode = if mount.uid == 0 && mount.gid == 0 { mount.mode } else { 0 };
            *mount = v1::Mount { mode, no_copy: false, uid: 0, gid: 0, size_percent: 0, ..mount.clone() };
        }
    }
}
