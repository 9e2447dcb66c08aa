//! The settings that give a container access to its node.

use warren_proto::v1::{self, MountType, NetworkMode};
use warren_spec::{DEFAULT_CAPABILITIES, Stack};

use crate::state::{State, Volume};

/// Returns the path of the first field that gives access to the node, whatever the managers' policy allows.
pub(super) fn find(state: &State, stack: &Stack, spec: &v1::ContainerSpec) -> Option<String> {
    // Without `..`, so that a new field does not compile until it has been judged.
    let v1::ContainerSpec {
        privileged,
        network,
        capabilities_add,
        devices,
        mounts,
        // References, which are resolved within the stack, or checked with the service.
        secrets: _,
        configs: _,
        registry_secret: _,
        network_of: _,
        image: _,
        image_digest: _,
        image_pushed: _,
        pull_policy: _,
        // Validation admits only namespaced sysctls, and no labels that the agent or containerd reads.
        sysctls: _,
        labels: _,
        // A setuid program gains no more than the container's capabilities.
        no_new_privileges: _,
        // Resources, for which there are no quotas.
        ulimits: _,
        pids_limit: _,
        shm_size_bytes: _,
        // These take effect within the container's namespaces, or on its lifecycle.
        command: _,
        args: _,
        env: _,
        no_entrypoint: _,
        working_dir: _,
        user: _,
        groups: _,
        hostname: _,
        read_only: _,
        init: _,
        stdin_open: _,
        capabilities_drop: _,
        extra_hosts: _,
        dns_search: _,
        docker_dns: _,
        docker_defaults: _,
        ipv4_only: _,
        console: _,
        health_check: _,
        readiness: _,
        ready_timeout: _,
        stop_signal: _,
        stop_timeout: _,
        lease: _,
    } = spec;
    let has_host_network = match NetworkMode::try_from(*network) {
        Ok(NetworkMode::Unspecified | NetworkMode::Cluster | NetworkMode::None) => false,
        Ok(NetworkMode::Host) | Err(_) => true,
    };
    let is_default = |name: &String| warren_spec::capability(name).is_some_and(|it| DEFAULT_CAPABILITIES.contains(&it));
    let settings = [
        ("privileged", *privileged),
        ("network", has_host_network),
        ("capabilities_add", !capabilities_add.iter().all(is_default)),
        ("devices", !devices.is_empty()),
    ];
    let setting = settings.into_iter().find_map(|(field, is_set)| is_set.then(|| format!("spec.container.{field}")));
    setting.or_else(|| {
        let position = mounts.iter().position(|mount| is_node_path(state, stack, mount))?;
        Some(format!("spec.container.mounts[{position}]"))
    })
}

fn is_node_path(state: &State, stack: &Stack, mount: &v1::Mount) -> bool {
    let v1::Mount {
        source,
        r#type: _,
        target: _,
        read_only: _,
        size_bytes: _,
        mode: _,
        digest: _,
        create_source: _,
        executable: _,
        no_copy: _,
        uid: _,
        gid: _,
        size_percent: _,
    } = mount;
    match mount.r#type() {
        MountType::Bind | MountType::Unspecified => true,
        MountType::Volume => state.volume_named(stack, source).is_some_and(|volume| is_bound(volume)),
        MountType::Tmpfs | MountType::Files => false,
    }
}

/// Whether a volume is a path of the node. Types that are not known to be harmless count as such.
fn is_bound(volume: &Volume) -> bool {
    !matches!(volume.options.get("type").map(String::as_str), None | Some("" | "tmpfs" | "nfs" | "nfs4"))
}
