//! Carries what containers have written from one checkout to another.
//!
//! A new checkout gets hard links to the files of the old one, so while old and new containers overlap, both see what is
//! written *into* a file. What is left for the old one's end are the files that it has created, replaced or deleted
//! since. A file that the project has changed is the project's.

use std::{
    collections::HashSet,
    fs::{self, Metadata},
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::SystemTime,
};

use super::{
    checkout::{Checkout, Fingerprint, identity, key, stamp},
    kinds,
    tree::{Existing, Listing, Tree, unless_conflict},
};

/// Gives a checkout that no container has had the files of an earlier one.
pub(super) fn fork(old: &mut Checkout, new: &mut Checkout) -> io::Result<()> {
    let listing = old.tree.list()?;
    for (path, unpacked) in new.tree.list()?.iter().rev() {
        let is_deleted = listing.get(path).is_none_or(|found| found.is_dir() != unpacked.is_dir());
        if is_deleted && old.version(path) == new.version(path) {
            unless_conflict(new.tree.remove(path))?;
        }
    }

    let has_new_owner = old.record.owner != new.record.owner;
    for (path, found) in &listing {
        // A file has one owner, and the old container may need it for a while.
        let needs_own = has_new_owner && found.is_file() && !old.is_written(path, found);
        if needs_own || kinds::is_of_a_process(path, found) || is_outdated(old, new, path, found) {
            continue;
        }
        if unless_conflict(put(&old.tree, &listing, &new.tree, path, Existing::Replace))?.is_none() {
            continue;
        }
        hand_over(old, new, path, found)?;
        new.take_stamp(path, old);
        new.record.shared.insert(identity(path, found), stamp(found));
    }

    // A third checkout may not know yet what the old one has deleted.
    let present: HashSet<_> = listing.iter().map(|(path, found)| identity(path, found)).collect();
    new.record.shared.extend(old.record.shared.iter().filter(|(file, _)| !present.contains(*file)));
    old.record.shared.extend(&new.record.shared);
    Ok(())
}

/// Applies the changes in a checkout that has no container any more to one that goes on. A written file that has no
/// place there is put into the directory `displaced`.
pub(super) fn merge(ended: &Checkout, heir: &Checkout, displaced: &Path) -> io::Result<()> {
    let listing = ended.tree.list()?;
    let mut present = heir.tree.list()?;
    let is_mounted = |path: &Path| heir.record.mount_points.contains(path);
    let ended_had = |path: &Path, found: &Metadata| ended.record.shared.contains_key(&identity(path, found));

    let is_deleted = |path: &Path, found: &Metadata| {
        ended_had(path, found) && listing.get(path).is_none_or(|now| now.is_dir() != found.is_dir())
    };
    let deleted: Vec<_> = present.extract_if(.., |path, found| is_deleted(path, found) && !is_mounted(path)).collect();
    for (path, found) in deleted.iter().rev() {
        if ended.is_rewritten(path, found) {
            set_aside(&heir.tree, path, found, displaced)?;
        }
        unless_conflict(heir.tree.remove(path))?;
    }

    for (path, found) in &listing {
        let own = identity(path, found);
        let rival = present.get(path);
        if rival.is_some_and(|rival| identity(path, rival) == own) {
            hand_over(ended, heir, path, found)?;
            continue;
        }
        // The heir had it, and has replaced or deleted it.
        let is_dropped = heir.record.shared.contains_key(&own);
        if is_dropped && !heir.is_rewritten(path, found) {
            continue;
        }
        let is_written = ended.is_written(path, found);
        let is_new_directory = found.is_dir() && ended.version(path).is_none();
        if !is_written && !is_new_directory {
            continue;
        }
        let existing = match rival {
            _ if is_outdated(ended, heir, path, found) || is_mounted(path) => None,
            None => (!is_dropped).then_some(Existing::Keep),
            Some(rival) if ended_had(path, rival) && !ended.is_rewritten(path, rival) => Some(Existing::Replace),
            Some(rival) if !heir.is_written(path, rival) => Some(Existing::Replace),
            // Both have written it: as in one directory, the later write counts.
            Some(rival) if is_written && rival.modified()? < found.modified()? => {
                set_aside(&heir.tree, path, rival, displaced)?;
                Some(Existing::Replace)
            }
            Some(_) => None,
        };
        let is_placed = match existing {
            Some(existing) => unless_conflict(put(&ended.tree, &listing, &heir.tree, path, existing))?.is_some(),
            None => false,
        };
        if is_placed {
            hand_over(ended, heir, path, found)?;
        } else if is_written {
            set_aside(&ended.tree, path, found, displaced)?;
        }
    }
    heir.tree.sync()
}

