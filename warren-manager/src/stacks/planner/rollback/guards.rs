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
        restored.allow_http &= tls.allow_http;
        if !tls.client_ca_secret.is_empty() {
            restored.client_ca_secret.clone_from(&tls.client_ca_secret);
        }
    }
}

/// Whether a secret says whom an ingress admits. An earlier value may have a password or a CA that has been removed.
pub(super) fn admits_clients(state: &State, stack: &Stack, secret: &str) -> bool {
    let mut specs = state.ingresses().filter(|ingress| ingress.stack == *stack).map(|ingress| &ingress.spec);
    specs.any(|spec| {
        let is_client_ca = spec.tls.as_ref().is_some_and(|tls| tls.client_ca_secret == secret);
        is_client_ca || spec.basic_auth_secret == secret
    })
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

#[cfg(test)]
mod tests {
    use warren_proto::v1::IngressTls;

    use super::*;

    #[test]
    fn a_password_that_is_asked_for_over_https_is_not_asked_for_in_clear_afterwards() {
        let https = IngressTls { auto_issue: true, ..Default::default() };
        let current =
            IngressSpec { basic_auth_secret: "users".to_owned(), tls: Some(https.clone()), ..Default::default() };
        for tls in [None, Some(IngressTls { allow_http: true, ..https })] {
            let mut earlier = IngressSpec { tls, ..Default::default() };
            keep(&mut earlier, &current);
            assert_eq!(earlier, current);
        }
    }
}
