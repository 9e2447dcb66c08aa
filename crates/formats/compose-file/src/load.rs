//! The steps of reading a project, in their order.

use std::{collections::BTreeMap, path::Path};

use crate::{
    assemble::Assembler,
    consistency,
    discover::{Layout, Options, STANDARD_INPUT, setting},
    env_files,
    error::Error,
    normalize::normalize,
    paths::Base,
    project::Project,
    reader::{Reader, Source},
    schema::PROJECT,
    yaml,
};

/// Reads a project.
///
/// # Errors
///
/// When a file is missing or invalid, or the project contradicts itself, has a cycle, or grows beyond the limits.
pub fn load(options: &Options) -> Result<Project, Error> {
    let mut reader = Reader::new(&options.working_directory);
    let layout = options.discover(&mut reader)?;
    let sources = layout.files.iter().map(|file| match &options.standard_input {
        Some(text) if file.as_os_str() == STANDARD_INPUT => {
            Ok(Source { name: Path::new("standard input").into(), text: text.clone() })
        }
        _ => reader.read(file, None),
    });
    let sources = sources.collect::<Result<Vec<_>, _>>()?;
    load_sources(&sources, layout, options, reader)
}

/// Reads `text` as if it were the `compose.yaml` of `directory`, with no override file and no shell.
///
/// # Errors
///
/// Those of [`load()`].
pub fn load_text(text: &str, directory: &Path) -> Result<Project, Error> {
    let name = Path::new("compose.yaml");
    let options = Options { working_directory: directory.into(), files: vec![name.into()], ..Options::default() };
    let mut reader = Reader::new(directory);
    let layout = options.discover(&mut reader)?;
    load_sources(&[Source { name: name.into(), text: text.to_owned() }], layout, &options, reader)
}

fn load_sources(sources: &[Source], layout: Layout, options: &Options, mut reader: Reader) -> Result<Project, Error> {
    let mut documents = Vec::new();
    for source in sources {
        documents.extend(yaml::parse(source, &mut reader)?);
    }
    let first = documents.iter().find(|document| document.entries().any(|(key, _)| key != "version"));
    let Some(location) = first.map(|document| document.location.clone()) else {
        return Err(Error::new(sources.first().map(|source| source.line(1)).as_ref(), "the file defines nothing"));
    };
    let name = options.project_name(&layout, &documents, &mut reader)?;
    let Layout { files, directory, mut variables } = layout;
    variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());

    let base = Base { directory: &directory, home: setting(&options.environment, "HOME") };
    let assembler = Assembler { base, variables: variables.clone().into(), includers: &[], reader: &mut reader };
    let mut root = assembler.assemble(documents, &location)?;
    PROJECT.convert(&mut root)?;
    consistency::check_objects(&root)?;
    normalize(&mut root, &name, &variables, &mut reader)?;

    let (disabled, warnings) = (BTreeMap::new(), Vec::new());
    let secrets = root.entries_of("secrets");
    let secret_files = secrets.filter_map(|(_, secret)| Some(secret.get("file")?.as_path()?.to_owned())).collect();
    let mut project =
        Project { name, directory, files, root, environment: variables, disabled, secret_files, warnings };
    project.apply_profiles(options.asked_profiles(&project.environment), &options.services);
    consistency::check_services(&project)?;
    project.remove_unused();
    for (name, service) in project.root.entries_of_mut("services") {
        env_files::inline(&format!("services.{name}"), service, &mut reader)?;
    }
    Ok(Project { warnings: reader.warnings, ..project })
}
