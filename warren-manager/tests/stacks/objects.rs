//! Objects to apply. Services have no replicas by default, so that only the tests write to the state.

use serde_json::{Value, json};
use warren_proto::v1::{self, object::Spec};

/// Returns a service's spec with these fields, given in the API's JSON.
pub(super) fn spec(name: &str, fields: Value) -> v1::ServiceSpec {
    let mut spec: v1::ServiceSpec = serde_json::from_value(fields).expect("a spec");
    spec.name = name.to_owned();
    spec.mode.get_or_insert(v1::service_spec::Mode::Replicated(v1::Replicated { replicas: 0 }));
    spec.container.get_or_insert_default().image = "registry.test/demo".to_owned();
    spec
}

pub(super) fn service_with(name: &str, fields: Value) -> Spec {
    Spec::Service(spec(name, fields))
}

pub(super) fn service(name: &str) -> Spec {
    service_with(name, json!({}))
}

pub(super) fn job(name: &str, image: &str) -> Spec {
    object(json!({"service": {"name": name, "container": {"image": image}, "job": {}}}))
}

pub(super) fn port(number: u16) -> Value {
    json!({"ports": [{"containerPort": 80, "hostPort": number}]})
}

pub(super) fn secret(name: &str, value: &str) -> Spec {
    Spec::Secret(v1::CreateSecretRequest { name: name.to_owned(), data: value.into(), ..Default::default() })
}

pub(super) fn volume(name: &str) -> Spec {
    Spec::Volume(v1::CreateVolumeRequest { name: name.to_owned(), ..Default::default() })
}

pub(super) fn ingress(name: &str, host: &str, service: &str) -> Spec {
    let paths = json!([{"path": "/", "backend": {"serviceName": service, "port": 80}}]);
    object(json!({"ingress": {"name": name, "rules": [{"host": host, "paths": paths}]}}))
}

pub(super) fn object(json: Value) -> Spec {
    serde_json::from_value::<v1::Object>(json).expect("an object").spec.expect("it has a kind")
}

/// Returns a certificate with a new key.
pub(super) fn uploaded(name: &str) -> Spec {
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut params = rcgen::CertificateParams::new(["a.example".to_owned()]).expect("a host");
    // The manager's clock begins in 1970.
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    let certificate = params.self_signed(&key).expect("signed").pem().into();
    let private_key = key.serialize_pem().into();
    Spec::Certificate(v1::TlsCertificateSpec { name: name.to_owned(), certificate, private_key, ..Default::default() })
}

/// Returns the service `db`, which writes to the volume `data` and restarts with the secret `key`.
pub(super) fn database(replicas: u32, mode: &str) -> Spec {
    let container = json!({
        "env": {"MODE": mode},
        "secrets": [{"source": "key", "onUpdate": "ON_UPDATE_RESTART"}],
        "mounts": [{"type": "MOUNT_TYPE_VOLUME", "source": "data", "target": "/data"}],
    });
    service_with("db", json!({"replicated": {"replicas": replicas}, "container": container}))
}

/// Returns an object of each kind, users first.
pub(super) fn application(host: &str) -> Vec<Spec> {
    let config = object(json!({"secret": {"kind": "SECRET_KIND_CONFIG", "name": "settings", "data": "YQ=="}}));
    vec![ingress("site", host, "db"), database(0, "a"), uploaded("tls"), volume("data"), config, secret("key", "one")]
}
