//! `warren volume adopt`

use clap::Args;
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::request_id,
    options::complete,
    output::{self, say},
};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Name of the volume, which is created if it does not exist.
    #[arg(add = complete::volumes())]
    volume: String,
    /// ID of the data, as `warren volume ls` shows it [default: the data that had this name]
    #[arg(long, value_name = "ID")]
    from: Option<String>,
    /// Node that has the data [default: the only one]
    #[arg(long, add = complete::nodes())]
    node: Option<String>,
}

pub(super) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let request = v1::AdoptVolumeRequest {
        volume: client.qualify(&arguments.volume),
        from: arguments.from.unwrap_or_default(),
        node: arguments.node.unwrap_or_default(),
        request_id: request_id(),
    };
    let response = client.volumes().await?.adopt_volume(request).await?.into_inner();
    say!("{} adopted", arguments.volume);
    if !response.set_aside.is_empty() {
        say!("what it held before is now in volume {}", response.set_aside);
    }
    Ok(())
}

/// Names the data that can be adopted. That of all stacks: a restored cluster may not know that a stack existed.
pub(super) async fn warn_of_unclaimed(client: &ClientArguments) -> Result<(), Error> {
    let request = v1::ListVolumesRequest { page_size: 1, all_stacks: true, ..Default::default() };
    for v1::UnclaimedVolume { id, name, hostname, replaced_at } in
        client.volumes().await?.list_volumes(request).await?.into_inner().unclaimed
    {
        let name = if name.is_empty() { "NAME" } else { &name };
        let id = output::short(&id);
        output::warn(&match replaced_at {
            Some(at) => format!(
                "node {hostname} has a copy of volume {name} that was replaced {}: to read or remove it, run \
                 `warren volume adopt {name}-old --from {id} --node {hostname}`",
                output::ago(Some(&at))
            ),
            None => format!(
                "node {hostname} has data that no volume leads to: to use it, run `warren volume adopt {name} --from {id}`"
            ),
        });
    }
    Ok(())
}
