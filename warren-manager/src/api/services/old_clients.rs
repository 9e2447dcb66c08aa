//! Updates by clients of earlier versions, which drop the fields that they do not know.

use warren_proto::{
    fields::{self, KeepLater as _},
    v1,
};

use crate::state::protocol_name;

/// The schema that every client counts as knowing: the last one whose clients do not state theirs.
const UNSTATED_SCHEMA: u32 = 16;

/// Restores the fields that a client of this schema cannot have meant to clear. Otherwise its `service scale` would undo
/// a rollback, promote a canary, or release a deployment that waits for a migration.
pub(super) fn keep_unknown_fields(spec: &mut v1::ServiceSpec, mut before: v1::ServiceSpec, schema: u32) {
    // A client knows the fields that it sets. It passes new values of old enums through, so these prove nothing.
    let known = schema.max(fields::newest_field(spec)).max(UNSTATED_SCHEMA);
    keep_host_ips(&mut spec.ports, &before.ports);
    // A client that takes a job for a service is refused.
    before.job = None;
    // A missing `update_config` stands for the defaults of the fields that the client knows, not for a removal.
    spec.update_config.get_or_insert_default();
    spec.keep_later(&before, known);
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
    use crate::state::SCHEMA_17;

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

    #[test]
    fn later_fields_follow_their_item_and_go_with_it() {
        let [stored, mut sent, expected]: [v1::ServiceSpec; 3] = [
            json!({
                "container": {
                    "secrets": [{"source": "a", "version": 1}, {"source": "b", "version": 2}],
                    "healthCheck": {"image": {}, "keepUnhealthy": true},
                },
                "updateConfig": {"promotion": "PROMOTION_MANUAL"},
            }),
            json!({"container": {"secrets": [{"source": "c"}, {"source": "a"}]}}),
            json!({
                "container": {"secrets": [{"source": "c"}, {"source": "a", "version": 1}]},
                "updateConfig": {"promotion": "PROMOTION_MANUAL"},
            }),
        ]
        .map(|spec| from_value(spec).expect("a spec"));
        keep_unknown_fields(&mut sent, stored, 0);
        assert_eq!(sent, expected);
    }
}
