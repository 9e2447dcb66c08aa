//! A follower's own clone of its branch, in the user's cache directory. It can be deleted at any time.

use std::{
    env,
    fs::{self, File},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use warren_proto::v1;

use super::remote::GitRemote;
use crate::{client::login::failed, commands::compose::origin, error::Error};

/// The most bytes of a commit's subject, and of its author's name.
const MAX_TEXT: usize = 200;

pub(super) struct Checkout {
    remote: GitRemote,
    /// Without its name until the server has said which is its default.
    branch: v1::ProjectBranch,
    /// Has the clone and the lock files.
    home: PathBuf,
    /// The clone. It is named after the repository, and so is a project without a `name`.
    directory: PathBuf,
}

impl Checkout {
    /// `project_directory` is relative to the repository's top. Followers of different stacks get clones of their own.
    pub(super) fn new(
        remote: GitRemote,
        branch: Option<String>,
        project_directory: String,
        stack: Option<String>,
    ) -> Result<Self, Error> {
        let repository = origin::repository_name(&remote.url, &origin::machine());
        let name = repository.rsplit('/').find(|part| !["", ".", ".."].contains(part)).unwrap_or("project").to_owned();
        let branch = v1::ProjectBranch { repository, name: branch.unwrap_or_default(), directory: project_directory };

        let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let cache = cache.or_else(|| Some(env::home_dir()?.join(".cache"))).ok_or(Error::NoHomeDirectory)?;
        let key = warren_image::digest(format!("{branch} for {}", stack.unwrap_or_default()).as_bytes());
        let home = cache.join("warren/follow").join(&key[key.len() - 12..]);
        Ok(Self { remote, branch, directory: home.join("clone").join(name), home })
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the name by which stacks know this follower.
    pub(super) fn follower(&self) -> String {
        format!("{}:{}", origin::machine(), self.home.display())
    }

    /// Waits until no other process of this user follows the branch. None can until the file is closed.
    pub(super) async fn claim(&self) -> Result<File, Error> {
        self.lock_file("follower.lock", "another process of this user follows this branch; waiting until it ends").await
    }

    /// Waits until no other process uses the clone. None can until the file is closed.
    pub(super) async fn lock(&self) -> Result<File, Error> {
        self.lock_file("clone.lock", "another process is deploying this branch; waiting for it").await
    }

    async fn lock_file(&self, name: &str, while_waiting: &str) -> Result<File, Error> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.home).map_err(failed(&self.home))?;
        let path = self.home.join(name);
        let file = File::create(&path).map_err(failed(&path))?;
        if file.try_lock().is_err() {
            eprintln!("{while_waiting}");
            tokio::task::block_in_place(|| file.lock()).map_err(failed(&path))?;
        }
        Ok(file)
    }

    /// Fetches the branch, and makes the files those of its head, whatever they were. Returns that commit.
    pub(super) async fn update(&mut self) -> Result<v1::StackSource, Error> {
        fs::create_dir_all(&self.directory).map_err(failed(&self.directory))?;
        self.local_git(&["init", "--quiet"]).await?;
        // Relative URLs of submodules need the remote, and so does the stack's origin.
        self.local_git(&["config", "--", "remote.origin.url", &self.remote.url]).await?;
        if self.branch.name.is_empty() {
            self.branch.name = self.default_branch().await?;
        }
        let reference = format!("refs/heads/{}", self.branch.name);
        self.git(&["fetch", "--quiet", "--no-recurse-submodules", "origin", &reference]).await?;

        self.local_git(&["checkout", "--quiet", "--force", "-B", "followed", "FETCH_HEAD"]).await?;
        self.local_git(&["clean", "--quiet", "-ffdx"]).await?;
        if self.directory.join(".gitmodules").exists() {
            self.local_git(&["submodule", "--quiet", "sync", "--recursive"]).await?;
            self.git(&["submodule", "--quiet", "update", "--init", "--force", "--recursive"]).await?;
        }

        let described = self.local_git(&["log", "-1", "--no-show-signature", "--format=%H%n%an%n%s"]).await?;
        let mut lines = described.lines().map(|line| line[..line.floor_char_boundary(MAX_TEXT)].to_owned());
        let [id, author, subject] = [(); 3].map(|()| lines.next().unwrap_or_default());
        Ok(v1::StackSource {
            branch: Some(self.branch.clone()),
            commit: Some(v1::Commit { id, subject, author }),
            follower: self.follower(),
            ..Default::default()
        })
    }

    async fn default_branch(&self) -> Result<String, Error> {
        let listed = self.git(&["ls-remote", "--symref", "origin", "HEAD"]).await?;
        let name = listed.lines().find_map(|line| line.strip_prefix("ref: refs/heads/")?.strip_suffix("\tHEAD"));
        let none = || Error::Git(format!("{} has no default branch: push one, or use --branch", self.remote.url));
        name.map(str::to_owned).ok_or_else(none)
    }

    async fn git(&self, arguments: &[&str]) -> Result<String, Error> {
        self.remote.git(&self.directory, arguments).await
    }

    /// Runs a command that needs no server. If it fails, the clone is damaged, as by a crash, and is made anew next time.
    async fn local_git(&self, arguments: &[&str]) -> Result<String, Error> {
        self.git(arguments).await.inspect_err(|_| _ = fs::remove_dir_all(&self.directory))
    }
}
