//! `warren service create`: converts flags to a spec, which the manager validates.

use clap::{Arg, Args};
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::request_id,
    options::{flags, spec::ServiceOptions},
    output::{say, warn_all},
    waiting::{self, WaitArguments},
};

/// Shown below the help.
const EXAMPLES: &str = "\
Examples:
  warren service create web --image nginx:1.27 --replicas 3 --publish 8080:80 --wait
  warren service create db --image postgres:17 --mount source=data,target=/var/lib/postgresql/data \\
      --secret source=db-password,env=POSTGRES_PASSWORD --health tcp://:5432
  warren service create job --image busybox --restart never -- sh -c 'echo done'";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, mut_args(for_new_service))]
pub(crate) struct Arguments {
    /// Name of the service; must be a DNS label.
    name: String,
    /// Image to run.
    #[arg(long)]
    image: String,
    #[command(flatten)]
    options: ServiceOptions,
    #[command(flatten)]
    wait: WaitArguments,
}

/// Adds the default or the requirement that an option has if there is no spec yet.
fn for_new_service(option: Arg) -> Arg {
    match option.get_id().as_str() {
        "replicas" => option.default_value("1"),
        "restart" => option.default_value("any"),
        "restart_max_attempts" => option.default_value("0"),
        "limit_pids" => option.default_value("0").hide_default_value(true),
        "endpoint_mode" => option.default_value("vip"),
        "pull" => option.default_value("if-not-present"),
        "network" => option.default_value("cluster"),
        id if id.starts_with("health_") => option.requires("health"),
        _ => option,
    }
}

pub(super) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let container = v1::ContainerSpec { image: arguments.image, ..Default::default() };
    let mut spec = v1::ServiceSpec { name: arguments.name, container: Some(container), ..Default::default() };
    arguments.options.apply(&mut spec);
    let request =
        v1::CreateServiceRequest { spec: Some(spec), request_id: request_id(), stack: client.stack().to_proto() };
    let created = client.services().await?.create_service(request).await.map_err(flags::named)?.into_inner();
    warn_all(&created.warnings);
    let service = created.service.unwrap_or_default();
    say!("{}", service.id);
    waiting::ready(client, vec![service], arguments.wait).await
}
