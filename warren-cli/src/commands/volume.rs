//! `warren volume ...`

mod adopt;
mod destination;
mod transfer;

use std::path::PathBuf;

use clap::Subcommand;
use warren_manifest::parse;
use warren_proto::v1;

use crate::{
    client::{AllStacks, ClientArguments, qualified},
    error::Error,
    objects::{node, request_id, volume::list},
    options::{complete, filter::ListArguments, flags},
    output::{self, FormatArguments, say},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a volume.
    Create {
        /// Name of the volume.
        name: String,
        /// Driver option, as for Docker's local driver: type=bind|tmpfs|nfs, device=PATH, o=MOUNT-OPTIONS; may be
        /// repeated [default: a directory on the node]
        #[arg(long = "opt", short, value_parser = parse::pair)]
        options: Vec<(String, String)>,
        /// Allow only one container at a time to use the volume.
        #[arg(long)]
        exclusive: bool,
        /// For an exclusive volume that all nodes share (type=nfs, or type=bind on a shared file system): a node that
        /// loses contact with the managers kills its container after this long, and another node takes over [default:
        /// wait until the node is back]
        #[arg(long, requires = "exclusive", value_name = "DURATION", value_parser = parse::seconds)]
        lease: Option<u64>,
        /// Node that stores the data [default: the node of the first container that uses the volume]
        #[arg(long, default_value = "", hide_default_value = true)]
        node: String,
        /// Label, as NAME=VALUE; may be repeated.
        #[arg(long, value_parser = parse::pair)]
        label: Vec<(String, String)>,
        /// Volume driver; only local is supported.
        #[arg(long, default_value = "local")]
        driver: String,
    },
    /// List volumes.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListArguments,
        #[command(flatten)]
        stacks: AllStacks,
    },
    /// Show a volume.
    Inspect {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::volumes())]
        volume: String,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Write the content of a volume to a tar archive.
    Backup {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::volumes())]
        volume: String,
        /// File to write, or - for standard output.
        file: PathBuf,
    },
    /// Replace the content of a volume with a tar archive.
    Restore {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::volumes())]
        volume: String,
        /// File to read, or - for standard input; may be compressed with gzip or zstd.
        file: PathBuf,
        /// Node for a volume that has none; creates the volume if it does not exist.
        #[arg(long, add = complete::nodes())]
        node: Option<String>,
        /// Replace the content of a volume that is not empty.
        #[arg(long, short)]
        force: bool,
    },
    /// Move a volume with its data to another node.
    Move {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::volumes())]
        volume: String,
        /// Hostname, ID or unique ID prefix of the new node.
        #[arg(add = complete::nodes())]
        node: String,
        /// Replace a copy on that node of which the cluster has no record.
        #[arg(long, short)]
        force: bool,
    },
    /// Give a volume the data that a node still has after a restore of the cluster, or after it joined again.
    Adopt(adopt::Arguments),
    /// Remove volumes. Deletes their data, except that of volumes with type=nfs or type=bind.
    Rm {
        /// Names, IDs or unique ID prefixes.
        #[arg(required = true, add = complete::volumes())]
        volumes: Vec<String>,
        /// Remove volumes even if services use them.
        #[arg(long, short)]
        force: bool,
    },
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    let mut api = client.volumes().await?;
    match command {
        Command::Create { name, options, exclusive, lease, node, label, driver } => {
            let lease = lease.map(|seconds| ("lease".to_owned(), seconds.to_string()));
            let request = v1::CreateVolumeRequest {
                stack: client.stack().to_proto(),
                name,
                driver,
                driver_options: options.into_iter().chain(lease).collect(),
                labels: label.into_iter().collect(),
                exclusive,
                node,
                request_id: request_id(),
            };
            let made = api.create_volume(request).await.map_err(flags::named)?.into_inner().volume.unwrap_or_default();
            say!("{}", made.id);
        }
        Command::Ls { list: wanted, stacks } => {
            let volumes = wanted.apply(list(&client.across(stacks)).await?)?;
            adopt::warn_of_unclaimed(client).await?;
            if output::print_structured(wanted.format(), &volumes)? {
                return Ok(());
            }
            let nodes = node::list(client).await?;
            let hostname = |id: &str| {
                let known = nodes.iter().find(|node| node.id == id).and_then(|node| node.description.as_ref());
                known.map_or_else(|| "-".to_owned(), |description| description.hostname.clone())
            };
            let row = |volume: &v1::Volume| {
                [
                    output::short(&volume.id),
                    volume.name.clone(),
                    volume.driver_options.get("type").cloned().unwrap_or_else(|| "directory".to_owned()),
                    hostname(&volume.node_id),
                    volume.used_by.join(", "),
                    output::ago(volume.created_at.as_ref()),
                ]
            };
            let rows = volumes.iter().map(|volume| (volume.stack.as_str(), row(volume)));
            output::table_by_stack(stacks.all_stacks, ["ID", "NAME", "TYPE", "NODE", "USED BY", "CREATED"], rows);
        }
        Command::Inspect { volume, format } => {
            let request = v1::GetVolumeByNameRequest { volume: client.qualify(&volume) };
            let volume = api.get_volume_by_name(request).await?.into_inner().volume.unwrap_or_default();
            if output::print_structured(format.format, &volume)? {
                return Ok(());
            }
            output::fields(&[
                ("id", volume.id),
                ("name", qualified(&volume.stack, &volume.name)),
                ("driver", volume.driver),
                ("options", output::pairs(&volume.driver_options)),
                ("labels", output::pairs(&volume.labels)),
                ("node", volume.node_id),
                ("exclusive", volume.exclusive.to_string()),
                ("used by", volume.used_by.join(", ")),
                ("created", output::ago(volume.created_at.as_ref())),
            ]);
        }
        Command::Backup { volume, file } => transfer::back_up(client, &volume, &file).await?,
        Command::Restore { volume, file, node, force } => {
            let start = v1::RestoreVolumeStart { volume, node: node.unwrap_or_default(), force };
            transfer::restore(client, start, &file).await?;
        }
        Command::Move { volume, node, force } => transfer::relocate(client, &volume, &node, force).await?,
        Command::Adopt(arguments) => adopt::run(arguments, client).await?,
        Command::Rm { volumes, force } => {
            let mut outcome = Ok(());
            for volume in volumes {
                let request =
                    v1::DeleteVolumeRequest { volume: client.qualify(&volume), force, request_id: request_id() };
                match api.delete_volume(request).await {
                    Ok(_) => say!("{volume} removed"),
                    Err(status) => outcome = outcome.and(Err(status.into())),
                }
            }
            return outcome;
        }
    }
    Ok(())
}
