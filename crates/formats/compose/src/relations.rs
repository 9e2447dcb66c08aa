//! What the services of a project say about each other. It is collected once, so that translating a service takes no
//! look at all others.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    path::{Path, PathBuf},
};

use warren_compose_file::{Node, Project};
use warren_spec::ImageName;

use crate::{field::Field, names::clean_path};

/// The condition of a dependency that must have ended with success.
pub(crate) const COMPLETED: &str = "service_completed_successfully";

/// Services are named as in the project. Disabled ones count: which are selected must not change how one is translated.
#[derive(Default)]
pub(crate) struct Relations<'a> {
    /// The service that builds each image.
    pub(crate) builders: HashMap<ImageName, &'a str>,
    /// The services whose completion another one waits for.
    pub(crate) awaited: BTreeSet<&'a str>,
    /// The services whose network namespace another one joins.
    pub(crate) joined: BTreeSet<&'a str>,
    /// The aliases that `links` give each service.
    pub(crate) links: BTreeMap<String, Vec<(String, Field<'a>)>>,
    /// The services that mount each path of the project.
    mounters: BTreeMap<PathBuf, BTreeSet<&'a str>>,
    /// The paths of a machine that are mounted for writing.
    pub(crate) written_host_paths: BTreeSet<String>,
    /// How many services are in each network.
    members: BTreeMap<&'a str, usize>,
    /// How many services are in any.
    attached: usize,
}

impl<'a> Relations<'a> {
    pub(crate) fn add(&mut self, project: &Project, name: &'a str, service: &Field<'a>) {
        let node = service.node;
        if node.get("build").is_some()
            && let Ok(image) = tag(project, name, node).parse()
        {
            self.builders.entry(image).or_insert(name);
        }
        let awaited = node.entries_of("depends_on").filter(|(_, entry)| entry.str_of("condition") == Some(COMPLETED));
        self.awaited.extend(awaited.map(|(other, _)| other));
        self.joined.extend(node.str_of("network_mode").and_then(|mode| mode.strip_prefix("service:")));
        for link in service.items("links") {
            if let Some((other, alias)) = link.to_text().split_once(':') {
                self.links.entry(other.to_owned()).or_default().push((alias.to_owned(), link));
            }
        }

        self.attached += usize::from(node.get("networks").is_some());
        for (network, _) in node.entries_of("networks") {
            *self.members.entry(network).or_default() += 1;
        }
        for mount in node.items_of("volumes").iter().filter(|mount| mount.str_of("type") == Some("bind")) {
            match mount.get("source").filter(|source| is_project_path(project, source)).and_then(Node::as_path) {
                Some(path) => _ = self.mounters.entry(path.to_owned()).or_default().insert(name),
                None if mount.flag("read_only") => {}
                None => self.written_host_paths.extend(mount.str_of("source").map(clean_path)),
            }
        }
    }

    /// Whether all services that have networks are in this one.
    pub(crate) fn is_shared(&self, network: &str) -> bool {
        self.members.get(network) == Some(&self.attached)
    }

    /// Returns the services that mount a path of the project, or one above or below it.
    pub(crate) fn mounters_around(&self, path: &Path) -> BTreeSet<&'a str> {
        let above = path.ancestors().filter_map(|ancestor| self.mounters.get(ancestor));
        let below = self.mounters.range(path.to_owned()..).take_while(|(other, _)| other.starts_with(path));
        above.chain(below.map(|(_, services)| services)).flatten().copied().collect()
    }
}

/// Returns the name that Docker gives the image that a service builds.
pub(crate) fn tag(project: &Project, name: &str, service: &Node) -> String {
    service.str_of("image").map_or_else(|| format!("{}-{name}", project.name), str::to_owned)
}

/// Whether a path belongs to the project, as opposed to a machine.
pub(crate) fn is_project_path(project: &Project, path: &Node) -> bool {
    path.is_written_relative() || path.as_path().is_some_and(|path| path.starts_with(&project.directory))
}

/// How all services together use a path of the project.
#[derive(Clone, Default)]
pub(crate) struct PathUsage {
    pub(crate) as_volume: bool,
    pub(crate) as_files: bool,
    pub(crate) is_written: bool,
    /// How many services mount it.
    pub(crate) services: usize,
    /// A directory above it that is mounted too.
    pub(crate) parent: Option<String>,
    /// The paths in it that other mounts hide wherever it is mounted, or that are listed as volumes.
    pub(crate) covered: Option<Vec<PathBuf>>,
}
