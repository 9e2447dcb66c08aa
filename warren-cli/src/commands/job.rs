//! `warren job ...`

mod attach;
mod create;

use clap::Subcommand;
use warren_manifest::manifest_of_job;
use warren_proto::v1;

use crate::{
    client::{AllStacks, ClientArguments},
    error::Error,
    objects::{container::image_cell, job, request_id},
    options::{complete, filter::ListArguments},
    output::{self, Format, FormatArguments, say},
    views::logs::{self, LogArguments},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a job, print its output, and exit with its exit code.
    Run(Box<create::Arguments>),
    /// Run an existing job now, print its output, and exit with its exit code.
    #[command(after_help = attach::EXIT_CODES)]
    Start {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::jobs())]
        job: String,
        /// Print the number of the run and return.
        #[arg(long, short)]
        detach: bool,
    },
    /// Stop runs of a job, without retries. Its schedule stays.
    Stop {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::jobs())]
        job: String,
        /// Number of the run [default: all that have not ended]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        run: Option<u32>,
    },
    /// List jobs.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListArguments,
        #[command(flatten)]
        stacks: AllStacks,
    },
    /// Show a job and its runs; --format yaml prints a manifest for `warren apply`.
    Inspect {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::jobs())]
        job: String,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Show logs of a run, one attempt after the other.
    Logs {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::jobs())]
        job: String,
        /// Number of the run [default: the latest]
        #[arg(long, value_name = "N")]
        run: Option<u32>,
        #[command(flatten)]
        logs: LogArguments,
    },
    /// Remove jobs and their runs. Running containers are stopped.
    Rm {
        /// Names, IDs or unique ID prefixes.
        #[arg(required = true, add = complete::jobs())]
        jobs: Vec<String>,
    },
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::Run(arguments) => create::run(*arguments, client).await,
        Command::Start { job, detach } => start(client, &job, detach).await,
        Command::Stop { job, run } => job::stop(client, &job, run.unwrap_or(0)).await.map(|()| say!("{job} stopped")),
        Command::Ls { list, stacks } => ls(&client.across(stacks), &list).await,
        Command::Inspect { job, format } => inspect(&job::get(client, &job).await?, format.format),
        Command::Logs { job, run, logs } => show_logs(client, &job, run, logs).await,
        Command::Rm { jobs } => {
            let mut outcomes = Vec::new();
            for job in jobs {
                outcomes.push(job::delete(client, &job).await.map(|()| say!("{job} removed")));
            }
            Error::all(outcomes)
        }
    }
}

async fn start(client: &ClientArguments, job: &str, detach: bool) -> Result<(), Error> {
    let request = v1::StartJobRequest { job: client.qualify(job), request_id: request_id() };
    let started = client.jobs().await?.start_job(request).await?.into_inner();
    if detach {
        say!("{}", started.run);
        return Ok(());
    }
    attach::run(client, &started.job.unwrap_or_default(), started.run).await
}

async fn show_logs(
    client: &ClientArguments,
    job: &str,
    run: Option<u32>,
    arguments: LogArguments,
) -> Result<(), Error> {
    let job = job::get(client, job).await?;
    let mut run = job::run(&job, run)?.clone();
    let mut outcomes = Vec::new();
    loop {
        if arguments.follow {
            run = attach::next_attempt(client, &job, run.number, outcomes.len()).await?;
        }
        let Some(id) = run.container_ids.get(outcomes.len()) else { return Error::all(outcomes) };
        // An attempt that never had a node leaves no container.
        outcomes.push(match attach::find(client, id).await? {
            Some(_) => logs::show(client, logs::Of::Container(id.clone()), arguments.clone()).await,
            None => Ok(()),
        });
    }
}

async fn ls(client: &ClientArguments, wanted: &ListArguments) -> Result<(), Error> {
    let jobs = wanted.apply(job::list(client).await?)?;
    if output::print_structured(wanted.format(), &jobs)? {
        return Ok(());
    }
    let row = |job: &v1::Job| {
        let (spec, last) = (job.spec.clone().unwrap_or_default(), job.runs.last());
        [
            output::short(&job.id),
            spec.name,
            or_dash(last.map(state)),
            or_dash(last.and_then(|run| run.exit_code)),
            output::ago(last.and_then(|run| run.created_at.as_ref())),
            schedule(&spec.job.unwrap_or_default()),
            or_dash(output::left(job.next_run_at.as_ref()).map(|left| format!("in {}", warren_spec::coarse(left)))),
            image_cell(&spec.container.unwrap_or_default()),
        ]
    };
    let header = ["ID", "NAME", "STATE", "EXIT", "LAST RUN", "SCHEDULE", "NEXT RUN", "IMAGE"];
    output::table_by_stack(client.all_stacks(), header, jobs.iter().map(|job| (job.stack.as_str(), row(job))));
    Ok(())
}

fn inspect(job: &v1::Job, format: Format) -> Result<(), Error> {
    match format {
        Format::Yaml => return output::print_structured(format, &manifest_of_job(job)).map(drop),
        Format::Json => return output::print_structured(format, job).map(drop),
        Format::Table => {}
    }
    let spec = job.spec.clone().unwrap_or_default();
    let (container, config) = (spec.container.unwrap_or_default(), spec.job.unwrap_or_default());
    let dependencies: Vec<_> = spec.depends_on.into_iter().map(|dependency| dependency.name).collect();
    output::fields(&[
        ("id", job.id.clone()),
        ("name", job::name(job)),
        ("image", container.image),
        ("command", output::joined(&[container.command, container.args].concat(), " ")),
        ("schedule", schedule(&config)),
        ("next run", or_dash(job.next_run_at.as_ref().map(output::time))),
        ("retries", config.retries.to_string()),
        ("deadline", or_dash(config.deadline.map(|deadline| format!("{}s", deadline.seconds)))),
        ("depends on", output::joined(&dependencies, ", ")),
        ("created", output::ago(job.created_at.as_ref())),
    ]);
    let row = |run: &v1::JobRun| {
        [
            run.number.to_string(),
            state(run),
            or_dash(run.exit_code),
            run.container_ids.len().to_string(),
            output::ago(run.created_at.as_ref()),
            output::ago(run.ended_at.as_ref()),
            run.message.clone(),
        ]
    };
    say!("");
    output::table(["RUN", "STATE", "EXIT", "ATTEMPTS", "CREATED", "ENDED", "MESSAGE"], job.runs.iter().map(row));
    Ok(())
}

fn state(run: &v1::JobRun) -> String {
    run.state().as_str_name().trim_start_matches("JOB_RUN_STATE_").to_lowercase()
}

fn schedule(config: &v1::JobConfig) -> String {
    let mut words: Vec<&str> = config.schedule.split_whitespace().collect();
    if !words.is_empty() {
        words.push(if config.time_zone.is_empty() { "UTC" } else { config.time_zone.as_str() });
    }
    if config.suspended {
        words.push("(suspended)");
    }
    output::joined(&words, " ")
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_shown_with_its_time_zone() {
        for (text, zone, suspended, shown) in [
            ("30 2 * * *\n", "", false, "30 2 * * * UTC"),
            ("@daily", "Europe/Berlin", true, "@daily Europe/Berlin (suspended)"),
            ("", "", true, "(suspended)"),
            ("", "", false, "-"),
        ] {
            let config = v1::JobConfig {
                schedule: text.to_owned(),
                time_zone: zone.to_owned(),
                suspended,
                ..Default::default()
            };
            assert_eq!(schedule(&config), shown);
        }
    }
}
