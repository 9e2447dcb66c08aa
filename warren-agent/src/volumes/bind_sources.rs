//! Creates the directories of bind mounts with `create_source`.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{Mode, OFlags, fchmod, mkdirat, openat},
    io::Errno,
};
use warren_spec::Policy;

/// Creates a directory and its parents if nothing is at `source`, provided that containers may use the result.
pub(crate) fn create_bind_source(source: &Path, policy: &Policy) -> Result<(), String> {
    let failed = |error: io::Error| format!("{} cannot be created on this node: {error}", source.display());
    if source.try_exists().map_err(failed)? {
        return Ok(());
    }
    create_directories(&permitted(source, policy)?).map_err(failed)
}

/// Returns where a path leads, or would once it is created, if containers may use that.
pub(crate) fn permitted(source: &Path, policy: &Policy) -> Result<PathBuf, String> {
    let path = resolved(source);
    // An allowed path may contain links, or be missing too.
    let allowed = policy.allow_host_path.iter().map(|allowed| resolved(Path::new(allowed)).display().to_string());
    let policy = Policy { allow_host_path: allowed.collect(), ..policy.clone() };
    policy.host_path(&path.to_string_lossy()).map_err(|not| format!("{} of this node {not}", path.display()))?;
    Ok(path)
}

/// Resolves the links in the part of a path that exists.
pub(crate) fn resolved(path: &Path) -> PathBuf {
    let from = |ancestor: &Path| Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?));
    path.ancestors().find_map(from).as_deref().unwrap_or(path).components().collect()
}

/// Follows no link, because a container may have made one since the path was checked.
pub(crate) fn create_directories(path: &Path) -> io::Result<()> {
    let mut directory = File::open("/")?;
    for name in path.iter().skip(1) {
        if name == ".." {
            return Err(Errno::INVAL.into());
        }
        let mode = Mode::from_raw_mode(0o755);
        let is_new = match mkdirat(&directory, name, mode) {
            Err(Errno::EXIST) => false,
            created => created.map(|()| true)?,
        };
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        directory = openat(&directory, name, flags, Mode::empty())?.into();
        if is_new {
            // Whatever the agent's umask is.
            fchmod(&directory, mode)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn sources_are_created_only_within_the_policy() {
        let directory = tempfile::tempdir().expect("a directory");
        let at = |path: &str| directory.path().join(path);
        let policy = Policy { allow_host_path: vec![at("allowed").display().to_string()], ..Policy::default() };
        assert_eq!(create_bind_source(&at("allowed/a/b"), &policy), Ok(()));
        assert!(at("allowed/a/b").is_dir());
        fs::write(at("allowed/file"), "").expect("written");
        assert_eq!(create_bind_source(&at("allowed/file"), &policy), Ok(()));

        symlink("..", at("allowed/up")).expect("linked");
        symlink("../other", at("allowed/dangling")).expect("linked");
        for source in ["other", "allowed/up/other", "allowed/dangling", "allowed/dangling/a", "allowed/x/../../other"] {
            assert!(create_bind_source(&at(source), &policy).is_err(), "{source}");
            assert!(!at("other").exists(), "{source}");
        }
    }
}
