//! The application that operators apply as stacks. Its version decides which objects it has and is written into them,
//! so that a mix of two applies can be recognized.

use std::collections::{BTreeMap, BTreeSet};

use warren_manager::state::{Object, State};
use warren_proto::v1::{self, object::Spec, service_spec::Mode};
use warren_spec::Stack;

/// The stacks. Their objects have the same names.
pub(crate) const NAMES: [&str; 2] = ["prod", "staging"];
/// Label of services and ingresses with the version. That of a secret or config is the size of its value.
const VERSION: &str = "version";

/// Whether a version must be refused: its last object refers to a secret that does not exist.
pub(crate) fn is_invalid(version: u32) -> bool {
    version.is_multiple_of(7)
}

/// Returns the request that applies a version, and prunes what only other versions have.
pub(crate) fn request(stack: &str, version: u32, request_id: String) -> v1::ApplyRequest {
    let objects = objects(stack, version).into_iter().map(|spec| v1::Object { spec: Some(spec) }).collect();
    v1::ApplyRequest {
        stack: stack.to_owned(),
        objects,
        prune: true,
        prune_volumes: true,
        request_id,
        ..Default::default()
    }
}

/// Returns the objects of a version. The worker and its config have one of three names each, and two of the
/// workers have the same volume. None changes its volume, since a prune would keep the old one during the rollout.
fn objects(stack: &str, version: u32) -> Vec<Spec> {
    let [worker, config] = ["worker", "settings"].map(|name| format!("{name}-{}", version % 3));
    let volume = if version.is_multiple_of(3) { "spare" } else { "data" }.to_owned();
    let labels = || BTreeMap::from([(VERSION.to_owned(), version.to_string())]);
    let secret = |kind: v1::SecretKind, name: &str| {
        let (kind, name, data) = (kind.into(), name.to_owned(), vec![b'x'; version as usize]);
        Spec::Secret(v1::CreateSecretRequest { kind, name, data, ..Default::default() })
    };
    let mounted = |name: &str| {
        vec![v1::SecretMount { source: name.to_owned(), on_update: v1::OnUpdate::Restart.into(), ..Default::default() }]
    };
    let service = |name: &str, container| {
        Spec::Service(v1::ServiceSpec {
            name: name.to_owned(),
            labels: labels(),
            mode: Some(Mode::Replicated(v1::Replicated { replicas: 1 })),
            container: Some(v1::ContainerSpec { image: format!("{stack}:{}", version % 2), ..container }),
            ..Default::default()
        })
    };
    let r#type = v1::MountType::Volume.into();
    let mounts = vec![v1::Mount { r#type, source: volume.clone(), target: "/data".to_owned(), ..Default::default() }];
    let backend = Some(v1::IngressBackend { service_name: "web".to_owned(), port: 80, ..Default::default() });
    let paths = vec![v1::IngressPath { path: "/".to_owned(), backend, ..Default::default() }];
    vec![
        secret(v1::SecretKind::Secret, "key"),
        secret(v1::SecretKind::Config, &config),
        Spec::Volume(v1::CreateVolumeRequest { name: volume, ..Default::default() }),
        service("web", v1::ContainerSpec { secrets: mounted("key"), ..Default::default() }),
        service(&worker, v1::ContainerSpec { configs: mounted(&config), mounts, ..Default::default() }),
        Spec::Ingress(v1::IngressSpec {
            name: "site".to_owned(),
            labels: labels(),
            rules: vec![v1::IngressRule { host: format!("{stack}.example"), paths }],
            basic_auth_secret: if is_invalid(version) { "missing" } else { "" }.to_owned(),
            ..Default::default()
        }),
    ]
}

fn version_in(labels: &BTreeMap<String, String>) -> Option<u32> {
    labels.get(VERSION)?.parse().ok()
}

/// Returns the name of a requested or exported object, and its version if it has one.
fn describe(spec: &Spec) -> (&str, Option<u32>) {
    match spec {
        Spec::Secret(secret) => (&secret.name, secret.data.len().try_into().ok()),
        Spec::Service(service) => (&service.name, version_in(&service.labels)),
        Spec::Ingress(ingress) => (&ingress.name, version_in(&ingress.labels)),
        Spec::Volume(v1::CreateVolumeRequest { name, .. })
        | Spec::Certificate(v1::TlsCertificateSpec { name, .. })
        | Spec::External(v1::ObjectName { name, .. }) => (name, None),
    }
}

/// Returns the version of an exported stack; `None` if its objects disagree.
pub(crate) fn exported_version(objects: &[v1::Object]) -> Option<u32> {
    let mut versions = objects.iter().filter_map(|object| describe(object.spec.as_ref()?).1);
    versions.next().filter(|first| versions.all(|other| other == *first))
}

/// Returns the version of a stack in a manager's state; `None` if it has no objects.
///
/// # Errors
///
/// When its objects are not exactly those of one valid version.
pub(crate) fn stored_version(state: &State, name: &str) -> Result<Option<u32>, String> {
    let stack = name.parse::<Stack>().map_err(|error| error.to_string())?;
    let version_of = |object| match object {
        Object::Secret(secret) => secret.size.try_into().ok(),
        Object::Service(service) => version_in(&service.spec.labels),
        Object::Ingress(ingress) => version_in(&ingress.spec.labels),
        Object::Volume(_) | Object::Certificate(_) => None,
    };
    let found: BTreeSet<_> = state.objects_of(&stack).into_iter().map(|it| (it.name(), version_of(it))).collect();
    let version = found.iter().find_map(|(_, version)| *version).filter(|version| !is_invalid(*version));
    let expected = version.map(|version| objects(name, version)).unwrap_or_default();
    if found != expected.iter().map(describe).collect() {
        return Err(format!("stack {name} is not the result of one valid apply: {found:?}"));
    }
    Ok(version)
}

#[cfg(test)]
mod tests {
    use warren_manager::{
        clock::Timestamp,
        state::{Certification, Change, Expected, Ingress, Transaction},
    };

    use super::*;

    #[test]
    fn a_part_of_an_apply_is_detected() {
        let Some(Spec::Ingress(spec)) = objects("prod", 1).pop() else { panic!("the ingress is the last object") };
        let ingress = Box::new(Ingress {
            id: "i".into(),
            version: 0,
            stack: "prod".parse().expect("a stack"),
            created_at: Timestamp(1),
            updated_at: Timestamp(1),
            spec,
            is_paused_by_operator: false,
            certification: Certification::default(),
        });
        let (mut state, changes) = (State::default(), vec![Change::PutIngress { ingress, expected: Expected::Absent }]);
        state.apply(1, &Transaction { changes, ..Transaction::default() }).expect("created");
        assert_eq!(NAMES.map(|stack| stored_version(&state, stack).ok()), [None, Some(None)]);
    }

    #[test]
    fn an_export_of_two_applies_has_no_version() {
        let [mut first, second] = [1, 4].map(|version| request("prod", version, String::new()).objects);
        assert_eq!(exported_version(&first), Some(1));
        first[..2].clone_from_slice(&second[..2]);
        assert_eq!(exported_version(&first), None);
    }
}
