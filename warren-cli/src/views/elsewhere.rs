//! Points to what a user probably meant: a service of another stack, or a container of the service that was named.

use std::collections::BTreeSet;

use tonic::Status;
use warren_proto::{details::Missing, v1};
use warren_spec::Stack;

use crate::{
    client::{ClientArguments, qualified, stack_of},
    error::Error,
    objects::service,
};

/// Most names in one hint.
const MAX_NAMES: usize = 5;
const WORKLOADS: [&str; 3] = ["service", "container", "service or container"];

/// Adds a hint to an error that says that there is no such service or container.
pub(crate) async fn with_hint(client: &ClientArguments, error: Error) -> Error {
    let Error::Refused(status) = &error else { return error };
    let Some(missing) = Missing::of(status).filter(|missing| WORKLOADS.contains(&missing.kind.as_str())) else {
        return error;
    };
    // The error stands without the hint.
    let services = service::list(&client.cluster_wide()).await.unwrap_or_default();
    match hint(&missing.name, &services) {
        Some(hint) => Status::not_found(format!("{}: {hint}", status.message())).into(),
        None => error,
    }
}

/// Names the stacks that have services, below the empty table of a stack that the user has not chosen.
pub(crate) async fn name_other_stacks(client: &ClientArguments) {
    if client.given_stack().is_some() || client.all_stacks() {
        return;
    }
    let services = service::list(&client.cluster_wide()).await.unwrap_or_default();
    let stacks: BTreeSet<_> = services.into_iter().map(|service| service.stack).collect();
    if !stacks.is_empty() {
        let some = Vec::from_iter(stacks.into_iter().take(MAX_NAMES)).join(", ");
        eprintln!("other stacks have services ({some}): use --stack NAME or --all-stacks");
    }
}

fn hint(reference: &str, services: &[v1::Service]) -> Option<String> {
    let (stack, name) = Stack::split(reference);
    let of_slot = warren_spec::slot(name).map(|(service, _)| service);
    let is_meant = |spec: &v1::ServiceSpec| spec.name == name || Some(spec.name.as_str()) == of_slot;
    let namesakes: Vec<_> = services.iter().filter(|service| service.spec.as_ref().is_some_and(is_meant)).collect();
    if namesakes.iter().any(|service| stack_of(&service.stack) == stack) {
        let advice = format!("it is a service, whose containers `warren service ps {reference}` lists");
        return of_slot.is_none().then_some(advice);
    }
    // A user who has named a stack means that one.
    let names: Vec<_> = namesakes.iter().take(MAX_NAMES).map(|service| qualified(&service.stack, name)).collect();
    (stack.is_default() && !names.is_empty()).then(|| format!("did you mean {}?", names.join(" or ")))
}
