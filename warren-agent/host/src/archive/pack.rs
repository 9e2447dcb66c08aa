//! Writes a directory, which may change meanwhile, as an archive.

use std::{
    collections::HashMap,
    fs::{File, Metadata},
    io::{self, Read as _, Seek as _, Write},
    ops::Range,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use rustix::{
    fs::{
        Dir, FileType, Mode, OFlags, ResolveFlags, SeekFrom, Timespec, getxattr, listxattr, open, openat2, readlinkat,
        seek,
    },
    io::Errno,
};

use super::{
    FileWarnings, SELINUX_LABEL, about,
    entry::{MAX_EXTENTS, TarEntry, TarKind, stored_size},
    invalid, pinned, too_deep, writer,
};
use crate::walk::{Step, Walk};

/// Linux's limit for the value of an extended attribute, and for the list of a file's names of them.
pub(super) const MAX_XATTR: usize = 64 << 10;

/// Device, inode and change time: a new file may get the inode of a deleted one.
type InodeKey = (u64, u64, (i64, i64));

struct Packer<W> {
    to: W,
    /// Path of the current file in the archive.
    path: Vec<u8>,
    /// First path and number of further names of files with hard links.
    linked: HashMap<InodeKey, (Vec<u8>, u64)>,
    buffer: Vec<u8>,
    warnings: FileWarnings,
}

/// Writes `root` as an archive, and returns warnings. After an error, the archive has no end marker.
pub fn pack(root: &Path, to: impl Write) -> io::Result<Vec<String>> {
    let (linked, warnings) = Default::default();
    let mut packer = Packer { to, path: b".".to_vec(), linked, buffer: vec![0; MAX_XATTR], warnings };
    packer.walk(&File::open(root)?).map_err(|error| about(&packer.path, &error))?;
    writer::end(&mut packer.to)?;
    packer.to.flush()?;
    Ok(packer.warnings.finish())
}

impl<W: Write> Packer<W> {
    fn walk(&mut self, root: &File) -> io::Result<()> {
        let Some(top) = self.add(root)? else { return Ok(()) };
        let mut walk = Walk::new(top);
        while let Some(step) = walk.step()? {
            let Step::Entry = step else { continue };
            self.path = [b"./", walk.path().as_os_str().as_encoded_bytes()].concat();
            match locate(&walk)? {
                Some(_) if walk.is_too_deep() => return Err(too_deep()),
                Some(file) => {
                    if let Some(directory) = self.add(&file)? {
                        walk.enter(directory)?;
                    }
                }
                None => self.warnings.add(&self.path, "was removed before it was read"),
            }
        }
        Ok(())
    }

    /// Writes one file. Returns its listing if it is a directory.
    fn add(&mut self, file: &File) -> io::Result<Option<Dir>> {
        let found = file.metadata()?;
        let reopen = || open(pinned(file), OFlags::RDONLY | OFlags::NOATIME | OFlags::CLOEXEC, Mode::empty());
        let special = match FileType::from_raw_mode(found.mode()) {
            FileType::Directory => {
                self.path.push(b'/');
                self.begin(file, &found, TarKind::Directory)?;
                return Ok(Some(Dir::new(reopen()?)?));
            }
            FileType::RegularFile => None,
            FileType::Symlink => Some(TarKind::Symlink(readlinkat(file, c"", Vec::new())?.into_bytes())),
            FileType::Fifo => Some(TarKind::Fifo),
            FileType::CharacterDevice if found.rdev() == 0 => Some(TarKind::Whiteout),
            // A socket is useless without its server.
            FileType::Socket => return Ok(None),
            _ => {
                self.warnings.add(&self.path, "device file left out");
                return Ok(None);
            }
        };
        match self.earlier_name(&found).map(TarKind::HardLink).or(special) {
            Some(kind) => self.begin(file, &found, kind)?,
            None => self.add_regular(&reopen()?.into(), &found)?,
        }
        Ok(None)
    }

    fn add_regular(&mut self, mut file: &File, found: &Metadata) -> io::Result<()> {
        let extents = extents(file, found.len())?;
        self.begin(file, found, TarKind::File { size: found.len(), extents: extents.clone() })?;
        for extent in &extents {
            file.seek(io::SeekFrom::Start(extent.start))?;
            // The header has promised this length, even if the file shrinks.
            io::copy(&mut file.chain(io::repeat(0)).take(extent.end - extent.start), &mut self.to)?;
        }
        let after = file.metadata()?;
        if (after.len(), changed_at(&after)) != (found.len(), changed_at(found)) {
            self.warnings.add(&self.path, "changed while it was read");
        }
        writer::pad(&mut self.to, stored_size(&extents))
    }

    fn earlier_name(&mut self, found: &Metadata) -> Option<Vec<u8>> {
        let key = (found.dev(), found.ino(), changed_at(found));
        let known = self.linked.remove(&key);
        let (first, names) = known.as_ref().map_or((&self.path, found.nlink()), |(first, names)| (first, *names));
        if names > 1 {
            self.linked.insert(key, (first.clone(), names - 1));
        }
        known.map(|(first, _)| first)
    }

    fn begin(&mut self, file: &File, found: &Metadata, kind: TarKind) -> io::Result<()> {
        let entry = TarEntry { path: self.path.clone(), ..describe(file, found, kind, &mut self.buffer)? };
        writer::begin(&mut self.to, &entry)
    }
}

/// Returns the entry of a file, without a path. `buffer` has room for an extended attribute.
pub(super) fn describe(file: &File, found: &Metadata, kind: TarKind, buffer: &mut [u8]) -> io::Result<TarEntry> {
    Ok(TarEntry {
        path: Vec::new(),
        kind,
        mode: found.mode() & 0o7777,
        uid: found.uid(),
        gid: found.gid(),
        modified: Timespec { tv_sec: found.mtime(), tv_nsec: found.mtime_nsec() },
        accessed: Timespec { tv_sec: found.atime(), tv_nsec: found.atime_nsec() },
        xattrs: xattrs(&pinned(file), buffer)?,
    })
}

fn xattrs(file: &Path, buffer: &mut [u8]) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let names = match listxattr(file, &mut buffer[..]) {
        Err(Errno::NOTSUP) => Vec::new(),
        length => buffer[..length?].to_vec(),
    };
    let mut xattrs = Vec::new();
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty() && *name != SELINUX_LABEL) {
        match getxattr(file, name, &mut buffer[..]) {
            Err(Errno::NODATA) => {}
            length => xattrs.push((name.to_vec(), buffer[..length?].to_vec())),
        }
    }
    Ok(xattrs)
}

