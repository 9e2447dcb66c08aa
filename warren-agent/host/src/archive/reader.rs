//! Reads tar archives in the formats v7, ustar, GNU and pax, with all of GNU tar's formats for sparse files.

use std::{
    io::{self, BufRead, Read},
    ops::Range,
    str::FromStr,
};

use rustix::fs::Timespec;
use tar::{EntryType, GnuExtSparseHeader, GnuHeader, GnuSparseHeader, Header};

use super::{
    FileWarnings, about,
    entry::{BLOCK, MAX_EXTENSION, MAX_EXTENTS, NANOS, TarEntry, TarKind, XATTR, padding, stored_size},
    invalid,
};

/// Reads entries. After a file's entry, the caller reads its content through [`Read`].
pub(super) struct TarReader<R> {
    from: R,
    position: u64,
}

/// What extension headers say about the next entry.
#[derive(Default)]
struct TarOverrides {
    /// Size of all of these headers' content.
    bytes: u64,
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u64>,
    gid: Option<u64>,
    modified: Option<Timespec>,
    accessed: Option<Timespec>,
    xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    has_text_acl: bool,
    sparse_path: Option<Vec<u8>>,
    sparse_size: Option<u64>,
    /// Offsets and lengths, in turns.
    sparse_map: Vec<u64>,
    is_map_in_content: bool,
}

impl<R: BufRead> Read for TarReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.from.read(buffer)?;
        if length == 0 && !buffer.is_empty() {
            return Err(invalid("the archive is truncated"));
        }
        self.position += length as u64;
        Ok(length)
    }
}

impl<R: BufRead> TarReader<R> {
    pub(super) fn new(from: R) -> Self {
        Self { from, position: 0 }
    }

    /// Returns the next entry, or `None` once the archive has proved complete and its input has ended.
    pub(super) fn next_entry(&mut self, warnings: &mut FileWarnings) -> io::Result<Option<TarEntry>> {
        let mut overrides = TarOverrides::default();
        while let Some(header) = self.header()? {
            let until_nul = |text: Vec<u8>| text.split(|byte| *byte == 0).next().map(<[u8]>::to_vec);
            match header.entry_type().as_byte() {
                b'L' => overrides.path = until_nul(self.extension(&header, &mut overrides.bytes)?),
                b'K' => overrides.link = until_nul(self.extension(&header, &mut overrides.bytes)?),
                b'x' => {
                    let records = self.extension(&header, &mut overrides.bytes)?;
                    overrides.add_records(&records).ok_or_else(|| invalid("the archive has a damaged pax header"))?;
                }
                // A comment on the archive, or its label.
                b'g' => drop(self.extension(&header, &mut 0)?),
                b'V' => {}
                _ => {
                    let mut own = std::mem::take(&mut overrides);
                    let path = own.sparse_path.take().or(own.path.take());
                    let path = path.unwrap_or_else(|| header.path_bytes().into_owned());
                    if own.has_text_acl && !own.xattrs.iter().any(|(name, _)| name.starts_with(b"system.posix_acl")) {
                        warnings.add(&path, "ACL left out: create the archive with --xattrs");
                    }
                    match self.entry(&header, &path, own).map_err(|error| about(&path, &error))? {
                        Some(entry) => return Ok(Some(entry)),
                        None => warnings.add(&path, "device file left out"),
                    }
                }
            }
        }
        self.check_end().map(|()| None)
    }

    fn align(&mut self) -> io::Result<()> {
        let length = padding(self.position);
        self.read_exact(&mut [0; BLOCK][..length])
    }

    /// Reads a header; `None` is the first block of the end marker.
    fn header(&mut self) -> io::Result<Option<Header>> {
        self.align()?;
        let (at, mut header) = (self.position, Header::new_old());
        let damaged = || match at {
            0 => invalid("the input is not a tar archive, plain or compressed with gzip or zstd"),
            _ => invalid(&format!("the archive is damaged at byte {at}")),
        };
        match self.read_exact(header.as_mut_bytes()) {
            Err(error) if at == 0 && error.kind() == io::ErrorKind::InvalidData => return Err(damaged()),
            read => read?,
        }
        if header.as_bytes() == &[0; BLOCK] {
            // A file that a crash has left full of zeros must not empty a volume.
            return if at == 0 { Err(invalid("the archive has no entries")) } else { Ok(None) };
        }
        let stated = header.cksum().ok();
        header.set_cksum();
        if stated == header.cksum().ok() { Ok(Some(header)) } else { Err(damaged()) }
    }

