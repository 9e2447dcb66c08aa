//! Updates by clients of earlier versions, which drop the fields that they do not know.

use warren_proto::{fields, v1};

use crate::state::{SCHEMA_17, protocol_name, secret_mounts, secret_mounts_mut};

/// Restores the fields that a client of this schema cannot have meant to clear. Otherwise its `service scale` would undo
/// a rollback, promote a canary, or release a deployment that waits for a migration.
pub(super) fn keep_unknown_fields(spec: &mut v1::ServiceSpec, before: v1::ServiceSpec, schema: u32) {
    let knows_all = schema.max(newest_field(spec)) >= SCHEMA_17;
    keep_host_ips(&mut spec.ports, &before.ports);
    if knows_all {
        return;
    }
    let v1::UpdateConfig { order, monitor, .. } = spec.update_config.take().unwrap_or_default();
    spec.update_config = Some(v1::UpdateConfig { order, monitor, ..before.update_config.unwrap_or_default() });
    (spec.allow_from, spec.depends_on, spec.placement) = (before.allow_from, before.depends_on, before.placement);
    (spec.aliases, spec.networks) = (before.aliases, before.networks);
    (spec.internal, spec.serve_unready) = (before.internal, before.serve_unready);
    if let Some(container) = &mut spec.container {
        keep_in_container(container, before.container.unwrap_or_default());
    }
}

/// Returns the schema of the newest field that is set. New values of old enums do not count: clients pass them through.
fn newest_field(spec: &v1::ServiceSpec) -> u32 {
    let mut spec = spec.clone();
    let container = spec.container.get_or_insert_default();
    container.readiness = 0;
    container.mounts.iter_mut().for_each(|mount| mount.r#type = 0);
    fields::since(&spec).0
}

fn keep_in_container(spec: &mut v1::ContainerSpec, before: v1::ContainerSpec) {
    for (kind, mount) in secret_mounts_mut(spec) {
        let known = secret_mounts(&before).find(|it| it.0 == kind && it.1.source == mount.source);
        mount.version = known.map_or(0, |it| it.1.version);
    }
    for mount in &mut spec.mounts {
        if let Some(known) = before.mounts.iter().find(|it| (it.r#type, &it.target) == (mount.r#type, &mount.target)) {
            (mount.digest, mount.create_source) = (known.digest.clone(), known.create_source);
            mount.executable = known.executable;
        }
    }
    if let Some((check, known)) = spec.health_check.as_mut().zip(before.health_check) {
        check.check = check.check.take().or(known.check.filter(|it| matches!(it, v1::health_check::Check::Image(_))));
        check.keep_unhealthy = known.keep_unhealthy;
    }
    (spec.extra_hosts, spec.dns_search, spec.network_of) = (before.extra_hosts, before.dns_search, before.network_of);
    (spec.no_entrypoint, spec.stdin_open) = (before.no_entrypoint, before.stdin_open);
    (spec.shm_size_bytes, spec.groups, spec.docker_dns) = (before.shm_size_bytes, before.groups, before.docker_dns);
}

/// Gives ports without a `host_ip` the one on which they are published. Clients that do not know the field drop it when
/// they read a spec and write it back, which must not open a loopback port to the network. `0.0.0.0` opens it.
fn keep_host_ips(ports: &mut [v1::Port], before: &[v1::Port]) {
    let published = |port: &v1::Port| (port.host_port, protocol_name(port));
    for port in ports {
        if port.host_ip == "0.0.0.0" {
            port.host_ip.clear();
        } else if port.host_ip.is_empty()
            && let Some(known) = before.iter().find(|known| published(known) == published(port))
        {
            port.host_ip.clone_from(&known.host_ip);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_client_that_knows_a_field_can_clear_it() {
        let [stored, dropped]: [v1::ServiceSpec; 2] = [
            json!({
                "container": {
                    "configs": [{"source": "a", "version": 1}],
                    "mounts": [{"type": "MOUNT_TYPE_FILES", "digest": "sha256:0"}],
                    "healthCheck": {"image": {}, "keepUnhealthy": true},
                },
                "networks": ["back"],
                "updateConfig": {"monitor": "1s", "promotion": "PROMOTION_MANUAL"},
                "dependsOn": [{"name": "migrate"}],
            }),
            json!({
                "container": {"configs": [{"source": "a"}], "mounts": [{"type": "MOUNT_TYPE_FILES"}], "healthCheck": {}},
                "updateConfig": {"monitor": "1s"},
            }),
        ]
        .map(|spec| from_value(spec).expect("a spec"));
        for (schema, expected) in [(0, &stored), (SCHEMA_17, &dropped)] {
            let mut sent = dropped.clone();
            keep_unknown_fields(&mut sent, stored.clone(), schema);
            assert_eq!(sent, *expected);
        }
    }
}
