//! The result of a translation.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::PathBuf,
};

use warren_compose_file::Location;
use warren_proto::v1;
use warren_spec::Stack;

/// A project as the objects of a stack.
#[derive(Clone, Debug, Default)]
pub struct Translation {
    /// The project's stack.
    pub stack: Stack,
    /// What to apply. Empty if there are refusals.
    pub objects: Vec<v1::Object>,
    /// The services and jobs whose tags are to be resolved again.
    pub resolve_images: Vec<String>,
    /// Digests of the files that the objects mount.
    pub blobs: BTreeSet<String>,
    /// Where Docker would have the data of each volume.
    pub data_sources: BTreeMap<String, DataSource>,
    /// Decisions that the plan should show.
    pub notes: Vec<Note>,
    /// Where the stack will differ from the project under Docker, sorted by location.
    pub warnings: Vec<Diagnostic>,
    /// Why the project cannot be deployed, sorted by location.
    pub refusals: Vec<Diagnostic>,
    /// By the path of a field in an `Apply` request.
    pub(crate) origins: BTreeMap<String, Origin>,
}

/// What a volume of the stack stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataSource {
    /// A volume with this name in Docker.
    Named(String),
    /// An anonymous volume.
    Anonymous {
        /// The name in the project of the service that has it.
        service: String,
        /// Its path in the container.
        target: String,
    },
    /// A directory of the project.
    Directory(PathBuf),
}

/// A remark on an object of the plan.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Note {
    /// The object.
    pub object: v1::ObjectName,
    /// Worded like the plan's effects.
    pub text: String,
}

/// A key of the project, and where it is written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// File and line.
    pub location: Location,
    /// Like `services.web.ports[0]`.
    pub key: String,
}

/// A warning or refusal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Diagnostic {
    /// The key that it is about.
    pub origin: Origin,
    /// The cause, and what to do.
    pub message: String,
}

impl Translation {
    /// Returns the key from which a field like `objects[3].spec.ports[0].host_port` was translated.
    #[must_use]
    pub fn locate(&self, field: &str) -> Option<&Origin> {
        let mut ancestors = std::iter::successors(Some(field), |path| Some(path.rsplit_once(['.', '['])?.0));
        ancestors.find_map(|path| self.origins.get(path))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.location, self.key)
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.origin, self.message)
    }
}
