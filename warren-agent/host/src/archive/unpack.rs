//! Extracts an archive into a directory that nothing else can reach.

use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    io::{self, BufReader, Read, Seek as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{PermissionsExt as _, chown, symlink},
    },
    path::Path,
};

use rustix::{
    fs::{
        AtFlags, CWD, FileType, Mode, OFlags, Timestamps, XattrFlags, fchmod, linkat, mkdirat, mknodat, openat,
        removexattr, setxattr, utimensat,
    },
    io::Errno,
};

use super::{
    FileWarnings, MAX_DEPTH, SELINUX_LABEL, about,
    entry::{TarEntry, TarKind},
    invalid, pinned,
    reader::TarReader,
    shown, too_deep,
};

/// Extracts an archive, plain or compressed, into `root`, and returns warnings. Reads `from` to its end.
pub fn unpack(from: impl Read, root: &Path) -> io::Result<Vec<String>> {
    let root = File::open(root)?;
    let mut archive = TarReader::new(BufReader::with_capacity(64 << 10, decompressed(from)?));
    let mut warnings = FileWarnings::default();
    while let Some(entry) = archive.next_entry(&mut warnings)? {
        extract(&root, &entry, &mut archive).map_err(|error| about(&entry.path, &error))?;
    }
    Ok(warnings.finish())
}

fn decompressed<'a>(mut from: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut magic = Vec::new();
    from.by_ref().take(4).read_to_end(&mut magic)?;
    let all = io::Cursor::new(magic.clone()).chain(from);
    Ok(match magic[..] {
        [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(all)),
        _ if warren_image::is_zstd(&magic) => Box::new(zstd::Decoder::new(all)?),
        _ => Box::new(all),
    })
}

pub(super) fn extract(root: &File, entry: &TarEntry, content: &mut impl Read) -> io::Result<()> {
    let (parent, name) = resolve(root, &entry.path)?;
    let path = pinned(&parent).join(name);
    // A directory's entry precedes those of its children. Putting its time back after each of them needs no list of all
    // directories.
    let modified = parent.metadata()?.modified()?;
    match create(root, &path, &entry.kind, content) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            // A later entry replaces an earlier one. GNU tar writes a file that it is given twice as a link to itself.
            let is_directory = fs::symlink_metadata(&path)?.is_dir();
            match &entry.kind {
                TarKind::Directory if is_directory => {}
                TarKind::HardLink(target) if components(target).eq(components(&entry.path)) => {}
                kind => {
                    if is_directory { fs::remove_dir(&path) } else { fs::remove_file(&path) }?;
                    create(root, &path, kind, content)?;
                }
            }
        }
        created => created?,
    }
    parent.set_modified(modified)?;
    // A hard link has its attributes already, and may be a name of a symbolic link.
    if matches!(entry.kind, TarKind::HardLink(_)) {
        return Ok(());
    }
    set_attributes(
        &openat(&parent, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?.into(),
        entry,
    )
}

pub(super) fn components(path: &[u8]) -> impl Iterator<Item = &OsStr> {
    path.split(|byte| *byte == b'/').map(OsStr::from_bytes).filter(|name| !name.is_empty() && *name != ".")
}

/// Returns the directory of a path, which is created if necessary, and its last name.
fn resolve<'a>(root: &File, path: &'a [u8]) -> io::Result<(File, &'a OsStr)> {
    let mut names: Vec<_> = components(path).take(MAX_DEPTH + 1).collect();
    if names.len() > MAX_DEPTH {
        return Err(too_deep());
    }
    if names.contains(&OsStr::new("..")) {
        return Err(invalid("a path must not contain \"..\""));
    }
    let last = names.pop().unwrap_or(OsStr::new("."));
    let mut directory = root.try_clone()?;
    for name in names {
        let enter = || openat(&directory, name, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty());
        directory = File::from(match enter() {
            Err(Errno::NOENT) => {
                mkdirat(&directory, name, Mode::RWXU)?;
                let created = enter()?;
                fchmod(&created, Mode::from_raw_mode(0o755))?;
                created
            }
            Err(Errno::NOTDIR | Errno::LOOP) => {
                return Err(invalid(&format!("{} is not a directory, and links are not followed", name.display())));
            }
            entered => entered?,
        });
    }
    Ok((directory, last))
}

/// Creates a file. If `path` exists, even as a link, fails before it reads any content.
fn create(root: &File, path: &Path, kind: &TarKind, content: &mut impl Read) -> io::Result<()> {
    match kind {
        TarKind::File { size, extents } => {
            let mut file = File::create_new(path)?;
            for extent in extents {
                file.seek(io::SeekFrom::Start(extent.start))?;
                io::copy(&mut content.by_ref().take(extent.end - extent.start), &mut file)?;
            }
            file.set_len(*size)
        }
        TarKind::Directory => fs::create_dir(path),
        TarKind::Symlink(target) => symlink(OsStr::from_bytes(target), path),
        TarKind::HardLink(target) => {
            let (directory, name) = resolve(root, target)?;
            Ok(linkat(directory, name, CWD, path, AtFlags::empty())?)
        }
        TarKind::Fifo => Ok(mknodat(CWD, path, FileType::Fifo, Mode::empty(), 0)?),
        TarKind::Whiteout => Ok(mknodat(CWD, path, FileType::CharacterDevice, Mode::empty(), 0)?),
    }
}

/// Sets the owner first, because that clears set-ID bits and capabilities.
pub(super) fn set_attributes(file: &File, entry: &TarEntry) -> io::Result<()> {
    let path = &pinned(file);
    chown(path, Some(entry.uid), Some(entry.gid))?;
    if !matches!(entry.kind, TarKind::Symlink(_)) {
        // The file may have inherited these from its directory.
        for name in [c"system.posix_acl_access", c"system.posix_acl_default"] {
            match removexattr(path, name) {
                Err(Errno::NODATA | Errno::NOTSUP) => {}
                removed => removed?,
            }
        }
        fs::set_permissions(path, Permissions::from_mode(entry.mode))?;
    }
    // The tar of macOS adds attributes for which Linux has no namespace.
    for (name, value) in entry.xattrs.iter().filter(|(name, _)| name != SELINUX_LABEL && !name.starts_with(b"com.")) {
        setxattr(path, &name[..], value, XattrFlags::empty())
            .map_err(|error| io::Error::other(format!("extended attribute {}: {error}", shown(name))))?;
    }
    let times = Timestamps { last_access: entry.accessed, last_modification: entry.modified };
    Ok(utimensat(CWD, path, &times, AtFlags::empty())?)
}
