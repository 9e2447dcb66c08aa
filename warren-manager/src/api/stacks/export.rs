//! Converts stored objects to what `Apply` takes, without what the cluster has chosen or must keep secret.

use warren_proto::v1::{self, SecretKind, object::Spec};

use crate::{
    admission::certificates::public_spec, api::Error, stacks::planner::name_of, state::Object, trust::vault::Vault,
};

/// Returns an object that changes nothing in its own stack, and creates its like in another one.
pub(super) fn object(object: Object<'_>, vault: &Vault) -> Result<v1::Object, Error> {
    let spec = match object {
        Object::Service(service) => {
            let mut spec = service.spec.to_proto();
            let container = spec.container.get_or_insert_default();
            (container.image_digest, container.image_pushed) = Default::default();
            Spec::Service(spec)
        }
        Object::Ingress(ingress) => Spec::Ingress(ingress.spec.clone()),
        // Without its node: the state does not record whether the scheduler or a user chose it.
        Object::Volume(volume) => Spec::Volume(v1::CreateVolumeRequest {
            name: volume.name.clone(),
            driver_options: volume.options.clone(),
            labels: volume.labels.clone(),
            exclusive: volume.exclusive,
            ..Default::default()
        }),
        Object::Secret(config) if config.kind == SecretKind::Config => Spec::Secret(v1::CreateSecretRequest {
            kind: SecretKind::Config.into(),
            name: config.name.clone(),
            labels: config.labels.clone(),
            data: vault.open_sealed(&config.id, config.sequence, &config.sealed)?.to_vec(),
            ..Default::default()
        }),
        Object::Certificate(certificate) if certificate.is_from_acme() => Spec::Certificate(public_spec(certificate)),
        Object::Secret(_) | Object::Certificate(_) => Spec::External(name_of(object)),
    };
    Ok(v1::Object { spec: Some(spec) })
}
