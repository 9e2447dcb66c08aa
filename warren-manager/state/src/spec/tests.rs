use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use warren_spec::Stack;

use super::*;
use crate::{
    Certification, Change, Expected, Ingress, SCHEMA, SCHEMA_20, Service,
    clock::Timestamp,
    fixtures::{apply, founded, full_spec, service},
    services::differences,
};

/// [`everything`], in the layout of schema 16.
const FROZEN: &str = concat!(
    r#"{"name":"web","labels":{"a":"b"},"mode":{"Replicated":3},"container":{"image":"nginx","env":{"KEY":"hidden"},"#,
    r#""network":"NETWORK_MODE_CLUSTER","pullPolicy":"PULL_POLICY_IF_NOT_PRESENT"},"#,
    r#""resources":{"reservations":{"cpu_millis":0,"memory_bytes":0},"#,
    r#""limits":{"cpu_millis":500,"memory_bytes":268435456}},"#,
    r#""restart":{"condition":"OnFailure","delay":{"secs":1,"nanos":0},"max_attempts":2},"#,
    r#""ports":[{"containerPort":80,"protocol":"PROTOCOL_TCP","publishMode":"PUBLISH_MODE_INGRESS"}],"#,
    r#""endpoint_mode":"ENDPOINT_MODE_DNSRR","constraints":[{"of":{"Label":"zone"},"is":true,"value":"eu"}],"#,
    r#""lost_after":{"secs":120,"nanos":0},"drain_delay":{"secs":0,"nanos":0},"update_order":"StopFirst","#,
    r#""update_monitor":{"secs":1,"nanos":500000000}}"#,
);

fn parsed<T: DeserializeOwned>(json: &Value) -> T {
    serde_json::from_str(&json.to_string()).expect("a message")
}

/// Returns the service `web`, with these further fields.
fn web(json: Value) -> ServiceSpec {
    let mut spec = v1::ServiceSpec { name: "web".to_owned(), ..parsed(&json) };
    spec.container.get_or_insert_default().image = "nginx".to_owned();
    with_defaults(spec).try_into().expect("valid")
}

fn everything() -> ServiceSpec {
    web(full_spec())
}

fn lines(changes: Vec<v1::FieldChange>) -> Vec<String> {
    changes.iter().map(|it| format!("{}: {}>{}", it.field, it.before(), it.after())).collect()
}

#[test]
fn the_frozen_layout_is_written_unless_a_field_needs_a_later_schema() {
    let mut spec = everything();
    assert_eq!(serde_json::to_string(&spec).expect("JSON"), FROZEN);
    assert_eq!(serde_json::from_str::<ServiceSpec>(FROZEN).expect("a spec"), spec);
    spec.allow_from.push("prod".to_owned());
    assert_eq!(json!(spec), json!(spec.to_proto()));
    assert_eq!(parsed::<ServiceSpec>(&json!(spec)), spec);
}

#[test]
fn no_field_is_added_to_a_released_schema() {
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto/warren/v1")).expect("a directory");
    let text: String = files.map(|file| std::fs::read_to_string(file.expect("a file").path()).expect("text")).collect();
    let schemas = text.split("since) = ").filter_map(|rest| rest.split([']', ',']).next()?.parse::<u32>().ok());
    assert_eq!(schemas.filter(|schema| *schema <= SCHEMA_20).count(), 330, "a new field needs an unreleased schema");
}

