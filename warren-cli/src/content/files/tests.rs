use std::{
    fs::{File, Permissions},
    os::unix::{
        fs::{PermissionsExt as _, symlink},
        net::UnixListener,
    },
    time::SystemTime,
};

use super::*;

/// A project, in a directory that has room for its neighbours.
struct Checkout(tempfile::TempDir);

impl Checkout {
    /// Creates `file`, `directory/` and `link -> target`.
    fn with(entries: &[&str]) -> Self {
        let checkout = Self(tempfile::tempdir().expect("a directory"));
        for entry in entries {
            let (name, target) = entry.split_once(" -> ").unwrap_or((entry, ""));
            let path = checkout.at(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            let created = match target {
                "" if name.ends_with('/') => fs::create_dir(path),
                "" => fs::write(path, name),
                target => symlink(target, path),
            };
            created.expect("created");
        }
        checkout
    }

    fn at(&self, path: &str) -> PathBuf {
        warren_spec::normalize(&self.0.path().join("project").join(path))
    }

    fn resolve(&self, path: &str) -> Result<ProjectPath, FilesError> {
        ProjectPath::resolve(&self.at("."), Path::new(path))
    }

    fn pack(&self, path: &str) -> Result<Packed, FilesError> {
        self.resolve(path)?.pack(&[], &[])
    }

    fn refusal(&self, path: &str) -> String {
        self.pack(path).expect_err(path).to_string()
    }
}

fn names(packed: &Packed) -> Vec<String> {
    let mut archive = tar::Archive::new(packed.blob.clone());
    let name = |entry: tar::Entry<'_, Member>| {
        let target = entry.link_name().expect("a name").map(|target| format!(" -> {}", target.display()));
        format!("{}{}", entry.path().expect("a name").display(), target.unwrap_or_default())
    };
    archive.entries().expect("an archive").map(|entry| name(entry.expect("an entry"))).collect()
}

#[test]
fn only_placeholders_leave_a_directory_empty() {
    use SourceKind::{Absent, Directory, Empty, File};
    let checkout = Checkout::with(&["a", "new/", "data/.gitkeep", "data/db/.gitignore", "www/x/.htaccess", "b -> a"]);
    let kinds = ["a", "b", "new", "data", "www", "no/such"].map(|path| checkout.resolve(path).ok()?.classify().ok());
    assert_eq!(kinds, [File, File, Empty, Empty, Directory, Absent].map(Some));
}

#[test]
fn the_digest_depends_only_on_names_content_and_modes() {
    let long = format!("d/{}", "n".repeat(200));
    let (one, other) = (Checkout::with(&["b", &long, "a", "c"]), Checkout::with(&["c", "a", &long, "b"]));
    File::open(other.at("a")).and_then(|file| file.set_modified(SystemTime::UNIX_EPOCH)).expect("set");
    for checkout in [&one, &other] {
        symlink(checkout.at("a"), checkout.at("d/l")).expect("linked");
    }
    let (packed, digest) = (one.pack(".").expect("packed"), || other.pack(".").expect("packed").digest);
    let expected = ["", "/a", "/b", "/c", "/d", "/d/l -> ../a", &format!("/{long}")];
    assert_eq!(names(&packed), expected.map(|name| format!("content{name}")));
    assert_eq!(packed.digest, digest());
    fs::set_permissions(other.at("a"), Permissions::from_mode(0o755)).expect("set");
    let executable = digest();
    assert_ne!(executable, packed.digest);
    fs::write(other.at("a"), "A").expect("written");
    assert_ne!(executable, digest());
    assert_eq!(names(&one.pack("a").expect("packed")), ["content"]);
}

