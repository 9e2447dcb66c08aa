//! Finds and reads a project's data in this machine's Docker or Podman.
//!
//! Files must keep the owners that containers see, also under a rootless engine. Docker's are read through a container
//! that mounts them read-only and never starts, which needs no root here. `podman cp` gives all files to root, so
//! Podman's are read by `tar` in its user namespace.

use std::{
    fmt,
    fs::File,
    io::{self, Seek as _},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{LocalBoxFuture, join_all},
};
use serde_json::Value;
use tokio::process::Command;
use warren_compose::DataSource;

use crate::{content::push::Engine, error::Error, signals::interruptible};

/// How long an engine may delay an `up` that imports nothing.
const GLANCE: Duration = Duration::from_secs(5);
const ENGINES: [Engine; 2] = [Engine::Docker, Engine::Podman];

/// What an engine has.
pub(super) struct EngineData {
    engine: Engine,
    volumes: Vec<String>,
    /// The project's containers, as `inspect` prints them.
    containers: Vec<Value>,
    has_project: bool,
}

/// Data on this machine.
pub(super) enum LocalData {
    Volume(Engine, String),
    /// With the engine that reads it, if this user's `tar` would not do.
    Directory(Option<Engine>, PathBuf),
}

impl EngineData {
    /// Asks the engines that are installed. Also returns why some do not answer.
    pub(super) async fn of(project: &str) -> (Vec<Self>, Vec<String>) {
        let answers = join_all(ENGINES.map(|engine| Self::ask(engine, project))).await;
        let failures = answers.iter().filter_map(|answer| answer.as_ref().err()).cloned().collect();
        (answers.into_iter().flatten().flatten().collect(), failures)
    }

    /// Returns the engines that answer soon.
    pub(super) async fn at_a_glance(project: &str) -> Vec<Self> {
        let answers = join_all(ENGINES.map(|engine| tokio::time::timeout(GLANCE, Self::ask(engine, project)))).await;
        answers.into_iter().filter_map(|answer| answer.ok()?.ok()?).collect()
    }

    /// Returns `None` if the engine is not installed.
    async fn ask(engine: Engine, project: &str) -> Result<Option<Self>, String> {
        if !engine.is_installed() || engine.is_podman_in_disguise().await {
            return Ok(None);
        }
        let volumes: Vec<_> = engine.output(&["volume", "ls", "--quiet"]).await?.lines().map(str::to_owned).collect();
        let containers = inspect(engine, &format!("label=com.docker.compose.project={project}")).await?;
        let has_project = !containers.is_empty() || volumes.iter().any(|name| name.starts_with(&format!("{project}_")));
        Ok(Some(Self { engine, volumes, containers, has_project }))
    }

    pub(super) fn has_project(&self) -> bool {
        self.has_project
    }

    /// Returns the engine's volume for a source. An anonymous one is known only while its container exists.
    pub(super) fn volume(&self, source: &DataSource) -> Option<LocalData> {
        let name = match source {
            DataSource::Named(name) => self.volumes.iter().find(|known| *known == name)?.as_str(),
            DataSource::Anonymous { service, target } => {
                let own = self.containers.iter().filter(|container| {
                    let labels = &container["Config"]["Labels"];
                    labels["com.docker.compose.service"] == *service && labels["com.docker.compose.oneoff"] != "True"
                });
                own.flat_map(mounts).find(|mount| mount["Destination"] == *target)?["Name"].as_str()?
            }
            DataSource::Directory(_) => return None,
        };
        Some(LocalData::Volume(self.engine, name.to_owned()))
    }

    /// Fails if any container may write to data while it is copied.
    pub(super) async fn check_unused(&self, all: impl Iterator<Item = &LocalData>) -> Result<(), Error> {
        let engine = self.engine;
        let running = inspect(engine, "status=running").await.map_err(Error::Copy)?;
        for data in all {
            let is_it = |mount: &Value| match data {
                LocalData::Volume(owner, name) => *owner == engine && mount["Name"] == *name,
                LocalData::Directory(_, path) => {
                    mount["Source"].as_str().is_some_and(|source| Path::new(source).starts_with(path))
                }
            };
            if let Some(writer) =
                running.iter().find(|container| mounts(container).any(|mount| mount["RW"] == true && is_it(mount)))
            {
                let name = writer["Name"].as_str().unwrap_or_default().trim_start_matches('/');
                return Err(Error::Copy(format!(
                    "{name} still runs and writes to {data}: run `{engine} compose stop` first"
                )));
            }
        }
        Ok(())
    }
}