#[test]
fn defaults_are_no_change_whether_stated_or_not_stored() {
    let stated =
        json!({"replicated": {"replicas": 1}, "restart": {"delay": "1s"}, "lostAfter": "0s", "updateConfig": {}});
    assert_eq!(web(stated), web(json!({})));
    let stored =
        FROZEN.replace(r#""network":"NETWORK_MODE_CLUSTER","#, "").replace(r#""protocol":"PROTOCOL_TCP","#, "");
    let stored: ServiceSpec = serde_json::from_str(&stored).expect("a spec");
    assert_ne!(stored, everything(), "all managers must hold what the log has");
    assert!(stored.is_equivalent(&everything()) && !stored.must_replace_containers(&everything()));
}

#[test]
fn a_spec_is_equivalent_to_its_exported_form() {
    let tmpfs = json!({"type": "MOUNT_TYPE_TMPFS", "target": "/a"});
    let volume = json!({"type": "MOUNT_TYPE_VOLUME", "source": "db", "target": "/b"});
    let stored = web(json!({"container": {"mounts": [tmpfs, volume], "secrets": [{"source": "a", "uid": 33}]}}));
    for (user, is_same) in [("33", true), ("34", false)] {
        let new = web(json!({"container": {"mounts": [volume, tmpfs], "secrets": [{"source": "a", "user": user}]}}));
        assert_eq!(stored.is_equivalent(&new), is_same);
    }
}

#[test]
fn options_decide_the_schema_and_whether_containers_are_replaced() {
    let loopback = json!({"containerPort": 53, "hostPort": 53, "hostIp": "127.0.0.1", "protocol": "PROTOCOL_UDP"});
    for (fields, since, replaces) in [
        (json!({"global": {}, "labels": {"a": "b"}, "restart": {"maxAttempts": 1}}), None, false),
        (json!({"resources": {"limits": {"cpuMillis": 10}}}), None, true),
        (json!({"ports": [{"containerPort": 80}]}), None, true),
        (json!({"container": {"noNewPrivileges": false}}), Some((7, "container.no_new_privileges")), true),
        (json!({"container": {"configs": [{"source": "a", "env": "A"}]}}), Some((7, "container.configs")), true),
        (json!({"updateConfig": {"monitor": "0s"}}), Some((8, "update_config.monitor")), false),
        (json!({"drainDelay": "0s", "updateConfig": {"monitor": "1s"}}), Some((8, "drain_delay")), false),
        (json!({"drainDelay": "1s", "container": {"lease": "10s"}}), Some((12, "container.lease")), true),
        (json!({"ports": [loopback]}), Some((17, "ports")), false),
        (json!({"allowFrom": ["*"]}), Some((17, "allow_from")), false),
    ] {
        let spec = web(fields.clone());
        assert_eq!(spec.since(), since.map(|(schema, field)| (schema, format!("spec.{field}"))), "{fields}");
        assert_eq!(web(json!({})).must_replace_containers(&spec), replaces, "{fields}");
    }
}

#[test]
fn an_ingress_needs_the_schema_of_its_newest_field_or_value() {
    let path = |path: Value| json!({"rules": [{"paths": [{}, path]}]});
    for (fields, schema) in [
        (path(json!({"pathType": "PATH_TYPE_EXACT"})), 9),
        (json!({"requestHeaders": {}}), 10),
        (json!({"balancing": "BALANCING_COOKIE"}), 12),
        (path(json!({"pathType": "PATH_TYPE_REGULAR_EXPRESSION"})), 13),
        (json!({"balancing": "BALANCING_HASH"}), 14),
        (json!({"rateLimit": {"key": {"path": true}}}), 15),
        (json!({"tcp": {}}), 16),
        (path(json!({"rewriteLocation": true})), 17),
        (path(json!({"webUi": true})), 20),
    ] {
        assert_eq!(Ingress::since(&parsed(&fields)), schema, "{fields}");
    }
}

#[test]
fn plans_have_readable_values_and_events_only_names() {
    let old = web(json!({"global": {}}));
    let expected = [
        r#"spec.labels["a"]: >b"#,
        "spec.replicated.replicas: >3",
        "spec.global: {}>",
        r#"spec.container.env["KEY"]: >hidden"#,
        "spec.resources.limits.cpu_millis: 0>500m",
        "spec.resources.limits.memory_bytes: 0>256Mi",
        "spec.restart.condition: any>on-failure",
        "spec.restart.max_attempts: 0>2",
        "spec.ports[0].container_port: >80",
        "spec.ports[0].protocol: >tcp",
        "spec.ports[0].publish_mode: >ingress",
        "spec.endpoint_mode: vip>dnsrr",
        "spec.constraints[0]: >node.labels.zone==eu",
        "spec.lost_after: >2m",
        "spec.drain_delay: >0s",
        "spec.update_config.order: >stop-first",
        "spec.update_config.monitor: >1500ms",
    ];
    assert_eq!(lines(old.changes(&everything())), expected);
    assert_eq!(
        differences(&old, &everything()),
        "replicas global -> 3, container, resources, restart, ports, labels, endpoint mode, constraints, lost after, \
         drain delay, update order, update monitor"
    );
}

#[test]
fn an_item_that_leaves_a_list_is_the_only_change() {
    let with = |args: &[&str]| web(json!({"container": {"args": args}}));
    assert_eq!(lines(with(&["a", "b", "c", "d"]).changes(&with(&["a", "c", "d"]))), ["spec.container.args[1]: b>"]);
}

#[test]
fn confidential_values_are_withheld() {
    let with = |key: &str| v1::TlsCertificateSpec { private_key: key.into(), ..Default::default() };
    let withheld = v1::FieldChange { field: "spec.private_key".to_owned(), confidential: true, ..Default::default() };
    assert_eq!(fields::changes(&with("old"), &with("new")), [withheld]);
}

#[test]
fn nodes_get_all_names_of_an_ingress_qualified() {
    let naming = |name: &str| -> v1::IngressSpec {
        let to = json!({"serviceName": name});
        parsed(&json!({
            "name": name, "basicAuthSecret": name, "tls": {"secretName": name, "clientCaSecret": name},
            "rules": [{"host": "a", "paths": [{"backend": to, "backends": [to], "mirror": to}]}],
            "forwardAuth": to, "tcp": {"backends": [to]},
        }))
    };
    for (stack, name, qualified) in [("prod", "a", "prod/a"), ("prod", "", ""), ("default", "a", "a")] {
        let (stack, spec) = (stack.parse().expect("a stack"), naming(name));
        let (at, certification) = (Timestamp(1), Certification::default());
        let ingress = Ingress {
            id: "i".into(),
            stack,
            version: 0,
            created_at: at,
            updated_at: at,
            spec,
            is_paused_by_operator: false,
            certification,
        };
        assert_eq!(ingress.qualified_spec(), naming(qualified));
    }
}

#[test]
fn a_volume_is_named_when_it_is_missing_or_decides_the_order() {
    let volume = json!({"type": "MOUNT_TYPE_VOLUME", "source": "db", "target": "/b"});
    let spec = web(json!({"container": {"mounts": [{"type": "MOUNT_TYPE_TMPFS", "target": "/a"}, volume]}}));
    let reason = founded().stops_first(&Stack::DEFAULT, &spec).expect("a reason");
    assert_eq!(reason.to_string(), "it writes to volume db");
    let put =
        Change::PutService { service: Box::new(Service { spec, ..service("s", "web", 1) }), expected: Expected::Any };
    for (schema, field) in [(16, "mounts"), (SCHEMA, "mounts[1].source")] {
        let refused = apply(&mut founded(), [Change::RaiseSchema(schema), put.clone()]).remove(1).expect_err("missing");
        assert_eq!(refused.to_string(), format!("spec.container.{field}: there is no volume \"db\""));
    }
}
