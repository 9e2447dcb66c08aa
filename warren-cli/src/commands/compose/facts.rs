//! Gathers what a translation needs to know of the project's files and images.

use std::{
    collections::BTreeMap,
    fs, io, iter,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use futures::future::try_join_all;
use warren_compose::{Facts, Needs, Source};
use warren_proto::v1;
use warren_spec::files::DATABASE_MARKERS;

use crate::{
    client::ClientArguments,
    content::{
        files::{FilesError, Packed, ProjectPath, SourceKind},
        input,
    },
    error::Error,
};

/// How many levels of subdirectories are searched for a database. PostgreSQL's image uses `18/docker`.
const MARKER_DEPTH: usize = 2;

/// Reads the files that a project names. Also returns the packed ones, by digest.
pub(super) fn read_files(project: &Path, needs: &Needs) -> (Facts, BTreeMap<String, Packed>) {
    let (mut facts, mut packed) = (Facts::default(), BTreeMap::new());
    // A file that does not exist cannot be sent.
    let secrets = Vec::from_iter(needs.withheld.iter().filter_map(|path| fs::canonicalize(path).ok()));
    let files = needs.volumes.iter().filter(|path| path.is_file()).map(|path| (path, &[][..]));
    for (path, covered) in needs.sources.iter().map(|(path, covered)| (path, &covered[..])).chain(files) {
        let source = source(project, path, covered, &secrets, &mut packed)
            .unwrap_or_else(|error| Source::Unusable(sentence(&error)));
        if matches!(source, Source::Directory { .. } | Source::Unusable(_)) {
            // A directory that is mounted itself is judged at that mount.
            let skip =
                |below: &Path| needs.sources.contains_key(below) || covered.iter().any(|it| path.join(it) == below);
            facts.databases.extend(database_marker(path, MARKER_DEPTH, &skip).map(|marker| (path.clone(), marker)));
        }
        if fs::read_dir(path).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
            facts.databases.insert(path.clone(), "files that only another user can read");
        }
        facts.sources.insert(path.clone(), source);
    }
    for (path, &is_of_project) in &needs.values {
        let value = if is_of_project {
            ProjectPath::resolve(project, path).map_err(|error| sentence(&error)).and_then(|it| value(it.path()))
        } else {
            value(path)
        };
        if path.metadata().is_ok_and(|found| found.permissions().mode() & 0o100 != 0) {
            facts.executables.insert(path.clone());
        }
        facts.values.insert(path.clone(), value);
    }
    (facts, packed)
}

fn source(
    project: &Path,
    path: &Path,
    covered: &[PathBuf],
    secrets: &[PathBuf],
    all: &mut BTreeMap<String, Packed>,
) -> Result<Source, FilesError> {
    let path = ProjectPath::resolve(project, path)?;
    let mut pack =
        || path.pack(covered, secrets).map(|packed| all.entry(packed.digest.clone()).or_insert(packed).digest.clone());
    Ok(match path.classify()? {
        SourceKind::File => Source::File { digest: pack()? },
        SourceKind::Directory => Source::Directory { digest: pack()? },
        SourceKind::Empty => Source::Empty,
        SourceKind::Absent => Source::Absent,
    })
}

/// Returns the name of a file that shows a database in a directory, or up to `depth` levels below it.
fn database_marker(directory: &Path, depth: usize, skip: &dyn Fn(&Path) -> bool) -> Option<&'static str> {
    DATABASE_MARKERS.into_iter().find(|marker| directory.join(marker).is_file()).or_else(|| {
        let depth = depth.checked_sub(1)?;
        let entries = fs::read_dir(directory).ok()?.flatten();
        let below = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path());
        below.filter(|path| !skip(path)).find_map(|path| database_marker(&path, depth, skip))
    })
}

fn value(path: &Path) -> Result<Vec<u8>, String> {
    input::read(path, warren_spec::MAX_SECRET).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

/// Formats an error with its causes.
fn sentence(error: &dyn std::error::Error) -> String {
    iter::successors(Some(error), |&error| error.source()).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Asks the manager what images declare. Each is given with the name of its registry's secret, or an empty one.
pub(super) async fn inspect(
    client: &ClientArguments,
    images: impl IntoIterator<Item = (String, String)>,
) -> Result<Vec<(String, v1::InspectImageResponse)>, Error> {
    let api = client.images().await?;
    let inspect = async |(name, registry_secret): (String, String)| {
        let request = v1::InspectImageRequest { name: name.clone(), registry_secret, stack: client.stack().to_proto() };
        match api.clone().inspect_image(request).await.map_err(Error::from) {
            Ok(response) => Ok((name, response.into_inner())),
            Err(error) if error.is_transient() => Err(error),
            // If the image is at fault, `Apply` says so at its key.
            Err(error) => Ok((name, v1::InspectImageResponse { unavailable: error.to_string(), ..Default::default() })),
        }
    };
    try_join_all(images.into_iter().map(inspect)).await
}

/// Returns the name of the secret for a service's registry; empty if it has none.
pub(super) fn registry_secret(service: &warren_compose_file::Node) -> &str {
    service.get("x-warren").and_then(|own| own.str_of("registry_secret")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_found_unless_it_is_left_out() {
        let directory = tempfile::tempdir().expect("a directory");
        let project = directory.path();
        fs::create_dir_all(project.join("18/docker")).expect("a directory");
        fs::write(project.join("18/docker/PG_VERSION"), "18").expect("a file");
        let marker = |covered| {
            let needs = Needs { sources: [(project.to_owned(), covered)].into(), ..Needs::default() };
            read_files(project, &needs).0.databases.remove(project)
        };
        assert_eq!(marker(Vec::new()), Some("PG_VERSION"));
        assert_eq!(marker(vec!["18".into()]), None);
    }
}
