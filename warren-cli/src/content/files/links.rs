//! Where absolute paths lead.

use std::{
    fs, io,
    path::{Component, Path, PathBuf},
};

use rustix::io::Errno;

/// Most links that are followed for one path, as in Linux.
const MAX_LINKS: u32 = 40;

/// Resolves the links in a path. Unlike [`fs::canonicalize`], it also tells where a missing file would be.
pub(super) fn resolve(path: &Path) -> io::Result<PathBuf> {
    let mut resolved = PathBuf::new();
    follow(&mut resolved, path, &mut 0)?;
    Ok(resolved)
}

fn follow(at: &mut PathBuf, path: &Path, links: &mut u32) -> io::Result<()> {
    for component in path.components() {
        *at = warren_spec::normalize(&at.join(component));
        match fs::symlink_metadata(&at) {
            Ok(found) if found.is_symlink() => {
                *links += 1;
                if *links > MAX_LINKS {
                    return Err(Errno::LOOP.into());
                }
                let target = fs::read_link(&at)?;
                at.pop();
                follow(at, &target, links)?;
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn common_ancestor(one: &Path, other: &Path) -> PathBuf {
    one.iter().zip(other).take_while(|(one, other)| one == other).map(|(name, _)| name).collect()
}

/// Returns the way from a directory to a path.
pub(super) fn relative(from: &Path, to: &Path) -> PathBuf {
    if from == to {
        return ".".into();
    }
    let common = common_ancestor(from, to).iter().count();
    from.components().skip(common).map(|_| Component::ParentDir).chain(to.components().skip(common)).collect()
}
