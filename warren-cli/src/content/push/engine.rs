//! The user's Docker, Podman or Buildah. They are run as programs, so that their contexts and settings apply.

use std::{
    env, fmt, io,
    process::{Output, Stdio},
};

use clap::ValueEnum;
use tokio::process::Command;
use warren_image::Archive;
use warren_spec::ImageName;

use super::plan::PlannedImage;
use crate::error::Error;

/// A program that builds and stores images, in the order in which they are tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Engine {
    Docker,
    Podman,
    Buildah,
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Buildah => "buildah",
        })
    }
}

impl Engine {
    pub(crate) fn command(self) -> Command {
        let mut command = Command::new(self.to_string());
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Runs the program without showing its output. The error names the program and the cause.
    pub(crate) async fn run(self, arguments: &[&str]) -> Result<(), String> {
        self.output(arguments).await.map(drop)
    }

    /// Like [`Self::run`], but returns what it has printed.
    pub(crate) async fn output(self, arguments: &[&str]) -> Result<String, String> {
        self.outcome(self.command().args(arguments).output().await)
    }

    /// Whether it is `docker`, and that is only the script of the package podman-docker.
    pub(crate) async fn is_podman_in_disguise(self) -> bool {
        self == Self::Docker && self.output(&["--version"]).await.is_ok_and(|version| version.starts_with("podman"))
    }

    /// Checks that it has an image.
    pub(crate) async fn look_up(self, image: &str) -> Result<(), String> {
        self.run(&["inspect", "--type", "image", "--", image]).await
    }

    /// Copies an image to a temporary file. It is to be pushed as `name`.
    pub(crate) async fn export(self, image: &str, name: &ImageName) -> Result<PlannedImage, Error> {
        // In Docker's format, layers are not compressed again, and the configuration keeps its HEALTHCHECK.
        let arguments: &[&str] = match self {
            Self::Docker => &["save", "--", image],
            Self::Podman => &["save", "--quiet", "--format", "docker-archive", "--", image],
            Self::Buildah => &["push", "--quiet", "--", image, "docker-archive:/dev/stdout"],
        };
        let (reader, writer) = io::pipe()?;
        let child = self.command().args(arguments).stdout(writer).stderr(Stdio::piped()).spawn()?;
        let (what, pipe) = (image.to_owned(), std::os::fd::OwnedFd::from(reader).into());
        let opening = tokio::task::spawn_blocking(move || Archive::of_file(&what, pipe));
        let exported = self.outcome(child.wait_with_output().await);
        // If one side of the pipe fails, so does the other.
        let archive = match (opening.await.map_err(io::Error::from)?, exported) {
            (Ok(_) | Err(warren_image::Error::BadImage { .. }), Err(why)) => {
                return Err(Error::Builder(format!("cannot export {image} from {why}")));
            }
            (opened, _) => opened?,
        };
        Ok(PlannedImage::all_in(archive, Some(name)).await?.remove(0).1)
    }

    pub(crate) fn is_installed(self) -> bool {
        // The default is that of execvp(3).
        let path = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
        env::split_paths(&path).any(|directory| directory.join(self.to_string()).exists())
    }

    /// Returns the standard output of a run, or why it has failed.
    pub(crate) fn outcome(self, output: io::Result<Output>) -> Result<String, String> {
        let why = match output {
            Ok(output) if output.status.success() => return Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            Ok(output) => match String::from_utf8_lossy(&output.stderr).trim().lines().next_back() {
                Some(line) => line.trim_start_matches("Error: ").to_owned(),
                None => output.status.to_string(),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => "not installed".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(format!("{self}: {why}"))
    }
}
