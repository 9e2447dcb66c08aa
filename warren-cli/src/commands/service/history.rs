//! `warren service history` and `rollback`.

use clap::{Subcommand, value_parser};
use warren_manifest::{Object, changes_in_manifest};
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::{container::image_cell, deployment, request_id},
    options::{complete, filter::ListArguments},
    output::{self, plan, printable, say},
    waiting::{self, WaitArguments},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List a service's revisions, each with what it changed.
    History {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::services())]
        service: String,
        #[command(flatten)]
        list: ListArguments,
    },
    /// Return a service to an earlier revision, with its image digest, secrets and configs.
    Rollback {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::services())]
        service: String,
        /// Revision to restore [default: the last that was in service and differs from the current one]
        #[arg(long, value_name = "REVISION", value_parser = value_parser!(u64).range(1..))]
        to: Option<u64>,
        #[command(flatten)]
        wait: WaitArguments,
    },
}

pub(super) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::History { service, list } => history(client, &service, &list).await,
        Command::Rollback { service, to, wait } => roll_back(client, &service, to, wait).await,
    }
}

async fn history(client: &ClientArguments, service: &str, wanted: &ListArguments) -> Result<(), Error> {
    let request = v1::ListServiceRevisionsRequest { service: client.qualify(service) };
    let listed = client.deployments().await?.list_service_revisions(request).await?;
    let mut revisions = wanted.apply(listed.into_inner().revisions)?;
    for revision in &mut revisions {
        let object = Object::Service(revision.spec.clone().unwrap_or_default());
        revision.changes = changes_in_manifest(&revision.changes, &object);
    }
    if output::print_structured(wanted.format(), &revisions)? {
        return Ok(());
    }
    let row = |revision: v1::ServiceRevision| {
        let cells = [
            format!("{}{}", revision.number, if revision.current { " (current)" } else { "" }),
            output::ago(revision.created_at.as_ref()),
            revision.actor.map_or_else(|| "-".to_owned(), |actor| actor.id),
            image_cell(&revision.spec.and_then(|spec| spec.container).unwrap_or_default()),
            revision.deployment.as_ref().map_or_else(|| "-".to_owned(), deployment::summary),
        ];
        (cells, plan::changes(&revision.changes).collect())
    };
    plan::table_with_changes(["REVISION", "CREATED", "BY", "IMAGE", "DEPLOYMENT"], revisions.into_iter().map(row));
    Ok(())
}

async fn roll_back(client: &ClientArguments, service: &str, to: Option<u64>, wait: WaitArguments) -> Result<(), Error> {
    let request = v1::RollbackServiceRequest {
        service: client.qualify(service),
        revision: to.unwrap_or(0),
        request_id: request_id(),
    };
    let response = client.deployments().await?.rollback_service(request).await?.into_inner();
    let service = response.service.unwrap_or_default();
    let spec = service.spec.clone().unwrap_or_default();
    let outcome = if response.revision == service.revision { "is already at" } else { "rolled back to" };
    say!("{} {outcome} revision {}", spec.name, response.revision);
    for change in plan::changes(&changes_in_manifest(&response.changes, &Object::Service(spec))) {
        say!("  {}", printable(&change));
    }
    output::warn_all(&response.warnings);
    waiting::ready(client, vec![service], wait).await
}