/// Pins a directory's child without opening it: it may be a link, a pipe or a device by now.
fn locate(walk: &Walk) -> io::Result<Option<File>> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match openat2(walk.parent()?, walk.name(), flags, Mode::empty(), ResolveFlags::NO_XDEV) {
        Err(Errno::NOENT) => Ok(None),
        Err(Errno::XDEV) => Err(invalid("is a mount point: unmount it first")),
        file => Ok(Some(file?.into())),
    }
}

fn changed_at(found: &Metadata) -> (i64, i64) {
    (found.ctime(), found.ctime_nsec())
}

/// Returns the parts of a file that are not holes. If there are too many, the last one covers the rest.
fn extents(file: &File, size: u64) -> io::Result<Vec<Range<u64>>> {
    let find = |what| match seek(file, what) {
        Err(Errno::NXIO) => Ok(size),
        found => found.map(|offset| offset.min(size)),
    };
    let (mut extents, mut start) = (Vec::new(), find(SeekFrom::Data(0))?);
    while start < size {
        // The writer adds an extent of its own.
        let end = if extents.len() + 2 < MAX_EXTENTS { find(SeekFrom::Hole(start))? } else { size };
        extents.push(start..end);
        start = find(SeekFrom::Data(end))?;
    }
    Ok(extents)
}
