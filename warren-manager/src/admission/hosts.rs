//! Hosts for which certificates are requested belong to one stack, like the hosts of ingresses.
//!
//! Only equal hosts clash: a wildcard certificate routes no requests, so it takes nothing from other stacks.

use warren_spec::Stack;

use crate::{
    admission::{Admission, ports::holder},
    confinement,
    error::Error,
    state::State,
};

/// Checks that the managers can request a certificate for a host.
pub(crate) fn check_issuable(admission: &Admission, stack: &Stack, field: &str, host: &str) -> Result<(), Error> {
    let Err(invalid) = admission.policy.check_requested(field.to_owned(), host) else { return Ok(()) };
    // The advice to set up a DNS hook would not help a deployer that may not have the host.
    confinement::check_host(&admission.store.view(), stack, host).map_err(|denial| denial.at(field))?;
    Err(invalid.into())
}

/// Checks that no other stack requests a certificate for a host.
pub(crate) fn check_not_requested(state: &State, stack: &Stack, host: &str) -> Result<(), String> {
    match state.certificates().find(|other| other.stack != *stack && other.hosts.contains(host)) {
        Some(other) => Err(format!("{host} is a host of certificate {}", holder(&other.stack, &other.name, stack))),
        None => Ok(()),
    }
}

/// Checks that no other stack serves a host, or requests a certificate for it.
pub(super) fn check_unused(state: &State, stack: &Stack, host: &str) -> Result<(), String> {
    match state.ingresses_with_host(host).find(|other| other.stack != *stack) {
        Some(other) => Err(format!("{host} is a host of ingress {}", holder(&other.stack, &other.spec.name, stack))),
        None => check_not_requested(state, stack, host),
    }
}