#[test]
fn links_cannot_lead_out_of_the_project() {
    let checkout = Checkout::with(&[
        "../home/key",
        "../shared/key -> ../home/key",
        "key -> ../home/key",
        "parent -> ../home",
        "dangling -> ../home/absent",
        "www/indirect -> ../key",
        "here -> .",
        "dots/up -> ../here/..",
        "loop -> loop",
    ]);
    for (source, link) in [
        ("key", "./key"),
        ("parent/key", "./parent/key"),
        ("parent/absent", "./parent/absent"),
        ("../project/key", "./key"),
        ("dangling", "./dangling"),
        ("www/indirect", "./www/indirect"),
        ("dots/up", "./dots/up"),
        ("../shared/key", "../shared/key"),
    ] {
        let refusal = checkout.refusal(source);
        assert!(refusal.starts_with(&format!("{link} leads out of the project, to /")), "{refusal}");
    }
    assert!(checkout.refusal("loop").starts_with("cannot read ./loop"));
}

#[test]
fn links_in_a_directory_stay_links_wherever_they_lead() {
    let checkout = Checkout::with(&["../key", "bin/key -> ../../key", "bin/loop -> loop", "bin/sh -> /bin/sh"]);
    let packed = checkout.pack("bin").expect("packed");
    assert_eq!(
        names(&packed),
        ["content", "content/key -> ../../key", "content/loop -> loop", "content/sh -> /bin/sh"]
    );
    assert_eq!(packed.warnings[2], "./bin/sh is a link to /bin/sh, which the container must have itself");
}

#[test]
fn links_within_the_project_or_a_named_neighbour_are_kept() {
    let checkout = Checkout::with(&["all/a", "on/a -> ../all/a", "../lib/a", "../lib/b -> a", "../alias -> project"]);
    let packed = checkout.pack("on").expect("packed");
    assert_eq!(names(&packed), ["content", "content/a -> ../all/a"]);
    assert_eq!(packed.warnings, ["./on/a is a link to ./all/a, which is not sent with ./on"]);
    assert_eq!(names(&checkout.pack("../lib").expect("packed")), ["content", "content/a", "content/b -> a"]);
    let aliased = ProjectPath::resolve(&checkout.at("../alias"), &checkout.at("../alias/on/a")).expect("resolved");
    assert_eq!(aliased.path(), checkout.at("all/a").canonicalize().expect("a file"));
}

#[test]
fn git_sockets_and_covered_paths_are_left_out() {
    let checkout = Checkout::with(&[".git/HEAD", "a", "node_modules/b -> ../../elsewhere"]);
    let _socket = UnixListener::bind(checkout.at("s")).expect("bound");
    let packed = checkout.resolve(".").and_then(|source| source.pack(&["node_modules".into()], &[])).expect("packed");
    assert_eq!(names(&packed), ["content", "content/a"]);
    assert_eq!(
        packed.warnings,
        ["./.git is left out: mount it separately if it is needed", "./s is left out: it is a socket, pipe or device"]
    );
    assert_eq!(names(&checkout.pack(".git").expect("packed")), ["content", "content/HEAD"]);
    assert!(checkout.refusal("s").starts_with("./s is a socket"));
}

#[test]
fn the_size_limit_is_for_all_files_together() {
    let checkout = Checkout::with(&["data/small"]);
    File::create(checkout.at("data/large")).and_then(|file| file.set_len(MAX_BYTES)).expect("created");
    assert_eq!(checkout.refusal("data"), format!("./data is larger than 256 MiB: {TOO_MUCH}"));
}

#[cfg(target_os = "linux")]
#[test]
fn an_unreadable_file_is_named() {
    let checkout = Checkout::with(&["data/db"]);
    fs::set_permissions(checkout.at("data/db"), Permissions::from_mode(0o000)).expect("set");
    let unprivileged = std::thread::spawn(move || {
        let mut capabilities = rustix::thread::capabilities(None).expect("capabilities");
        capabilities.effective = rustix::thread::CapabilitySet::empty();
        rustix::thread::set_capabilities(None, capabilities).expect("dropped");
        checkout.refusal("data")
    });
    assert!(unprivileged.join().expect("no panic").starts_with("no permission to read ./data/db: "));
}
