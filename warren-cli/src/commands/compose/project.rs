//! The options that say which Compose project a command is about.

use std::{
    env, fs, io,
    path::{Component, Path, PathBuf},
};

use clap::Args;
use warren_compose_file::{Options, Project};

use super::deployed::Deployed;
use crate::{client::ClientArguments, content::input, error::Error, output};

#[derive(Args, Debug)]
pub(crate) struct ProjectArguments {
    /// Compose file, or `-` for standard input; repeat to merge files [default: compose.yaml and its override file].
    #[arg(long = "file", short, value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Project name [default: `name` in the file, or the name of the project directory].
    #[arg(long, short, value_name = "NAME")]
    pub(crate) project_name: Option<String>,
    /// Activate a profile, or all with `*`; repeat for several.
    #[arg(long = "profile", value_name = "NAME")]
    profiles: Vec<String>,
    /// File with variables for interpolation; repeat for several [default: .env].
    #[arg(long = "env-file", value_name = "FILE")]
    env_files: Vec<PathBuf>,
    /// Directory that paths in the files are relative to [default: that of the first file].
    #[arg(long, value_name = "DIRECTORY")]
    project_directory: Option<PathBuf>,
}

impl ProjectArguments {
    /// Combines the options before the subcommand with those after it.
    pub(crate) fn followed_by(self, later: Self) -> Self {
        Self {
            files: [self.files, later.files].concat(),
            project_name: later.project_name.or(self.project_name),
            profiles: [self.profiles, later.profiles].concat(),
            env_files: [self.env_files, later.env_files].concat(),
            project_directory: later.project_directory.or(self.project_directory),
        }
    }

    /// Returns a client for the project's stack, and what that has. With `--project-name`, no file is read.
    pub(super) async fn deployed(&self, client: &ClientArguments) -> Result<(ClientArguments, Deployed), Error> {
        let deployed = match &self.project_name {
            Some(name) => Deployed::fetch(client, name).await?,
            None => {
                let project = self.load(&[])?;
                let mut deployed = Deployed::fetch(client, &project.name).await?;
                deployed.files = Some(project);
                deployed
            }
        };
        Ok((client.in_stack(deployed.stack.clone()), deployed))
    }

    /// Reads the project, with the profiles of `services` active, and prints its warnings.
    pub(crate) fn load(&self, services: &[String]) -> Result<Project, Error> {
        let standard_input = self.files.iter().find(|file| input::is_stdin(file));
        let project = warren_compose_file::load(&Options {
            standard_input: standard_input.map(|file| read_standard_input(file)).transpose()?,
            services: services.to_vec(),
            ..self.options(working_directory()?)
        })?;
        project.warnings.iter().for_each(|warning| output::warn(&warning.to_string()));
        Ok(project)
    }

    /// Reads the project as if the command ran in another directory, and prints nothing.
    pub(super) fn load_in(&self, directory: &Path) -> Result<Project, Error> {
        let mut options = self.options(directory.to_owned());
        options.environment.insert("PWD".to_owned(), directory.display().to_string());
        let project = warren_compose_file::load(&options)?;
        // The search for a file goes on in the directories above, which are not the repository's.
        if self.files.is_empty() && !project.files.iter().all(|file| file.starts_with(directory)) {
            return Err(Error::Usage("the repository has no compose.yaml at its top: set --file".to_owned()));
        }
        Ok(project)
    }

    /// Returns the project's directory as the options give it, without `./`. It is empty for the working directory.
    pub(super) fn relative_directory(&self) -> String {
        let of_file = || self.files.first()?.parent();
        let directory = self.project_directory.as_deref().or_else(of_file).unwrap_or(Path::new(""));
        PathBuf::from_iter(directory.components().filter(|part| *part != Component::CurDir)).display().to_string()
    }

    fn options(&self, working_directory: PathBuf) -> Options {
        let variables =
            env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Options {
            working_directory,
            files: self.files.clone(),
            name: self.project_name.clone(),
            profiles: self.profiles.clone(),
            env_files: self.env_files.clone(),
            project_directory: self.project_directory.clone(),
            environment: variables.collect(),
            standard_input: None,
            services: Vec::new(),
        }
    }
}

impl From<warren_compose_file::Error> for Error {
    fn from(error: warren_compose_file::Error) -> Self {
        Self::Usage(error.to_string())
    }
}

/// Returns the working directory as the shell names it. A project that is entered through a link such as `current`
/// thus keeps its name, and with it its volumes, when the link moves to another release.
fn working_directory() -> io::Result<PathBuf> {
    let real = env::current_dir()?;
    let named = env::var_os("PWD").map(PathBuf::from).filter(|named| named.is_absolute());
    Ok(named.filter(|named| fs::canonicalize(named).is_ok_and(|target| target == real)).unwrap_or(real))
}

fn read_standard_input(file: &Path) -> Result<String, Error> {
    let text = input::read(file, warren_input::MAX_FILE).and_then(|bytes| Ok(warren_input::decode(&bytes)?));
    text.map_err(|error| Error::Usage(format!("cannot read standard input: {error}")))
}
