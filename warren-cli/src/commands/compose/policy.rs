//! What a project needs of its nodes, as the settings that allow it.

use std::collections::BTreeSet;

use warren_proto::v1::{self, object::Spec};
use warren_spec::DEFAULT_CAPABILITIES;

/// What objects use beyond the default policy.
#[derive(Default)]
struct NodeAccess<'a> {
    privileged: bool,
    host_network: bool,
    paths: BTreeSet<&'a str>,
    capabilities: BTreeSet<&'a str>,
    devices: BTreeSet<&'a str>,
}

/// Says how to allow all that these objects need, of which a manager's refusal names only some.
pub(super) fn advice<'a>(specs: impl Iterator<Item = &'a Spec>) -> String {
    let mut access = NodeAccess::default();
    for spec in specs {
        match spec {
            Spec::Service(v1::ServiceSpec { container: Some(container), .. }) => access.add(container),
            Spec::Volume(volume) if volume.driver_options.get("type").is_some_and(|kind| kind == "bind") => {
                access.paths.extend(volume.driver_options.get("device").map(String::as_str));
            }
            _ => {}
        }
    }
    format!(
        "To allow all that the project needs, add this to manager.toml and agent.toml in /etc/warren on every machine \
         (for `warren up`, to warren.toml), and restart Warren there:\n  {}",
        access.settings().join("\n  ")
    )
}

impl<'a> NodeAccess<'a> {
    fn add(&mut self, container: &'a v1::ContainerSpec) {
        self.privileged |= container.privileged;
        self.host_network |= container.network() == v1::NetworkMode::Host;
        let binds = container.mounts.iter().filter(|mount| mount.r#type() == v1::MountType::Bind);
        self.paths.extend(binds.map(|mount| mount.source.as_str()));
        let added = container.capabilities_add.iter().filter_map(|name| warren_spec::capability(name));
        for name in added.filter(|name| !DEFAULT_CAPABILITIES.contains(name)) {
            self.capabilities.insert(name);
        }
        self.devices.extend(container.devices.iter().map(|device| device.source.as_str()));
    }

    /// Returns lines of TOML.
    fn settings(&self) -> Vec<String> {
        let switches = [("allow_privileged", self.privileged), ("allow_host_network", self.host_network)];
        let switches = switches.into_iter().filter(|(_, is_needed)| *is_needed).map(|(key, _)| format!("{key} = true"));
        let lists = [
            ("allow_host_path", &self.paths),
            ("allow_capability", &self.capabilities),
            ("allow_device", &self.devices),
        ];
        let lists = lists.into_iter().filter(|(_, values)| !values.is_empty());
        switches.chain(lists.map(|(key, values)| format!("{key} = {}", serde_json::json!(values)))).collect()
    }
}
