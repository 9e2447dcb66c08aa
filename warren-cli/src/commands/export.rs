//! `warren export`: prints the objects of a stack as manifests. They name no stack, so that they apply to any.

use std::io;

use clap::Args;
use warren_manifest::{Object, to_yaml};
use warren_proto::{redaction::HIDDEN, v1};

use crate::{client::ClientArguments, error::Error, options::stack::StackArgument, output};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    #[command(flatten)]
    stack: StackArgument,
}

/// Warns of the mounts that a rollback has left with a `version`, which means another value in another stack.
fn warn_of_earlier_values(object: &Object) {
    let Object::Service(v1::ServiceSpec { name, container: Some(container), .. }) = object else { return };
    for mount in container.secrets.iter().chain(&container.configs).filter(|mount| mount.version != 0) {
        let (source, version) = (&mount.source, mount.version);
        output::warn(&format!(
            "service {name} uses version {version} of {source}, which is not exported: remove `version` for another stack"
        ));
    }
}

pub(crate) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let client = arguments.stack.select(client);
    let request = v1::ExportStackRequest { stack: client.stack().to_string() };
    let exported = client.stacks().await?.export_stack(request).await?.into_inner();
    let objects = exported.objects.iter().filter_map(|object| object.spec.as_ref());
    objects.clone().for_each(warn_of_earlier_values);
    // All or nothing: `apply --prune` of a part would remove the rest.
    let documents: Vec<_> = objects.map(to_yaml).collect::<Result<_, _>>().map_err(io::Error::other)?;
    if documents.iter().any(|document| document.contains(HIDDEN)) {
        output::warn(&format!("a viewer gets {HIDDEN} in place of some values: do not apply these manifests"));
    }
    // Further line breaks at the end belong to a value.
    if let Some(text) = documents.join("---\n").strip_suffix('\n') {
        output::document(text);
    }
    Ok(())
}
