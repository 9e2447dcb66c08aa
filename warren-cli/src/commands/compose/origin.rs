//! Tells a project from an unrelated one with the same name, which is often just that of its directory.

use std::{
    io::{self, IsTerminal as _},
    path::Path,
    process::{Command, Stdio},
};

use clap::Args;
use tonic::Status;
use warren_compose_file::Project;
use warren_proto::v1::StackOrigin;

use super::deployed::Deployed;
use crate::{error::Error, output};

/// Most root commits and remotes that count, of each.
const MAX_IDS: usize = 8;

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct OriginArguments {
    /// Go on without a question, also if the project was deployed from an unrelated directory. A script needs it to
    /// delete the data of such a project.
    #[arg(long, short)]
    yes: bool,
}

/// What a command does to a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// It only shows what it would do.
    DryRun,
    KeepsData,
    DeletesData,
}

impl Effect {
    pub(super) fn new(dry_run: bool, deletes_data: bool) -> Self {
        match (dry_run, deletes_data) {
            (true, _) => Self::DryRun,
            (false, false) => Self::KeepsData,
            (false, true) => Self::DeletesData,
        }
    }
}

impl OriginArguments {
    /// As with `--yes`.
    pub(super) const AGREED: Self = Self { yes: true };

    /// Warns if a stack is from elsewhere, and asks at a terminal. Its data is deleted only with the user's consent.
    /// Returns the origin to record, if there is a new one.
    pub(super) fn check(
        self,
        project: &Project,
        deployed: &Deployed,
        effect: Effect,
    ) -> Result<Option<StackOrigin>, Error> {
        let own = of(&project.directory);
        let Some(known) = &deployed.origin else { return Ok(Some(own)) };
        if are_related(known, &own) {
            // The directory may have become a repository, or got a remote.
            return Ok(Some(own).filter(|own| known.ids.iter().all(|id| own.ids.contains(id))));
        }

        output::warn(&format!(
            "project {} was deployed from {}, and this command acts on those services and volumes: \
             for a separate project, use `-p NAME`; if it has moved here, run `warren compose up --yes`",
            project.name, known.description
        ));
        let is_confirmed = effect != Effect::DryRun && self.confirm()?;
        if effect == Effect::DeletesData && !is_confirmed {
            let why = "nothing was changed: to delete the data of a project from another directory, add --yes";
            return Err(Status::failed_precondition(why).into());
        }
        Ok(is_confirmed.then_some(own))
    }

    /// Returns whether the user has agreed, and fails if they refuse. A script without `--yes` has done neither.
    pub(super) fn confirm(self) -> Result<bool, Error> {
        if !self.can_ask() {
            return Ok(self.yes);
        }
        eprint!("Go on? [y/N] ");
        let answer = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(true),
            _ => Err(Status::failed_precondition("nothing was changed").into()),
        }
    }

    pub(super) fn can_ask(self) -> bool {
        !self.yes && io::stdin().is_terminal() && io::stderr().is_terminal()
    }
}

/// Whether a project was deployed from a directory that has nothing to do with this one.
pub(super) fn is_foreign(project: &Project, deployed: &Deployed) -> bool {
    deployed.origin.as_ref().is_some_and(|known| !are_related(known, &of(&project.directory)))
}

fn are_related(one: &StackOrigin, other: &StackOrigin) -> bool {
    one.ids.iter().any(|id| other.ids.contains(id))
}

/// A directory is the same as itself, and as that path in any checkout of its repository.
fn of(directory: &Path) -> StackOrigin {
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let machine = machine();
    let description = format!("{machine}:{}", directory.display());
    let mut ids = vec![description.clone()];
    if let [top, prefix] = &git(&directory, &["rev-parse", "--show-toplevel", "--show-prefix"])[..] {
        let mut repositories = git(&directory, &["rev-list", "--max-parents=0", "HEAD"]);
        // A shallow clone lacks the root commit. Its remote may be this directory.
        let remotes = git(&directory, &["config", "--get-regexp", r"^remote\..*\.url$"]);
        let urls = remotes.iter().filter_map(|line| Some(line.split_once(' ')?.1));
        repositories.extend(urls.chain([top.as_str()]).map(|url| repository_name(url, &machine)));
        ids.extend(repositories.iter().map(|repository| format!("{repository} {prefix}")));
    }
    StackOrigin { description, ids: ids.iter().map(|id| warren_image::digest(id.as_bytes())).collect() }
}

/// Returns this machine's hostname.
pub(super) fn machine() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the first lines of git's output; none without git, or outside of a repository.
fn git(directory: &Path, arguments: &[&str]) -> Vec<String> {
    let output = Command::new("git").args(arguments).current_dir(directory).stdin(Stdio::null()).output();
    let stdout = output.ok().filter(|output| output.status.success()).map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&stdout).lines().take(MAX_IDS).map(str::to_owned).collect()
}

/// Returns the host and the path in a remote's URL, which are the same over SSH and HTTPS.
pub(super) fn repository_name(url: &str, machine: &str) -> String {
    let (host, path) = match url.split_once("://") {
        Some((_, rest)) => rest.split_once('/').unwrap_or((rest, "")),
        None => url.split_once(':').unwrap_or(("", url)),
    };
    let host = host
        .rsplit('@')
        .next()
        .and_then(|host| host.split(':').next())
        .filter(|host| !host.is_empty())
        .unwrap_or(machine);
    format!("{host}/{}", path.trim_matches('/').trim_end_matches(".git")).to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_has_one_name() {
        for url in [
            "git@example.com:A/shop.git",
            "https://ci:token@example.com/a/shop/",
            "ssh://git@example.com:22/a/shop.git",
        ] {
            assert_eq!(repository_name(url, "laptop"), "example.com/a/shop");
        }
    }
}
