//! Writes the headers of a POSIX (pax) archive, with sparse files in GNU tar's format 1.0.

use std::{
    io::{self, Write},
    ops::Range,
};

use rustix::fs::Timespec;
use tar::{EntryType, Header};

use super::{
    entry::{BLOCK, MAX_EXTENSION, NANOS, TarEntry, TarKind, XATTR, padding, stored_size},
    invalid,
};

/// Size of a header's fields for names.
const NAME: usize = 100;

/// Writes all of an entry that precedes its content.
pub(super) fn begin(to: &mut impl Write, entry: &TarEntry) -> io::Result<()> {
    let mut records = Vec::new();
    let mut add = |key: &[u8], value: &[u8]| records.extend(record(key, value));
    let (kind, link) = match &entry.kind {
        TarKind::File { .. } => (EntryType::Regular, &[][..]),
        TarKind::Directory => (EntryType::Directory, &[][..]),
        TarKind::Symlink(target) => (EntryType::Symlink, &target[..]),
        TarKind::HardLink(target) => (EntryType::Link, &target[..]),
        TarKind::Fifo => (EntryType::Fifo, &[][..]),
        TarKind::Whiteout => (EntryType::Char, &[][..]),
    };
    let (mut name, mut map, mut stored) = (&entry.path[..], Vec::new(), 0);
    if let TarKind::File { size, extents } = &entry.kind {
        stored = stored_size(extents);
        if stored < *size {
            add(b"GNU.sparse.major", b"1");
            add(b"GNU.sparse.minor", b"0");
            add(b"GNU.sparse.name", name);
            add(b"GNU.sparse.realsize", size.to_string().as_bytes());
            // A reader that does not know the format must not take map and extents for the file.
            name = b"./GNUSparseFile.0/data";
            map = sparse_map(*size, extents);
        }
    }
    for (key, value) in [("path", name), ("linkpath", link)] {
        if value.len() > NAME {
            add(key.as_bytes(), value);
        }
    }
    add(b"mtime", decimal(entry.modified).as_bytes());
    add(b"atime", decimal(entry.accessed).as_bytes());
    for (name, value) in &entry.xattrs {
        add(&xattr_keyword(name), value);
    }
    if records.len() > MAX_EXTENSION {
        return Err(invalid("has too many extended attributes"));
    }
    to.write_all(header(entry, EntryType::XHeader, b"./PaxHeader", b"", records.len() as u64)?.as_bytes())?;
    to.write_all(&records)?;
    pad(to, records.len() as u64)?;
    to.write_all(header(entry, kind, name, link, map.len() as u64 + stored)?.as_bytes())?;
    to.write_all(&map)
}

/// Fills the last block of content with this length.
pub(super) fn pad(to: &mut impl Write, length: u64) -> io::Result<()> {
    to.write_all(&[0; BLOCK][..padding(length)])
}

/// Marks an archive as complete.
pub(super) fn end(to: &mut impl Write) -> io::Result<()> {
    to.write_all(&[0; 2 * BLOCK])
}

fn header(entry: &TarEntry, kind: EntryType, name: &[u8], link: &[u8], size: u64) -> io::Result<Header> {
    let mut header = Header::new_ustar();
    let fields = header.as_old_mut();
    for (field, value) in [(&mut fields.name, name), (&mut fields.linkname, link)] {
        let length = value.len().min(NAME);
        field[..length].copy_from_slice(&value[..length]);
    }
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(entry.mode);
    header.set_uid(entry.uid.into());
    header.set_gid(entry.gid.into());
    header.set_mtime(entry.modified.tv_sec.try_into().unwrap_or(0));
    header.set_device_major(0)?;
    header.set_device_minor(0)?;
    header.set_cksum();
    Ok(header)
}

/// Encodes `LENGTH KEY=VALUE\n`, where the length counts its own digits.
fn record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let digits = |number: usize| number.ilog10() as usize + 1;
    let rest = key.len() + value.len() + 3;
    let length = rest + digits(rest + digits(rest));
    [length.to_string().as_bytes(), b" ", key, b"=", value, b"\n"].concat()
}

fn xattr_keyword(name: &[u8]) -> Vec<u8> {
    let mut keyword = XATTR.to_vec();
    for byte in name {
        match byte {
            b'%' => keyword.extend(b"%25"),
            b'=' => keyword.extend(b"%3D"),
            _ => keyword.push(*byte),
        }
    }
    keyword
}

fn decimal(time: Timespec) -> String {
    let nanos = i128::from(time.tv_sec) * NANOS + i128::from(time.tv_nsec);
    format!("{}{}.{:09}", if nanos < 0 { "-" } else { "" }, nanos.abs() / NANOS, nanos.abs() % NANOS)
}

/// Encodes extents. An empty one at the end makes GNU tar extend the file to its size.
fn sparse_map(size: u64, extents: &[Range<u64>]) -> Vec<u8> {
    let mut map = format!("{}\n", extents.len() + 1).into_bytes();
    for extent in extents.iter().chain([&(size..size)]) {
        map.extend(format!("{}\n{}\n", extent.start, extent.end - extent.start).bytes());
    }
    map.resize(map.len().next_multiple_of(BLOCK), 0);
    map
}
