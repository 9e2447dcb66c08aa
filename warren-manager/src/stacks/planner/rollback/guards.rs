//! The settings by which ingresses and ports keep strangers out. A rollback undoes a release, and leaves these as they are.

use std::collections::BTreeSet;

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
        && current.asks_for_credentials()
    {
        let restored = earlier.tls.get_or_insert_with(|| tls.clone());
        restored.allow_http &= tls.allow_http;
        if !tls.client_ca_secret.is_empty() {
            restored.client_ca_secret.clone_from(&tls.client_ca_secret);
        }
    }
}

/// Says in what a `restored` object stays more closed than its `earlier` record was.
pub(super) fn warnings(earlier: &RecordedObject, restored: Option<Object<'_>>) -> Vec<String> {
    match (earlier, restored) {
        (RecordedObject::Service(earlier), Some(Object::Service(restored))) => {
            restored.spec.closed_ports(&earlier.spec)
        }
        (RecordedObject::Ingress(earlier), Some(Object::Ingress(restored))) => {
            let mut guarded = earlier.spec.clone();
            keep(&mut guarded, &restored.spec);
            let warning = format!("ingress {} keeps the guards that it has now: to drop them, apply it", guarded.name);
            if guarded == earlier.spec { Vec::new() } else { vec![warning] }
        }
        _ => Vec::new(),
    }
}

/// Returns the secrets that say whom the ingresses of a stack admit. An earlier value may have a password or a CA that has
/// been removed.
pub(super) fn admitting_secrets<'a>(state: &'a State, stack: &Stack) -> BTreeSet<&'a str> {
    let mut secrets = BTreeSet::new();
    for ingress in state.ingresses().filter(|ingress| ingress.stack == *stack) {
        secrets.insert(ingress.spec.basic_auth_secret.as_str());
        secrets.extend(ingress.spec.tls.as_ref().map(|tls| tls.client_ca_secret.as_str()));
    }
    secrets.remove("");
    secrets
}

/// Returns the services to which the ingresses among these objects lead.
pub(super) fn reached_services<'a>(objects: &'a RecordedObjects<'_>) -> BTreeSet<&'a str> {
    let mut services = BTreeSet::new();
    for object in objects.values() {
        if let RecordedObject::Ingress(ingress) = object {
            services.extend(ingress.spec.all_backends().map(|backend| backend.service_name.as_str()));
        }
    }
    services
}

/// If an object is an ingress with a guard, returns one of its services that is `reached` through another ingress as well.
/// Without the object, that ingress might serve its paths to everybody.
pub(super) fn service_behind<'a>(object: Object<'a>, reached: &BTreeSet<&str>) -> Option<&'a str> {
    let Object::Ingress(guard) = object else { return None };
    let spec = &guard.spec;
    if !spec.has_guard() {
        return None;
    }
    spec.all_backends().map(|backend| backend.service_name.as_str()).find(|service| reached.contains(service))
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