/// Returns the containers that match a filter.
async fn inspect(engine: Engine, filter: &str) -> Result<Vec<Value>, String> {
    let ids = engine.output(&["ps", "--all", "--quiet", "--filter", filter]).await?;
    if ids.trim().is_empty() {
        return Ok(Vec::new());
    }
    let arguments: Vec<_> = ["container", "inspect"].into_iter().chain(ids.split_whitespace()).collect();
    serde_json::from_str(&engine.output(&arguments).await?).map_err(|error| format!("{engine}: {error}"))
}

fn mounts(container: &Value) -> impl Iterator<Item = &Value> {
    container["Mounts"].as_array().into_iter().flatten()
}

impl LocalData {
    pub(super) fn directory(path: &Path, engines: &[EngineData], is_readable: bool) -> Self {
        let user = engines.iter().find(|engine| engine.has_project).or(engines.first().filter(|_| !is_readable));
        Self::Directory(user.map(|user| user.engine), path.to_owned())
    }

    /// Calls `consume` with a tar archive of the data, and with a future that tells after its end whether it is whole.
    pub(super) async fn read<T>(
        &self,
        consume: impl AsyncFnOnce(File, Completion) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (engine, directory) = match self {
            Self::Volume(Engine::Docker, name) => {
                return self.read_mounted(&format!("{name}:/data:ro,nocopy"), consume).await;
            }
            Self::Directory(Some(Engine::Docker), path) => {
                return self.read_mounted(&format!("{}:/data:ro", path.display()), consume).await;
            }
            Self::Volume(engine, name) => {
                let path = engine.output(&["volume", "inspect", "--format={{.Mountpoint}}", name]).await;
                (Some(*engine), PathBuf::from(path.map_err(Error::Copy)?.trim_end()))
            }
            Self::Directory(engine, path) => (*engine, path.clone()),
        };
        let mut tar = Command::new("tar");
        if let Some(rootless) = engine.filter(|_| !rustix::process::geteuid().is_root()) {
            tar = rootless.command();
            tar.args(["unshare", "tar"]);
        }
        let (file, completion) = stream(tar.args(["-cf", "-", "-C"]).arg(directory).arg("."))?;
        interruptible(consume(file, completion)).await
    }

    async fn read_mounted<T>(
        &self,
        mount: &str,
        consume: impl AsyncFnOnce(File, Completion) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let engine = Engine::Docker;
        let name = format!("warren-import-{:016x}", rand::random::<u64>());
        let image = format!("localhost/{name}");
        let copy = async {
            let failed = |why: String| Error::Copy(format!("cannot read {self}: {why}"));
            let imported = engine.command().args(["import", "-", &image]).stdin(empty_archive()?).output().await;
            engine.outcome(imported).map_err(failed)?;
            engine
                .run(&["create", "--name", &name, "--network=none", "--volume", mount, &image, "none"])
                .await
                .map_err(failed)?;
            let (file, completion) = stream(engine.command().args(["cp", &format!("{name}:/data/."), "-"]))?;
            consume(file, completion).await
        };
        let outcome = interruptible(copy).await;
        // Either may not have been created.
        let _ = engine.run(&["rm", &name]).await;
        let _ = engine.run(&["rmi", &image]).await;
        outcome
    }
}

impl fmt::Display for LocalData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(engine, name) => write!(f, "{engine}'s volume {name}"),
            Self::Directory(_, path) => path.display().fmt(f),
        }
    }
}

/// Whether the program that has written an archive has succeeded.
type Completion = LocalBoxFuture<'static, io::Result<()>>;

/// Starts a program, and returns its output. Its errors go to the user.
fn stream(command: &mut Command) -> io::Result<(File, Completion)> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let output: OwnedFd = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?.into_owned_fd()?;
    let completion = async move {
        let status = child.wait().await?;
        if status.success() { Ok(()) } else { Err(io::Error::other(format!("reading it failed ({status})"))) }
    };
    Ok((output.into(), completion.boxed_local()))
}

fn empty_archive() -> io::Result<File> {
    let mut file = tar::Builder::new(tempfile::tempfile()?).into_inner()?;
    file.rewind()?;
    Ok(file)
}
