//! `warren apply`: creates and updates objects as manifests describe them, in one transaction. An unknown key is an
//! error that names its path, so that misspelt keys are not silently ignored.

use clap::Args;
use warren_manifest::changes_in_manifest;
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    content::manifests::{
        Manifests,
        sources::{FileArguments, Purpose},
    },
    error::Error,
    objects::request_id,
    output::plan::PlanArguments,
    waiting::{self, WaitArguments},
};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    #[command(flatten)]
    files: FileArguments,
    /// Remove the stack's objects that were applied earlier and are not in these files, except volumes.
    #[arg(long)]
    prune: bool,
    /// With --prune, remove volumes too, with their data.
    #[arg(long, requires = "prune")]
    volumes: bool,
    #[command(flatten)]
    plan: PlanArguments,
    #[command(flatten)]
    wait: WaitArguments,
}

pub(crate) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let sources = arguments.files.read(if arguments.prune { Purpose::Prune } else { Purpose::Apply })?;
    let manifests = Manifests::parse(sources, client.given_stack())?;
    let client = &client.in_stack(manifests.stack.clone());
    if manifests.has_errors() {
        // A dry run finds the errors of the other documents. Without a manager, those at hand are reported.
        let request = v1::ApplyRequest { dry_run: true, ..manifests.request() };
        let status = async { client.stacks().await.ok()?.apply(request).await.err() }.await;
        return Err(status.map_or_else(|| manifests.invalid(&[], 0), |status| manifests.refused(status)));
    }
    let mut plan = apply(client, &manifests, &arguments).await?;
    manifests.warn();
    for planned in plan.objects.iter_mut().filter(|planned| !planned.changes.is_empty()) {
        if let Some(object) = manifests.get(&v1::ObjectName::new(planned.kind(), &planned.name)) {
            planned.changes = changes_in_manifest(&planned.changes, object);
        }
    }
    arguments.plan.show(&plan)?;
    if !arguments.plan.dry_run {
        waiting::planned(client, &plan, arguments.wait).await?;
    }
    Ok(())
}

async fn apply(client: &ClientArguments, manifests: &Manifests, arguments: &Arguments) -> Result<v1::Plan, Error> {
    let (dry_run, prune, prune_volumes) = (arguments.plan.dry_run, arguments.prune, arguments.volumes);
    let request = v1::ApplyRequest { dry_run, prune, prune_volumes, request_id: request_id(), ..manifests.request() };
    let plan = client.stacks().await?.apply(request).await.map_err(|status| manifests.refused(status))?;
    Ok(plan.into_inner())
}