    /// Checks that only zeros follow. Reading them all also makes a decompressor verify its checksum.
    fn check_end(&mut self) -> io::Result<()> {
        let (mut block, mut length) = ([0; BLOCK], BLOCK);
        self.read_exact(&mut block)?;
        while length > 0 {
            if block != [0; BLOCK] {
                return Err(invalid("the archive has data after its end"));
            }
            length = self.from.read(&mut block)?;
        }
        Ok(())
    }

    /// Reads the content of an extension header, and adds its size to `total`.
    fn extension(&mut self, header: &Header, total: &mut u64) -> io::Result<Vec<u8>> {
        let size = header.entry_size()?;
        *total = total.saturating_add(size);
        if *total > MAX_EXTENSION as u64 {
            return Err(invalid(&format!("the archive has a header of more than {MAX_EXTENSION} bytes")));
        }
        let mut content = vec![0; size as usize];
        self.read_exact(&mut content).map(|()| content)
    }

    /// Returns `None` for a device.
    fn entry(&mut self, header: &Header, path: &[u8], mut own: TarOverrides) -> io::Result<Option<TarEntry>> {
        let link = own.link.take().unwrap_or_else(|| header.link_name_bytes().unwrap_or_default().into_owned());
        let kind = match header.entry_type() {
            EntryType::Directory => TarKind::Directory,
            EntryType::Regular if path.ends_with(b"/") => TarKind::Directory,
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => self.file(header, &mut own)?,
            EntryType::Symlink => TarKind::Symlink(link),
            EntryType::Link => TarKind::HardLink(link),
            EntryType::Fifo => TarKind::Fifo,
            EntryType::Char if (header.device_major()?, header.device_minor()?) == (Some(0), Some(0)) => {
                TarKind::Whiteout
            }
            EntryType::Char | EntryType::Block => return Ok(None),
            other => return Err(invalid(&format!("has the unsupported type {:?}", char::from(other.as_byte())))),
        };
        let id = |id: u64| u32::try_from(id).map_err(|_| invalid("has an owner that is out of range"));
        let modified = match own.modified {
            Some(time) => time,
            None => Timespec { tv_sec: header.mtime()?.cast_signed(), tv_nsec: 0 },
        };
        Ok(Some(TarEntry {
            path: path.to_vec(),
            kind,
            mode: header.mode()? & 0o7777,
            uid: id(own.uid.map_or_else(|| header.uid(), Ok)?)?,
            gid: id(own.gid.map_or_else(|| header.gid(), Ok)?)?,
            modified,
            accessed: own.accessed.unwrap_or(modified),
            xattrs: own.xattrs,
        }))
    }

    fn file(&mut self, header: &Header, own: &mut TarOverrides) -> io::Result<TarKind> {
        let mut stored = own.size.map_or_else(|| header.entry_size(), Ok)?;
        let (size, map) = match own.sparse_size {
            _ if header.entry_type().is_gnu_sparse() => {
                let gnu = header.as_gnu().ok_or_else(bad_map)?;
                (gnu.real_size()?, self.map_in_headers(gnu)?)
            }
            Some(size) if own.is_map_in_content => {
                let start = self.position;
                let map = self.map_in_content()?;
                stored = stored.checked_sub(self.position - start).ok_or_else(bad_map)?;
                (size, map)
            }
            Some(size) => (size, std::mem::take(&mut own.sparse_map)),
            None => (stored, vec![0, stored]),
        };
        let extents = extents(&map, size).filter(|extents| stored_size(extents) == stored).ok_or_else(bad_map)?;
        Ok(TarKind::File { size, extents })
    }

    fn map_in_headers(&mut self, header: &GnuHeader) -> io::Result<Vec<u64>> {
        let mut map = Vec::new();
        let mut add = |extents: &[GnuSparseHeader]| {
            for extent in extents.iter().filter(|extent| !extent.is_empty()) {
                map.extend([extent.offset()?, extent.length()?]);
            }
            if map.len() / 2 > MAX_EXTENTS { Err(bad_map()) } else { Ok(()) }
        };
        add(&header.sparse)?;
        let mut is_extended = header.is_extended();
        while is_extended {
            let mut more = GnuExtSparseHeader::new();
            self.read_exact(more.as_mut_bytes())?;
            add(&more.sparse)?;
            is_extended = more.is_extended();
        }
        Ok(map)
    }

