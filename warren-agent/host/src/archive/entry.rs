//! What an archive says about one file.

use std::ops::Range;

use rustix::fs::Timespec;

/// Size of a header, and the unit to which content is padded.
pub(super) const BLOCK: usize = 512;
/// Most extents of one sparse file.
pub(super) const MAX_EXTENTS: usize = 1 << 20;
/// Largest long name, or set of pax records, of one file, in bytes.
pub(super) const MAX_EXTENSION: usize = 8 << 20;
/// Prefix of the pax keywords of extended attributes.
pub(super) const XATTR: &[u8] = b"SCHILY.xattr.";
pub(super) const NANOS: i128 = 1_000_000_000;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct TarEntry {
    pub(super) path: Vec<u8>,
    pub(super) kind: TarKind,
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) modified: Timespec,
    pub(super) accessed: Timespec,
    /// Names and values of extended attributes, which include ACLs and capabilities.
    pub(super) xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum TarKind {
    /// The archive has the content of the extents, in this order. The rest of the file is holes.
    File {
        size: u64,
        extents: Vec<Range<u64>>,
    },
    Directory,
    Symlink(Vec<u8>),
    /// Another name of the earlier entry with this path.
    HardLink(Vec<u8>),
    Fifo,
    /// The character device 0:0, with which overlayfs marks a deleted file.
    Whiteout,
}

/// Returns the number of bytes in extents.
pub(super) fn stored_size(extents: &[Range<u64>]) -> u64 {
    extents.iter().map(|extent| extent.end - extent.start).sum()
}

/// Returns the number of bytes from `position` to the start of a block.
pub(super) fn padding(position: u64) -> usize {
    (position.wrapping_neg() % BLOCK as u64) as usize
}
