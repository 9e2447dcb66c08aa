//! Shell completion of the names of a cluster's current objects.

use std::{ffi::OsStr, time::Duration};

use clap_complete::engine::{ArgValueCompleter, CompletionCandidate, PathCompleter, ValueCompleter as _};
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::{certificate, container, ingress, job, node, secret, service, stack, volume},
};

/// Environment variable with which a shell requests completions.
pub(crate) const VARIABLE: &str = "WARREN_COMPLETE";
/// Timeout of a completion, for which a user waits at the prompt.
const MAX_WAIT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Services,
    Jobs,
    Containers,
    Nodes,
    Secrets(v1::SecretKind),
    Volumes,
    Ingresses,
    Certificates,
    Stacks,
}

pub(crate) fn stacks() -> ArgValueCompleter {
    of(Kind::Stacks)
}

pub(crate) fn services() -> ArgValueCompleter {
    of(Kind::Services)
}

pub(crate) fn jobs() -> ArgValueCompleter {
    of(Kind::Jobs)
}

pub(crate) fn containers() -> ArgValueCompleter {
    of(Kind::Containers)
}

/// Completes local files, and containers followed by the colon that precedes a path.
pub(crate) fn places() -> ArgValueCompleter {
    ArgValueCompleter::new(|current: &OsStr| {
        let mut candidates = PathCompleter::any().complete(current);
        let current = current.to_string_lossy();
        if !current.contains(['/', ':']) {
            let names = names(Kind::Containers, &current).unwrap_or_default().into_iter();
            let names = names.filter(|name| name.starts_with(&*current)).map(|name| format!("{name}:"));
            candidates.extend(names.map(CompletionCandidate::new));
        }
        candidates
    })
}

pub(crate) fn nodes() -> ArgValueCompleter {
    of(Kind::Nodes)
}

pub(crate) fn volumes() -> ArgValueCompleter {
    of(Kind::Volumes)
}

pub(crate) fn ingresses() -> ArgValueCompleter {
    of(Kind::Ingresses)
}

pub(crate) fn certificates() -> ArgValueCompleter {
    of(Kind::Certificates)
}

/// Completes secrets, or configs after `warren config`.
pub(crate) fn secrets() -> ArgValueCompleter {
    let is_config = std::env::args_os().any(|word| word == "config");
    of(Kind::Secrets(if is_config { v1::SecretKind::Config } else { v1::SecretKind::Secret }))
}

fn of(kind: Kind) -> ArgValueCompleter {
    ArgValueCompleter::new(move |current: &OsStr| {
        let current = current.to_string_lossy();
        let names = names(kind, &current).unwrap_or_default();
        names.into_iter().filter(|name| name.starts_with(&*current)).map(CompletionCandidate::new).collect::<Vec<_>>()
    })
}

/// Fetches names from the manager that the incomplete command line selects; `None` if it does not answer in time.
/// They are those of the selected stack, or qualified ones if the `current` word begins with `STACK/`.
fn names(kind: Kind, current: &str) -> Option<Vec<String>> {
    let words: Vec<_> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let client = ClientArguments::of_words(&words);
    let (stack, name) = client.stack().resolve(current);
    let (client, prefix) = (client.in_stack(stack), current.strip_suffix(name)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let names = runtime.block_on(async { tokio::time::timeout(MAX_WAIT, fetch(kind, &client)).await.ok()?.ok() });
    runtime.shutdown_background();
    let mut names: Vec<_> = names?.iter().map(|name| format!("{prefix}{name}")).collect();
    names.sort();
    names.dedup();
    Some(names)
}

async fn fetch(kind: Kind, client: &ClientArguments) -> Result<Vec<String>, Error> {
    match kind {
        Kind::Services => {
            let services = service::list(client).await?;
            Ok(services.into_iter().filter_map(|service| Some(service.spec?.name)).collect())
        }
        Kind::Jobs => Ok(job::list(client).await?.into_iter().filter_map(|job| Some(job.spec?.name)).collect()),
        Kind::Containers => {
            let (containers, _) = container::list(client, String::new(), String::new()).await?;
            // Includes containers that have ended, whose logs are often wanted.
            // Those of global services have no name of their own.
            let name = |it: &v1::Container| match it.slot {
                0 => it.id.clone(),
                slot => container::name_of(&it.service_name, slot),
            };
            Ok(containers.iter().map(name).collect())
        }
        Kind::Nodes => {
            let nodes = node::list(client).await?;
            Ok(nodes.into_iter().filter_map(|node| Some(node.description?.hostname)).collect())
        }
        Kind::Secrets(kind) => {
            let secrets = secret::list(client, kind).await?;
            Ok(secrets.into_iter().map(|secret| secret.name).collect())
        }
        Kind::Ingresses => {
            let ingresses = ingress::list(client).await?;
            Ok(ingresses.into_iter().filter_map(|ingress| Some(ingress.spec?.name)).collect())
        }
        Kind::Certificates => {
            let certificates = certificate::list(client).await?;
            Ok(certificates.into_iter().filter_map(|certificate| Some(certificate.spec?.name)).collect())
        }
        Kind::Stacks => Ok(stack::list(client).await?.into_iter().map(|stack| stack.name).collect()),
        Kind::Volumes => {
            let volumes = volume::list(client).await?;
            Ok(volumes.into_iter().map(|volume| volume.name).collect())
        }
    }
}
