//! Confines containers with AppArmor, on hosts that have it.

use std::{fs, io, path::Path, process::Stdio, sync::Arc};

use tokio::{io::AsyncWriteExt as _, process::Command, sync::Mutex};
use warren_proto::v1;

use super::spec::capabilities;

const PROFILE: &str = include_str!("apparmor.profile");
/// The kernel's list of loaded profiles; absent without AppArmor.
const LOADED: &str = "/sys/kernel/security/apparmor/profiles";
const PARSER: &str = "/sbin/apparmor_parser";

/// The AppArmor profile of the node's containers. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct AppArmor {
    /// `None` is unconfined.
    name: Option<String>,
    /// Whether the latest attempt to load the built-in profile succeeded.
    last_load: Arc<Mutex<Option<bool>>>,
}

impl AppArmor {
    /// Name of the built-in profile.
    pub const DEFAULT: &str = "warren-default";

    /// Selects the built-in profile, one that the operator has loaded, or `unconfined`.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self { name: (name != "unconfined").then(|| name.to_owned()), last_load: Arc::default() }
    }

    /// Returns a container's profile. The built-in one is left out where it cannot be loaded, and for a container that
    /// has been given the capability to mount.
    pub async fn profile(&self, spec: &v1::ContainerSpec) -> Option<String> {
        let name = self.name.clone().filter(|_| !spec.privileged)?;
        let applies = name != Self::DEFAULT || (!capabilities(spec).contains("SYS_ADMIN") && self.load().await);
        applies.then_some(name)
    }

    /// Loads the built-in profile: once to replace that of another version, and again if it has been unloaded, as by
    /// `aa-remove-unknown`. Returns whether the kernel has it.
    async fn load(&self) -> bool {
        let mut last_load = self.last_load.lock().await;
        let Ok(loaded) = fs::read_to_string(LOADED) else { return false };
        let is_listed = loaded.lines().any(|line| line.split(' ').next() == Some(Self::DEFAULT));
        if is_listed && last_load.is_some() {
            return true;
        }
        let replaced = replace_profile().await;
        if last_load.replace(replaced.is_ok()) != Some(false)
            && let Err(error) = &replaced
        {
            tracing::warn!(%error, confined = is_listed, "apparmor_parser cannot load the profile for containers");
        }
        is_listed || replaced.is_ok()
    }
}

async fn replace_profile() -> io::Result<()> {
    let mut command = Command::new(if Path::new(PARSER).exists() { PARSER } else { "apparmor_parser" });
    command.args(["--replace", "--skip-cache"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut parser = command.spawn()?;
    if let Some(mut input) = parser.stdin.take() {
        input.write_all(PROFILE.as_bytes()).await?;
    }
    let output = parser.wait_with_output().await?;
    if output.status.success() { Ok(()) } else { Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_operators_profile_applies_to_all_but_privileged_containers() {
        let plain = v1::ContainerSpec::default();
        let privileged = v1::ContainerSpec { privileged: true, ..Default::default() };
        assert_eq!(AppArmor::new("own").profile(&plain).await.as_deref(), Some("own"));
        assert_eq!(AppArmor::new("own").profile(&privileged).await, None);
        assert_eq!(AppArmor::new("unconfined").profile(&plain).await, None);
    }
}
