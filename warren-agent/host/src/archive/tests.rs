use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Write},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, MetadataExt as _, symlink},
    },
    path::Path,
    process::Command,
};

use rustix::fs::{Timespec, XattrFlags, lgetxattr, llistxattr, lsetxattr};
use tempfile::TempDir;

use super::{
    entry::{TarEntry, TarKind},
    pack, unpack, writer,
};

fn directory() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

fn shell(directory: &Path, script: &str) -> Vec<u8> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().expect("sh runs");
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Returns a tree with all that the GNU format can store.
fn tree() -> TempDir {
    let root = directory();
    let long = "n".repeat(200);
    fs::write(root.path().join(OsStr::from_bytes(&[b"\xff\n", long.as_bytes()].concat())), "odd").expect("written");
    let sparse = File::create(root.path().join("sparse")).expect("created");
    (1..30).for_each(|at| sparse.write_all_at(b"island", at << 16).expect("written"));
    let script = format!(
        "mkdir -p empty sub/{long}; echo text > sub/{long}/file; ln sub/{long}/file second; ln second third; : > nothing
         ln -s /{long} link; mkfifo pipe; truncate -s 3M hole; cp sparse sub/{long}/tail; truncate -s 4M sparse
         if [ $(id -u) = 0 ]; then chown -h 3000000:70 . sub second link; mknod whiteout c 0 0; fi
         chmod 4750 second; chmod 2770 sub; chmod 710 .; find . -exec touch -hd @1500000000 {{}} +"
    );
    shell(root.path(), &script);
    root
}

/// Returns a tree with what only pax can store, too.
fn pax_tree() -> TempDir {
    let root = tree();
    let set = |path, name, value| lsetxattr(root.path().join(path), name, value, XattrFlags::empty()).expect("set");
    set("second", "user.a=%3D", &b"\0binary\n\xff"[..]);
    set("sparse", "user.empty", b"");
    // A default ACL for user 7, which the files that are in the directory already have not inherited.
    let acl = [2, 0x7_0001, !0, 0x7_0002, 7, 0x5_0004, !0, 0x7_0010, !0, 0x20, !0].map(u32::to_le_bytes);
    set("sub", "system.posix_acl_default", acl.as_flattened());
    shell(root.path(), "touch -d @1600000000.012345678 second sub; touch -d @-1.25 nothing");
    root
}

/// Describes all that must survive, in one line for each file.
fn describe(root: &Path) -> Vec<String> {
    let paths = shell(root, "find . -print0 | LC_ALL=C sort -z");
    let line = |name: &[u8]| {
        let path = root.join(OsStr::from_bytes(name));
        let it = fs::symlink_metadata(&path).expect("exists");
        let content = it.is_file().then(|| {
            let mut sum = flate2::Crc::new();
            sum.update(&fs::read(&path).expect("readable"));
            (it.len(), sum.sum(), it.blocks() * 512 < it.len() / 2)
        });
        let (mut names, mut value) = ([0_u8; 256], [0_u8; 256]);
        let length = llistxattr(&path, &mut names[..]).expect("listed");
        let xattrs = names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(|name| {
            let length = lgetxattr(&path, name, &mut value[..]).expect("read");
            format!("{}={}", name.escape_ascii(), value[..length].escape_ascii())
        });
        let inode = (it.mode(), it.uid(), it.gid(), it.nlink(), it.mtime(), it.mtime_nsec());
        format!("{} {:?}", name.escape_ascii(), (inode, content, fs::read_link(&path).ok(), Vec::from_iter(xattrs)))
    };
    paths.split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(line).collect()
}

fn packed(root: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    assert_eq!(pack(root, &mut archive).expect("packed"), [""; 0]);
    archive
}

fn unpacked(archive: &[u8]) -> io::Result<TempDir> {
    let root = directory();
    unpack(archive, root.path()).map(|_| root)
}

#[test]
fn a_tree_survives_with_all_of_its_attributes() {
    let root = pax_tree();
    let archive = packed(root.path());
    assert!(archive.len() < 1 << 20, "holes take no room: {}", archive.len());
    assert_eq!(describe(unpacked(&archive).expect("unpacked").path()), describe(root.path()));
}

#[test]
fn gnu_tar_reads_our_archives() {
    let (root, copy) = (pax_tree(), directory());
    // GNU tar would let files inherit it.
    rustix::fs::removexattr(root.path().join("sub"), "system.posix_acl_default").expect("removed");
    fs::write(copy.path().join("a.tar"), packed(root.path())).expect("written");
    shell(copy.path(), "mkdir out; tar -xpf a.tar --xattrs -C out");
    assert_eq!(describe(&copy.path().join("out")), describe(root.path()));
}

#[test]
fn archives_of_gnu_tar_are_read() {
    let (plain, pax) = (tree(), pax_tree());
    for (root, options) in [
        (&plain, "--format=gnu ."),
        (&plain, "--format=oldgnu --gzip --label=monday ."),
        (&plain, ". ./second nothing"),
        (&pax, "--xattrs ."),
        (&pax, "--xattrs --sparse-version=0.0 ."),
        (&pax, "--xattrs --sparse-version=0.1 ."),
    ] {
        let copy = unpacked(&shell(root.path(), &format!("tar -cSf - {options}"))).expect(options);
        assert_eq!(describe(copy.path()), describe(root.path()), "{options}");
    }
    let without_directories = shell(plain.path(), "tar -cf - sub/*/file");
    let copy = unpacked(&zstd::encode_all(&without_directories[..], 1).expect("compressed")).expect("unpacked");
    assert_eq!(shell(copy.path(), "stat -c %a sub; cat sub/*/file"), b"755\ntext\n");
}

