//! The settings by which ingresses keep strangers out. A rollback undoes a release, and leaves these as they are.

use warren_proto::v1::IngressSpec;
use warren_spec::Stack;

use crate::state::{Object, RecordedObject, RecordedObjects, State};

/// Gives the earlier spec of an ingress each guard that its current one has.
pub(super) fn keep(earlier: &mut IngressSpec, current: &IngressSpec) {
    if !current.allowed_clients.is_empty() {
        earlier.allowed_clients.clone_from(&current.allowed_clients);
    }
    if !current.denied_clients.is_empty() {
        earlier.denied_clients.clone_from(&current.denied_clients);
    }
    if !current.basic_auth_secret.is_empty() {
        earlier.basic_auth_secret.clone_from(&current.basic_auth_secret);
    }
    if current.forward_auth.is_some() {
        earlier.forward_auth.clone_from(&current.forward_auth);
    }

    // Passwords and cookies must not travel in clear from now on.
    if let Some(tls) = &current.tls
        && asks_for_credentials(current)
    {
        let restored = earlier.tls.get_or_insert_with(|| tls.clone());
        if !tls.client_ca_secret.is_empty() {
            restored.client_ca_secret.clone_from(&tls.client_ca_secret);
        }
    }
}

/// Whether a secret has the users and passwords of an ingress. An earlier value may have a user who has been removed.
pub(super) fn has_users(state: &State, stack: &Stack, secret: &str) -> bool {
    state.ingresses().any(|ingress| ingress.stack == *stack && ingress.spec.basic_auth_secret == secret)
}

/// If an object is an ingress with a guard, returns one of its services that a restored ingress leads to as well. Without
/// the object, that ingress might serve its paths to everybody.
pub(super) fn restored_service_behind<'a>(object: Object<'a>, restored: &RecordedObjects<'_>) -> Option<&'a str> {
    let Object::Ingress(guard) = object else { return None };
    let spec = &guard.spec;
    if !asks_for_credentials(spec) && spec.allowed_clients.is_empty() && spec.denied_clients.is_empty() {
        return None;
    }
    let is_reached = |service: &str| {
        restored.values().any(|object| match object {
            RecordedObject::Ingress(other) => other.spec.all_backends().any(|backend| backend.service_name == service),
            _ => false,
        })
    };
    spec.all_backends().map(|backend| backend.service_name.as_str()).find(|service| is_reached(service))
}

fn asks_for_credentials(spec: &IngressSpec) -> bool {
    let asks_for_certificate = spec.tls.as_ref().is_some_and(|tls| !tls.client_ca_secret.is_empty());
    asks_for_certificate || !spec.basic_auth_secret.is_empty() || spec.forward_auth.is_some()
}
