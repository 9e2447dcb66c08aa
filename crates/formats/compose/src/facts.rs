//! What a translation must know beyond the project's text.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::PathBuf,
};

use warren_proto::v1;

/// What to look up for a project's [`Facts`].
#[derive(Clone, Debug, Default)]
pub struct Needs {
    /// Absolute paths of the project that are mounted, each with the relative paths in it that are not sent.
    pub sources: BTreeMap<PathBuf, Vec<PathBuf>>,
    /// The files of secrets, which are not sent with a directory that has them.
    pub withheld: BTreeSet<PathBuf>,
    /// The mounted paths that are listed as volumes. Only if one is a file, it is needed as a source.
    pub volumes: Vec<PathBuf>,
    /// Files of secrets and configs, each with whether it is a path of the project.
    pub values: BTreeMap<PathBuf, bool>,
    /// Images that are not built, each with the name of its registry secret, which may be empty.
    pub images: BTreeMap<String, String>,
    /// Images to build, by repository.
    pub builds: BTreeMap<String, Build>,
}

/// The answers to [`Needs`], and the stack as it is.
#[derive(Clone, Default)]
pub struct Facts {
    /// What is at each mounted path.
    pub sources: BTreeMap<PathBuf, Source>,
    /// The mounted directories that hold a database, each with the name of the file that shows it.
    pub databases: BTreeMap<PathBuf, &'static str>,
    /// The content of each file, or why it cannot be read.
    pub values: BTreeMap<PathBuf, Result<Vec<u8>, String>>,
    /// Those of these files that can be executed.
    pub executables: BTreeSet<PathBuf>,
    /// What images declare, including built ones.
    pub images: BTreeMap<String, v1::InspectImageResponse>,
    /// The image to run for each repository. Without an entry, the translation is only good for a dry run.
    pub builds: BTreeMap<String, String>,
    /// The objects that the stack has.
    pub deployed: Vec<v1::Object>,
    /// [`v1::Volume::attached`] of the stack's volumes, by name.
    pub attached: BTreeMap<String, u64>,
    /// Whether the project is deployed to the stack `default`.
    pub is_default_stack: bool,
    /// Whether the tags of registries are resolved again. Default: as each service's `pull_policy` says.
    pub resolves_tags: Option<bool>,
    /// Numbers of replicas that replace those in the files, by service.
    pub replicas: BTreeMap<String, u32>,
    /// The services that get new anonymous volumes.
    pub renewed: BTreeSet<String>,
    /// Whether the content of directories that become volumes is imported. Those of databases then become volumes.
    pub imports_data: bool,
    /// Whether no ingresses are made.
    pub omits_ingresses: bool,
}

/// What is at a mounted path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A file.
    File {
        /// Digest of its blob.
        digest: String,
    },
    /// A directory with content.
    Directory {
        /// Digest of its blob.
        digest: String,
    },
    /// A directory without content.
    Empty,
    /// Nothing.
    Absent,
    /// Something that cannot be sent, and why.
    Unusable(String),
}

/// How to build an image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Build {
    /// The service's name in the project.
    pub service: String,
    /// The service's `image`, which can be run instead.
    pub image: Option<String>,
    /// The name that the image gets on the builder's machine, as under Docker.
    pub tag: String,
    /// The services whose images it may start from, and which are therefore built first.
    pub after: BTreeSet<String>,
    /// An absolute path, or a URL.
    pub context: String,
    /// A path that is absolute or relative to the context.
    pub dockerfile: Option<String>,
    /// The text of the Dockerfile.
    pub dockerfile_inline: Option<String>,
    /// The stage to build.
    pub target: Option<String>,
    /// Network mode of `RUN` instructions.
    pub network: Option<String>,
    /// Values of `ARG` instructions.
    pub args: BTreeMap<String, String>,
    /// Labels of the image.
    pub labels: BTreeMap<String, String>,
    /// Further contexts, by name.
    pub additional_contexts: BTreeMap<String, String>,
    /// Like `linux/amd64`. Default: those of the cluster.
    pub platforms: Vec<String>,
    /// Like `db=192.0.2.7`.
    pub extra_hosts: Vec<String>,
    /// `default`, or `ID=PATH`.
    pub ssh: Vec<String>,
    /// Secrets of `RUN` instructions, by id.
    pub secrets: BTreeMap<String, BuildSecret>,
    /// Size of /dev/shm, in bytes.
    pub shm_size: Option<i64>,
    /// Whether cached layers are ignored.
    pub no_cache: bool,
    /// Whether base images are pulled again.
    pub pull: bool,
}

/// A secret of a build.
#[derive(Clone, PartialEq, Eq)]
pub enum BuildSecret {
    /// The file with its value.
    File(PathBuf),
    /// A file with its value, to which no link may lead out of the project.
    ProjectFile {
        /// The project's directory.
        project: PathBuf,
        /// The file.
        path: PathBuf,
    },
    /// Its value.
    Value(String),
}

impl Facts {
    /// Returns what an image declares, if that is known.
    pub(crate) fn image(&self, name: &str) -> Option<&v1::InspectImageResponse> {
        self.images.get(name).filter(|image| image.unavailable.is_empty())
    }
}

impl fmt::Debug for BuildSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) | Self::ProjectFile { path, .. } => f.debug_tuple("File").field(path).finish(),
            Self::Value(_) => f.debug_tuple("Value").finish_non_exhaustive(),
        }
    }
}
