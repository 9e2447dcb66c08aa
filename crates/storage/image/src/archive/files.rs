//! Random access to the files in a tar archive or a directory. An archive that is compressed or comes from a pipe can
//! only be read in order, so its files are copied to a temporary file first.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, BufReader, Read, Seek as _},
    os::{fd::AsFd as _, unix::fs::FileTypeExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{Error, MAX_DOCUMENT, Member};

/// Maximum number of files, which is more than a thousand images have.
const MAX_FILES: usize = 100_000;

/// The files of an archive, by their paths.
#[derive(Debug, Default)]
pub(super) struct Files {
    name: String,
    /// Where the files are, if the archive is unpacked.
    directory: Option<PathBuf>,
    members: HashMap<PathBuf, Member>,
    /// Docker stores a layer once, and links to it wherever else it occurs.
    links: HashMap<PathBuf, PathBuf>,
}

impl Files {
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let failed = |cause| Error::Io { action: "reading", path: path.to_owned(), cause };
        let name = path.display().to_string();
        if name == "-" {
            Self::of_file("standard input", io::stdin().as_fd().try_clone_to_owned().map_err(failed)?.into())
        } else if path.is_dir() {
            Ok(Self { name, directory: Some(path.to_owned()), ..Self::default() })
        } else {
            Self::of_file(&name, File::open(path).map_err(failed)?)
        }
    }

    pub(super) fn of_file(name: &str, file: File) -> Result<Self, Error> {
        let mut archive = Self { name: name.to_owned(), ..Self::default() };
        let failed = |cause| Error::Io { action: "reading", path: name.into(), cause };
        let file = Arc::new(file);
        let kind = file.metadata().map_err(failed)?.file_type();
        if !(kind.is_file() || kind.is_fifo() || kind.is_socket()) {
            return Err(archive.bad("it is not a regular file or a pipe"));
        }
        let mut magic = Vec::new();
        (&*file).take(4).read_to_end(&mut magic).map_err(failed)?;
        let stream = BufReader::new(magic.as_slice().chain(&*file));
        let unsupported = |tool| format!("it is compressed with {tool}: use `{tool} -dc FILE | warren image ... -`");
        match magic.as_slice() {
            [] => return Err(archive.bad("it is empty")),
            [0x1f, 0x8b, ..] => archive.spool(flate2::bufread::MultiGzDecoder::new(stream))?,
            #[cfg(not(feature = "zstd"))]
            start if is_zstd(start) => return Err(archive.bad(unsupported("zstd"))),
            #[cfg(feature = "zstd")]
            start if is_zstd(start) => archive.spool(zstd::Decoder::with_buffer(stream).map_err(failed)?)?,
            [0xfd, b'7', b'z', b'X'] => return Err(archive.bad(unsupported("xz"))),
            [b'B', b'Z', b'h', _] => return Err(archive.bad(unsupported("bzip2"))),
            _ if !kind.is_file() => archive.spool(stream)?,
            _ => {
                (&*file).rewind().map_err(failed)?;
                let mut tar = tar::Archive::new(&*file);
                archive.list(tar.entries_with_seek(), &file, |entry| Ok(entry.raw_file_position()))?;
            }
        }
        Ok(archive)
    }

    fn spool(&mut self, stream: impl Read) -> Result<(), Error> {
        /// Most that is read after the archive's end, so that the writer of a pipe can finish its padding.
        const MAX_PADDING: u64 = 1 << 20;
        let directory = temporary_directory();
        let failed = |cause| Error::Io { action: "extracting the archive to", path: directory.clone(), cause };
        let file = Arc::new(tempfile::tempfile_in(&directory).map_err(failed)?);
        let mut tar = tar::Archive::new(stream);
        self.list(tar.entries(), &file, |entry| {
            if !has_room(&file, entry.size()) {
                return Err(Error::NoRoom(format!("{} is too full to extract it: set TMPDIR", directory.display())));
            }
            let offset = (&*file).stream_position().map_err(failed)?;
            io::copy(&mut BufReader::with_capacity(128 << 10, entry), &mut &*file).map_err(failed)?;
            Ok(offset)
        })?;
        io::copy(&mut tar.into_inner().take(MAX_PADDING), &mut io::sink()).map_err(|error| self.bad(error))?;
        Ok(())
    }

    /// Adds the entries of a tar archive. `locate` returns the offset of an entry's content in `file`.
    fn list<'a, R: Read>(
        &mut self,
        entries: io::Result<tar::Entries<'a, R>>,
        file: &Arc<File>,
        locate: impl Fn(&mut tar::Entry<'a, R>) -> Result<u64, Error>,
    ) -> Result<(), Error> {
        let name = self.name.clone();
        // The library's message would quote the file's bytes.
        let invalid = |_: io::Error| Error::bad_image(&name, "it is not a tar archive, or is truncated");
        for (count, entry) in entries.map_err(invalid)?.enumerate() {
            if count == MAX_FILES {
                return Err(self.bad(format!("it has more than {MAX_FILES} files")));
            }
            let mut entry = entry.map_err(invalid)?;
            let path = normalized(&entry.path().map_err(invalid)?);
            let kind = entry.header().entry_type();
            if kind.is_file() {
                let member = Member::stored(Arc::clone(file), locate(&mut entry)?, entry.size());
                self.members.insert(path, member);
            } else if let Some(target) = entry.link_name().map_err(invalid)? {
                let target = if kind.is_symlink() { path.with_file_name(&*target) } else { target.into_owned() };
                self.links.insert(path, normalized(&target));
            }
        }
        Ok(())
    }

    /// Returns what messages call the archive.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn bad(&self, why: impl ToString) -> Error {
        Error::bad_image(&self.name, why)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        !matches!(self.member(name), Err(Error::BadImage { .. }))
    }

    pub(super) fn member(&self, name: &str) -> Result<Member, Error> {
        let path = normalized(Path::new(name));
        let member = self.members.get(&path).or_else(|| self.members.get(self.links.get(&path)?));
        if let Some(member) = member {
            return Ok(member.clone());
        }
        let path = self.directory.as_ref().map(|directory| directory.join(path)).filter(|path| path.is_file());
        let path = path.ok_or_else(|| self.bad(format!("{name} is missing")))?;
        File::open(&path).and_then(Member::of_file).map_err(|cause| Error::Io { action: "reading", path, cause })
    }

    pub(super) fn insert(&mut self, name: &str, member: Member) {
        self.members.insert(name.into(), member);
    }

    /// Reads a manifest, index or configuration.
    pub(super) fn read(&self, name: &str) -> Result<Vec<u8>, Error> {
        let mut member = self.member(name)?;
        if member.size() > MAX_DOCUMENT {
            return Err(self.bad(format!("{name} is too large")));
        }
        let mut bytes = Vec::new();
        member.read_to_end(&mut bytes).map_err(|error| self.bad(error))?;
        Ok(bytes)
    }
}