/// Keeps what was written to a checkout that a restored one replaces. Files that are new `since` the backup are added
/// to that. The others would undo a deletion, or mix two databases, and are put at `displaced`.
pub(super) fn rescue(former: &Checkout, restored: &Checkout, since: SystemTime, displaced: &Path) -> io::Result<()> {
    let listing = former.tree.list()?;
    let present = restored.tree.list()?;
    let markers = listing.keys().filter(|path| kinds::marks_a_database(path));
    let databases: Vec<_> = markers.filter_map(|marker| marker.parent()).collect();
    for (path, found) in listing.iter().filter(|(path, found)| former.is_written(path, found)) {
        if present.get(path).is_some_and(|rival| stamp(rival) == stamp(found)) {
            continue;
        }
        let is_database =
            kinds::is_of_a_database(path) || databases.iter().any(|directory| path.starts_with(directory));
        let may_stay = found.modified()? >= since && !is_database;
        if !may_stay || unless_conflict(put(&former.tree, &listing, &restored.tree, path, Existing::Keep))?.is_none() {
            displaced.parent().map(fs::create_dir_all).transpose()?;
            put(&former.tree, &listing, &Tree::at(displaced)?, path, Existing::Keep)?;
        }
    }
    Ok(())
}

/// Adds the files of a checkout to a volume's directory, which need not exist. What the volume has stays as it is.
/// `given` collects the paths, so that another call brings back nothing that was deleted in the volume.
pub(super) fn fill(checkout: &Checkout, volume: &Path, given: &mut HashSet<Fingerprint>) -> io::Result<()> {
    let listing = checkout.tree.list()?;
    if !listing[Path::new("")].is_dir() {
        return Ok(());
    }
    let volume = Tree::at(volume)?;
    for (path, _) in
        listing.iter().filter(|(path, found)| !kinds::is_of_a_process(path, found) && given.insert(key(path)))
    {
        unless_conflict(put(&checkout.tree, &listing, &volume, path, Existing::Keep))?;
    }
    volume.sync()
}

/// Gives a file in `to` to that checkout's user, if it belongs to the one of `from`.
fn hand_over(from: &Checkout, to: &Checkout, path: &Path, found: &Metadata) -> io::Result<()> {
    if from.record.owner != to.record.owner && found.uid() == from.record.owner.0 {
        unless_conflict(to.tree.set_owner(path, to.record.owner))?;
    }
    Ok(())
}

/// Whether the project's change of a path takes precedence over this file in `from`.
fn is_outdated(from: &Checkout, to: &Checkout, path: &Path, found: &Metadata) -> bool {
    let is_replaced = |path: &Path| to.version(path).is_some_and(|new| Some(new) != from.version(path));
    match to.version(path) {
        // It would corrupt another version of its database.
        None if kinds::journaled(path).is_some_and(is_replaced) => true,
        same if same == from.version(path) => false,
        Some(_) => true,
        None => !from.is_written(path, found),
    }
}

/// Puts a listed file or directory into another tree, with the directories above it that are missing there.
fn put(from: &Tree, listing: &Listing, to: &Tree, path: &Path, existing: Existing) -> io::Result<()> {
    let put_one = |path: &Path| match &listing[path] {
        directory if directory.is_dir() => to.put_directory(path, directory),
        _ => to.put_file(path, (from, path), existing),
    };
    match put_one(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let ancestors: Vec<_> = path.ancestors().collect();
            ancestors.into_iter().rev().try_for_each(put_one)
        }
        done => done,
    }
}

fn set_aside(tree: &Tree, path: &Path, found: &Metadata, displaced: &Path) -> io::Result<()> {
    fs::create_dir_all(displaced)?;
    let name = format!("{:016x}-{:.50}", identity(path, found), path.file_name().unwrap_or_default().to_string_lossy());
    unless_conflict(Tree::at(displaced)?.put_file(name.as_ref(), (tree, path), Existing::Keep))?;
    let kept_as = displaced.join(name);
    tracing::warn!(?path, ?kept_as, "another version has replaced a project file that a container had written");
    Ok(())
}