    fn map_in_content(&mut self) -> io::Result<Vec<u64>> {
        let count = self.line()?;
        if count > MAX_EXTENTS as u64 {
            return Err(bad_map());
        }
        let map = (0..2 * count).map(|_| self.line()).collect::<io::Result<_>>()?;
        self.align().map(|()| map)
    }

    /// Reads a line with a number.
    fn line(&mut self) -> io::Result<u64> {
        let mut line = Vec::new();
        self.position += self.from.by_ref().take(32).read_until(b'\n', &mut line)? as u64;
        line.strip_suffix(b"\n").and_then(number).ok_or_else(bad_map)
    }
}

impl TarOverrides {
    /// Adds pax records, each `LENGTH KEY=VALUE\n`. Returns `None` if one is malformed.
    fn add_records(&mut self, mut records: &[u8]) -> Option<()> {
        while !records.is_empty() {
            let (record, rest) = records.split_at_checked(number(split(records, b' ')?.0)?)?;
            let (key, value) = split(split(record, b' ')?.1.strip_suffix(b"\n")?, b'=')?;
            match key {
                b"path" => self.path = Some(value.to_vec()),
                b"linkpath" => self.link = Some(value.to_vec()),
                b"size" => self.size = Some(number(value)?),
                b"uid" => self.uid = Some(number(value)?),
                b"gid" => self.gid = Some(number(value)?),
                b"mtime" => self.modified = Some(time(value)?),
                b"atime" => self.accessed = Some(time(value)?),
                // Only an ACL with a mask says more than the mode.
                b"SCHILY.acl.access" => self.has_text_acl |= value.windows(5).any(|word| word == b"mask:"),
                b"SCHILY.acl.default" => self.has_text_acl |= !value.is_empty(),
                b"GNU.sparse.name" => self.sparse_path = Some(value.to_vec()),
                b"GNU.sparse.size" | b"GNU.sparse.realsize" => self.sparse_size = Some(number(value)?),
                b"GNU.sparse.major" => self.is_map_in_content = value != b"0",
                b"GNU.sparse.map" | b"GNU.sparse.offset" | b"GNU.sparse.numbytes" => {
                    for part in value.split(|byte| *byte == b',') {
                        self.sparse_map.push(number(part)?);
                    }
                }
                _ => self.xattrs.extend(key.strip_prefix(XATTR).map(|name| (xattr_name(name), value.to_vec()))),
            }
            records = rest;
        }
        Some(())
    }
}

fn bad_map() -> io::Error {
    invalid("its map of holes is damaged or too large")
}

/// Converts offsets and lengths, if they are in order and within `size`.
fn extents(map: &[u64], size: u64) -> Option<Vec<Range<u64>>> {
    let mut end = 0;
    let extent = |&[start, length]: &[u64; 2]| {
        end = start.checked_add(length).filter(|next| end <= start && *next <= size)?;
        Some(start..end)
    };
    map.as_chunks().0.iter().map(extent).collect()
}

fn split(text: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    text.iter().position(|byte| *byte == separator).map(|at| (&text[..at], &text[at + 1..]))
}

fn number<T: FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// Parses seconds, which may have a sign and a fraction.
fn time(text: &[u8]) -> Option<Timespec> {
    let text = str::from_utf8(text).ok()?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let nanos: i128 = format!("{seconds}{fraction:0<9.9}").parse().ok()?;
    Some(Timespec {
        tv_sec: nanos.div_euclid(NANOS).try_into().ok()?,
        tv_nsec: nanos.rem_euclid(NANOS).try_into().ok()?,
    })
}

fn xattr_name(mut keyword: &[u8]) -> Vec<u8> {
    let mut name = Vec::new();
    loop {
        let (byte, rest) = match keyword {
            [b'%', b'2', b'5', rest @ ..] => (b'%', rest),
            [b'%', b'3', b'D', rest @ ..] => (b'=', rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return name,
        };
        name.push(byte);
        keyword = rest;
    }
}
