//! `warren delete`: removes the objects that manifests name, in one transaction. Their specs need not be valid.

use std::collections::HashSet;

use clap::Args;
use tonic::Status;
use warren_proto::v1::{self, PlanAction};

use crate::{
    client::ClientArguments,
    content::manifests::sources::{FileArguments, Purpose, common_stack, refusal},
    error::Error,
    objects::request_id,
    output::plan::PlanArguments,
};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    #[command(flatten)]
    files: FileArguments,
    /// Remove volumes too, with their data.
    #[arg(long)]
    volumes: bool,
    /// Exit 0 instead of 3 if objects do not exist.
    #[arg(long)]
    ignore_not_found: bool,
    #[command(flatten)]
    plan: PlanArguments,
}

pub(crate) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let sources = arguments.files.read(Purpose::Delete)?;
    let (mut identities, mut errors) = (Vec::new(), Vec::new());
    for source in &sources {
        match warren_manifest::identity(source) {
            Ok(identity) => identities.push(identity),
            Err(invalid) => errors.push(invalid.shown(source, "")),
        }
    }
    if !errors.is_empty() {
        return Err(refusal(errors, 0));
    }
    let client = client.in_stack(common_stack(sources.iter().zip(&identities), client.given_stack())?);
    let mut seen = HashSet::new();
    identities.retain(|identity| !identity.external && seen.insert(identity.name.clone()));
    let request = v1::DeleteObjectsRequest {
        stack: client.stack().to_proto(),
        objects: identities.into_iter().map(|identity| identity.name).collect(),
        dry_run: arguments.plan.dry_run,
        volumes: arguments.volumes,
        request_id: request_id(),
        written_copies: None,
    };
    let plan = client.stacks().await?.delete_objects(request).await?.into_inner();
    arguments.plan.show(&plan)?;
    let absent = plan.objects.iter().filter(|object| object.action() == PlanAction::Absent);
    let absent: Vec<_> = absent.map(|object| v1::ObjectName::new(object.kind(), &object.name).to_string()).collect();
    if absent.is_empty() || arguments.ignore_not_found {
        return Ok(());
    }
    Err(Status::not_found(format!("not found in the stack {}: {}", client.stack(), absent.join(", "))).into())
}
