//! `warren compose config`: prints a project as it was read. It needs no manager.

use clap::{Args, ValueEnum};
use warren_compose_file::Project;

use super::project::ProjectArguments;
use crate::{
    error::Error,
    output::{self, Format, say},
};

#[derive(Args, Debug)]
pub(crate) struct ConfigArguments {
    /// Print only these services and their dependencies [default: all].
    #[arg(value_name = "SERVICE")]
    selected: Vec<String>,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    format: ProjectFormat,
    /// Only validate the project.
    #[arg(long, short, group = "part")]
    quiet: bool,
    /// List the services.
    #[arg(long, group = "part")]
    services: bool,
    /// List the volumes.
    #[arg(long, group = "part")]
    volumes: bool,
    /// List the networks.
    #[arg(long, group = "part")]
    networks: bool,
    /// List the images.
    #[arg(long, group = "part")]
    images: bool,
    /// List the profiles, active or not.
    #[arg(long = "profiles", group = "part")]
    list_profiles: bool,
    /// List the variables for interpolation, with their values.
    #[arg(long, group = "part")]
    environment: bool,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum ProjectFormat {
    /// One Compose file.
    #[default]
    Yaml,
    /// JSON, as Docker Compose prints it.
    Json,
}

pub(crate) fn run(source: &ProjectArguments, arguments: &ConfigArguments) -> Result<(), Error> {
    let mut project = source.load(&arguments.selected)?;
    project.select(&arguments.selected, true)?;
    if let Some(lines) = list(&project, arguments) {
        lines.iter().for_each(|line| say!("{line}"));
    } else if !arguments.quiet {
        match arguments.format {
            ProjectFormat::Yaml => output::print_structured(Format::Yaml, &project.to_document())?,
            ProjectFormat::Json => output::print_structured(Format::Json, &project.to_json())?,
        };
    }
    Ok(())
}

/// Returns the list that was asked for, if any.
fn list(project: &Project, arguments: &ConfigArguments) -> Option<Vec<String>> {
    let names = |section: &str| -> Vec<String> { project.section(section).map(|(name, _)| name.to_owned()).collect() };
    let images = project.services().map(|(name, service)| {
        service.str_of("image").map_or_else(|| format!("{}-{name}", project.name), str::to_owned)
    });
    Some(match arguments {
        ConfigArguments { services: true, .. } => names("services"),
        ConfigArguments { volumes: true, .. } => names("volumes"),
        ConfigArguments { networks: true, .. } => names("networks"),
        ConfigArguments { images: true, .. } => images.collect(),
        ConfigArguments { list_profiles: true, .. } => project.profiles().into_iter().map(str::to_owned).collect(),
        ConfigArguments { environment: true, .. } => {
            project.environment.iter().map(|(name, value)| format!("{name}={value}")).collect()
        }
        _ => return None,
    })
}