/// Returns the directory for large temporary files. By default it is not /tmp, which is often in memory.
#[must_use]
pub fn temporary_directory() -> PathBuf {
    std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into()).into()
}

/// Whether a file can grow by `bytes` and leave 200 MiB, or a tenth of a small file system, to others.
fn has_room(file: &File, bytes: u64) -> bool {
    rustix::fs::fstatvfs(file).map_or(true, |found| {
        let [free, all] = [found.f_bavail, found.f_blocks].map(|blocks| blocks.saturating_mul(found.f_frsize));
        free.saturating_sub(bytes) >= (all / 10).min(200 << 20)
    })
}

/// Resolves `.` and `..` in a path, relative to the archive's root.
fn normalized(path: &Path) -> PathBuf {
    warren_spec::from_root(path).iter().skip(1).collect()
}

/// Whether four bytes begin a zstd frame: one with data, or a skippable one, as from pzstd (RFC 8878, section 3.1).
#[must_use]
pub fn is_zstd(magic: &[u8]) -> bool {
    matches!(magic, [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18])
}

#[cfg(feature = "zstd")]
#[cfg(test)]
mod tests {
    use super::Files;

    #[test]
    fn the_frames_of_pzstd_are_read() {
        let mut header = tar::Header::new_gnu();
        header.set_size(4);
        let mut builder = tar::Builder::new(Vec::<u8>::new());
        builder.append_data(&mut header, "file", b"text".as_slice()).expect("appended");

        let mut archive = Vec::<u8>::new();
        for part in builder.into_inner().expect("finished").chunks(514) {
            archive.extend_from_slice(&[0x50, 0x2a, 0x4d, 0x18, 4, 0, 0, 0, 1, 2, 3, 4]);
            archive.extend(zstd::encode_all(part, 1).expect("compressed"));
        }
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), archive).expect("written");
        assert_eq!(Files::open(file.path()).expect("opened").read("file").expect("read"), b"text");
    }
}