#[test]
fn zstd_may_have_several_frames_and_skippable_ones() {
    let root = directory();
    let plain = shell(root.path(), "echo text > file; tar -cf - file");
    for first in [0x50_u8, 0x5f] {
        let skippable = [first, 0x2a, 0x4d, 0x18, 4, 0, 0, 0, 1, 2, 3, 4];
        let mut archive = skippable.to_vec();
        for part in plain.chunks(514) {
            archive.extend(zstd::encode_all(part, 1).expect("compressed"));
            archive.extend(skippable);
        }
        let copy = unpacked(&archive).expect("unpacked");
        assert_eq!(shell(copy.path(), "cat file"), b"text\n");
        // It would empty the volume.
        assert!(unpacked(&skippable).is_err());
    }
}

#[test]
fn paths_may_be_longer_than_path_max() {
    let root = directory();
    let name = "d".repeat(250);
    shell(root.path(), &format!("echo deep > {name}; for i in $(seq 20); do mkdir t; mv {name} t; mv t {name}; done"));
    let copy = unpacked(&packed(root.path())).expect("unpacked");
    assert_eq!(shell(copy.path(), "find . -type f -printf '%d %s'"), b"21 5");
}

#[test]
fn truncated_and_damaged_archives_are_refused() {
    let root = directory();
    shell(root.path(), "seq 300 > a; truncate -s 1M b; echo end >> b");
    let (plain, gzip) = (packed(root.path()), shell(root.path(), "tar -cSzf - ."));
    for (archive, step) in [(&plain, 128), (&gzip, 7)] {
        assert!(unpacked(archive).is_ok());
        for length in (0..archive.len()).step_by(step).chain([archive.len() - 1]) {
            assert!(unpacked(&archive[..length]).is_err(), "{length} of {} bytes", archive.len());
        }
    }
    let flipped = |archive: &[u8], at: usize| [&archive[..at], &[!archive[at]], &archive[at + 1..]].concat();
    for (archive, why) in [
        (flipped(&plain, 1030), "damaged at byte 1024"),
        (flipped(&plain, 512), "damaged pax header"),
        (flipped(&gzip, gzip.len() - 6), "checksum"),
        (plain.repeat(2), "data after its end"),
        (vec![0; 10240], "no entries"),
        (b"text".to_vec(), "not a tar archive"),
    ] {
        let error = unpacked(&archive).expect_err(why).to_string();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn no_entry_changes_anything_outside() {
    let place = directory();
    shell(place.path(), "mkdir outside; echo kept > outside/file");
    let before = describe(&place.path().join("outside"));
    let file = || TarKind::File { size: 0, extents: Vec::new() };
    let (soft, hard) = (|to: &str| TarKind::Symlink(to.into()), |to: &str| TarKind::HardLink(to.into()));
    let absolute = place.path().join("outside/file").display().to_string();
    for (entries, is_accepted) in [
        (vec![("../outside/file", file())], false),
        (vec![("a", soft("../outside")), ("a/file", file())], false),
        (vec![("a", soft("../outside")), ("b", hard("a/file"))], false),
        (vec![("a", hard("../outside/file"))], false),
        (vec![("a", hard(&absolute))], false),
        (vec![(".", soft("outside")), ("file", file())], false),
        (vec![(absolute.as_str(), file())], true),
        (vec![("a", soft(&absolute)), ("a", file())], true),
        (vec![("a", soft(&absolute)), ("b", hard("a"))], true),
        (vec![("a", soft("../outside")), ("a/", TarKind::Directory), ("a/file", file())], true),
    ] {
        let (case, mut archive) = (format!("{entries:?}"), Vec::new());
        let root = tempfile::tempdir_in(place.path()).expect("a directory");
        let (own, time) = (root.path().metadata().expect("exists"), Timespec { tv_sec: 1, tv_nsec: 0 });
        for (path, kind) in entries {
            let (path, uid, gid, xattrs) = (path.into(), own.uid(), own.gid(), Vec::new());
            let entry = TarEntry { path, kind, mode: 0o777, uid, gid, modified: time, accessed: time, xattrs };
            writer::begin(&mut archive, &entry).expect("written");
        }
        writer::end(&mut archive).expect("written");
        assert_eq!(unpack(&archive[..], root.path()).is_ok(), is_accepted, "{case}");
        assert_eq!(describe(&place.path().join("outside")), before, "{case}");
    }
}

/// Collects an archive, and shows each write to a function.
struct Tap<F>(Vec<u8>, F);

impl<F: FnMut(&[u8])> Write for Tap<F> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        (self.1)(data);
        self.0.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_tree_that_changes_gives_a_valid_archive_of_its_own_files() {
    let (root, outside) = (directory(), directory());
    shell(outside.path(), "echo foreign > file");
    lsetxattr(outside.path(), "user.a", b"foreign", XattrFlags::empty()).expect("set");
    symlink(outside.path(), root.path().join("link")).expect("linked");
    shell(root.path(), "mkdir sub; echo own > sub/file; echo 1234 > log");
    let mut tap = Tap(Vec::new(), |header: &[u8]| {
        if header.starts_with(b"./sub/\0") {
            shell(root.path(), "mv sub away; cp -P link sub");
        } else if header.starts_with(b"./log\0") {
            shell(root.path(), "truncate -s 2 log");
        }
    });
    assert_eq!(pack(root.path(), &mut tap).expect("packed"), ["./log: changed while it was read"]);
    assert!(!tap.0.windows(7).any(|bytes| bytes == b"foreign"));
    assert_eq!(shell(unpacked(&tap.0).expect("unpacked").path(), "cat sub/file log"), b"own\n12\0\0\0");
}
