//! `warren job run`: converts flags to a job's spec, which the manager validates.

use clap::{Args, ValueEnum, builder::NonEmptyStringValueParser};
use warren_manifest::parse;
use warren_proto::v1;

use super::attach;
use crate::{
    client::ClientArguments,
    error::Error,
    objects::{job, request_id},
    options::{flags, spec::ContainerOptions},
    output::{self, say},
};

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Overlap {
    /// Skip the new run.
    Skip,
    /// Run both.
    Allow,
    /// Stop the earlier run first.
    Replace,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Missed {
    /// Start one run, however many were missed.
    RunOnce,
    /// Wait for the next scheduled time.
    Skip,
}

/// Shown below the help.
const EXAMPLES: &str = "\
Examples:
  warren job run --rm busybox -- echo hello
  warren job run --name report --schedule '30 2 * * *' --time-zone Europe/Berlin shop:2 -- ./report";

#[derive(Args, Debug)]
#[command(after_help = format!("{EXAMPLES}\n\n{}", attach::EXIT_CODES))]
pub(crate) struct Arguments {
    /// Image to run.
    image: String,
    /// Name of the job; must be a DNS label [default: a random one]
    #[arg(long)]
    name: Option<String>,
    /// Remove the job when its run has ended.
    #[arg(long, conflicts_with_all = ["detach", "schedule"])]
    rm: bool,
    /// Print the job's name and return.
    #[arg(long, short)]
    detach: bool,
    /// Further attempts of a run that fails.
    #[arg(long, default_value_t = 0, value_name = "N", help_heading = "Runs")]
    retries: u32,
    /// Time after which a run fails, with all its attempts and waits, like 10m [default: none]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Runs")]
    deadline: Option<pbjson_types::Duration>,
    /// Run on a cron schedule instead of now, like '30 2 * * *' or @daily; implies --detach.
    #[arg(long, value_name = "CRON", value_parser = NonEmptyStringValueParser::new(), help_heading = "Runs")]
    schedule: Option<String>,
    /// Time zone of the schedule, like Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE", requires = "schedule", help_heading = "Runs")]
    time_zone: Option<String>,
    /// Policy for a run that is due while another has not ended [default: skip]
    #[arg(long, value_enum, value_name = "POLICY", help_heading = "Runs")]
    overlap: Option<Overlap>,
    /// Policy for runs that were due while the cluster had no leader [default: run-once]
    #[arg(long, value_enum, value_name = "POLICY", requires = "schedule", help_heading = "Runs")]
    missed: Option<Missed>,
    /// Ended runs to keep, with their logs [default: 5]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), help_heading = "Runs")]
    keep: Option<u32>,
    #[command(flatten)]
    container: ContainerOptions,
}

fn spec(arguments: Arguments) -> v1::ServiceSpec {
    let overlap = arguments.overlap.map(|overlap| match overlap {
        Overlap::Skip => v1::OverlapPolicy::Skip,
        Overlap::Allow => v1::OverlapPolicy::Allow,
        Overlap::Replace => v1::OverlapPolicy::Replace,
    });
    let missed = arguments.missed.map(|missed| match missed {
        Missed::RunOnce => v1::MissedRunPolicy::RunOnce,
        Missed::Skip => v1::MissedRunPolicy::Skip,
    });
    let is_one_off = arguments.rm && arguments.name.is_none();
    let mut spec = v1::ServiceSpec {
        name: arguments.name.unwrap_or_else(|| job::random_name("job")),
        container: Some(v1::ContainerSpec { image: arguments.image, ..Default::default() }),
        job: Some(v1::JobConfig {
            retries: arguments.retries,
            deadline: arguments.deadline,
            schedule: arguments.schedule.unwrap_or_default(),
            time_zone: arguments.time_zone.unwrap_or_default(),
            overlap: overlap.unwrap_or_default().into(),
            missed: missed.unwrap_or_default().into(),
            keep: arguments.keep.unwrap_or(0),
            ..Default::default()
        }),
        ..Default::default()
    };
    arguments.container.apply(&mut spec);
    if is_one_off {
        job::mark_one_off(spec.container.get_or_insert_default());
    }
    spec
}

pub(super) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let (detaches, removes) = (arguments.detach || arguments.schedule.is_some(), arguments.rm);
    let request = v1::CreateJobRequest {
        spec: Some(spec(arguments)),
        request_id: request_id(),
        stack: client.stack().to_proto(),
    };
    let created = client.jobs().await?.create_job(request).await.map_err(flags::named)?.into_inner();
    output::warn_all(&created.warnings);
    let job = created.job.unwrap_or_default();
    if detaches {
        say!("{}", job::name(&job));
        return Ok(());
    }
    let outcome = attach::run(client, &job, 1).await;
    if removes && let Err(error) = job::delete(client, &job.id).await {
        output::warn(&format!("job {} was not removed: {error}", job::name(&job)));
    }
    outcome
}
