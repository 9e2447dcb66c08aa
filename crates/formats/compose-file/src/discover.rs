//! Finds the files, the directory, the variables and the name of a project.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use crate::{
    env_files,
    error::{Error, Within as _},
    node::{Node, Variables},
    paths,
    reader::Reader,
    template,
};

/// The file name that stands for standard input.
pub(crate) const STANDARD_INPUT: &str = "-";

/// The names that are searched for, by precedence.
const FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];

/// Which project to read, as the command line and the shell say.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The absolute path that the other paths are relative to.
    pub working_directory: PathBuf,
    /// The files to merge. Default: `COMPOSE_FILE`, or the nearest `compose.yaml` and its override file.
    pub files: Vec<PathBuf>,
    /// The project's name. Default: `COMPOSE_PROJECT_NAME`, the key `name`, or the name of its directory.
    pub name: Option<String>,
    /// The active profiles; `*` is all. Default: `COMPOSE_PROFILES`.
    pub profiles: Vec<String>,
    /// Files with variables for interpolation. Default: `COMPOSE_ENV_FILES`, or `.env`.
    pub env_files: Vec<PathBuf>,
    /// What paths in the files are relative to. Default: the directory of the first file.
    pub project_directory: Option<PathBuf>,
    /// The shell's variables, which override those of files.
    pub environment: BTreeMap<String, String>,
    /// The text of the file `-`.
    pub standard_input: Option<String>,
    /// Services whose profiles are active too, because they were asked for by name.
    pub services: Vec<String>,
}

/// A project before its files are read.
pub(crate) struct Layout {
    /// Absolute paths, or [`STANDARD_INPUT`].
    pub(crate) files: Vec<PathBuf>,
    pub(crate) directory: PathBuf,
    pub(crate) variables: Variables,
}

impl Options {
    pub(crate) fn discover(&self, reader: &mut Reader) -> Result<Layout, Error> {
        let mut variables = self.environment.clone();
        variables.entry("PWD".to_owned()).or_insert_with(|| self.working_directory.display().to_string());
        let mut files: Vec<_> = self.files.iter().map(|file| self.absolute(file)).collect();
        let start = self.directory(&files);
        let named = self.named_env_files();
        let disabled = self.environment.get("COMPOSE_DISABLE_ENV_FILE").map(|value| value.to_lowercase());
        let uses_default = named.is_empty() && !matches!(disabled.as_deref(), Some("1" | "t" | "true"));

        // This `.env` may set COMPOSE_FILE, and so lead to a directory with another one.
        let first = if uses_default { env_files::default_in(&start) } else { named };
        env_files::add_variables(&first, None, &mut variables, reader)?;
        if files.is_empty() {
            let separator = setting(&variables, "COMPOSE_PATH_SEPARATOR").unwrap_or(":");
            files = match setting(&variables, "COMPOSE_FILE") {
                Some(list) => list.split(separator).map(|file| self.absolute(Path::new(file))).collect(),
                None => search(&start, reader)?,
            };
        }
        let directory = self.directory(&files);
        if uses_default && directory != start {
            env_files::add_variables(&env_files::default_in(&directory), None, &mut variables, reader)?;
        }
        Ok(Layout { files, directory, variables })
    }

    /// Returns the project's name. One that was asked for must be valid; any other is made so.
    pub(crate) fn project_name(
        &self,
        layout: &Layout,
        documents: &[Node],
        reader: &mut Reader,
    ) -> Result<String, Error> {
        let asked = self.name.as_deref().filter(|name| !name.is_empty());
        if let Some(name) = asked.or_else(|| setting(&layout.variables, "COMPOSE_PROJECT_NAME")) {
            if valid_name(name) != name {
                let rule = "use lower-case letters, digits, `-` and `_`, and start with a letter or digit";
                return Err(Error::new(None, format!("invalid project name {name:?}: {rule}")));
            }
            return Ok(name.to_owned());
        }
        let mut names = documents.iter().filter_map(|document| document.get("name"));
        let written = names.rfind(|name| name.as_str() != Some(""));
        let name = match written.cloned() {
            Some(mut name) => {
                template::interpolate_tree(&mut name, &layout.variables, reader).within("name")?;
                valid_name(name.require_str().within("name")?)
            }
            None => valid_name(&layout.directory.file_name().unwrap_or_default().to_string_lossy()),
        };
        if name.is_empty() {
            let message = "the project's name has no ASCII letter or digit: set `name` or --project-name";
            return Err(Error::new(written.map(|name| &name.location), message));
        }
        Ok(name)
    }

    /// Returns the profiles that were asked for.
    pub(crate) fn asked_profiles(&self, variables: &Variables) -> Vec<String> {
        if !self.profiles.is_empty() {
            return self.profiles.clone();
        }
        // Without the variable, the empty profile is active. Projects rely on it: `profiles: ["", extra]`.
        let list = setting(variables, "COMPOSE_PROFILES").unwrap_or_default();
        list.split(',').map(|profile| profile.trim().to_owned()).collect()
    }

    fn named_env_files(&self) -> Vec<PathBuf> {
        let listed = setting(&self.environment, "COMPOSE_ENV_FILES").filter(|_| self.env_files.is_empty());
        let listed = listed.unwrap_or_default().split(',').filter(|file| !file.is_empty()).map(Path::new);
        listed.chain(self.env_files.iter().map(PathBuf::as_path)).map(|file| self.absolute(file)).collect()
    }

    fn absolute(&self, path: &Path) -> PathBuf {
        if path.as_os_str() == STANDARD_INPUT { path.to_owned() } else { paths::join(&self.working_directory, path) }
    }

    fn directory(&self, files: &[PathBuf]) -> PathBuf {
        match (&self.project_directory, files.iter().find(|file| file.as_os_str() != STANDARD_INPUT)) {
            (Some(directory), _) => paths::join(&self.working_directory, directory),
            (None, Some(file)) => paths::parent(file),
            (None, None) => self.working_directory.clone(),
        }
    }
}

/// Returns a variable, unless it is empty.
pub(crate) fn setting<'a>(variables: &'a Variables, name: &str) -> Option<&'a str> {
    variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
}

fn search(start: &Path, reader: &mut Reader) -> Result<Vec<PathBuf>, Error> {
    for directory in start.ancestors() {
        if let Some(file) = first_of(&FILES, directory, reader) {
            return Ok([file].into_iter().chain(first_of(&OVERRIDES, directory, reader)).collect());
        }
    }
    let start = start.display();
    Err(Error::new(None, format!("there is no compose.yaml or docker-compose.yml in {start} or above: set --file")))
}

fn first_of(names: &[&str], directory: &Path, reader: &mut Reader) -> Option<PathBuf> {
    let mut found = names.iter().filter(|name| directory.join(name).exists());
    let first = found.next()?;
    found.for_each(|other| reader.warn(None, format!("{other} is ignored, because {first} exists")));
    Some(directory.join(first))
}

fn valid_name(name: &str) -> String {
    let name = name.to_lowercase();
    let valid = name.chars().filter(|c| matches!(c, 'a'..='z' | '0'..='9' | '_' | '-'));
    valid.skip_while(|c| matches!(c, '_' | '-')).collect()
}
