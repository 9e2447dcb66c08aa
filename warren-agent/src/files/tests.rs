use std::os::unix::fs::symlink;

use super::*;
use crate::membership::Managers;

/// Opens the files of a node that reaches no manager, and on which only the container `kept` exists.
fn open(directory: &Path) -> ProjectFiles {
    let managers = Managers::new(directory.to_owned(), "node".to_owned(), directory.join("socket"));
    ProjectFiles::open(directory, crate::blobs::from_managers(managers), |id| id == "kept")
}

/// Stores a blob, and returns its digest.
fn store(files: &ProjectFiles, content: &[u8]) -> String {
    let digest = warren_image::digest(content);
    fs::create_dir_all(&files.fetched).expect("created");
    fs::write(files.fetched.join(&digest), content).expect("written");
    digest
}

#[test]
fn a_blob_stays_while_it_is_assigned_and_for_a_while_after() {
    let directory = tempfile::tempdir().expect("a directory");
    let (files, now) = (open(directory.path()), Instant::now());
    let mount = v1::Mount { r#type: v1::MountType::Files.into(), digest: store(&files, b"a"), ..Default::default() };
    let spec = Some(v1::ContainerSpec { mounts: vec![mount], ..Default::default() });
    files.keep(&v1::Assignment { container_id: "c".to_owned(), spec, ..Default::default() });
    store(&files, b"unused");
    let left = |periods: u32, is_tight| {
        files.remove_unused(now + KEEP_UNUSED * periods, is_tight);
        names(&files.fetched).count()
    };
    assert_eq!([left(0, false), left(0, true), left(5, false)], [2, 1, 1]);
    files.release("c");
    assert_eq!([left(6, false), left(7, false)], [1, 0]);
}

#[tokio::test(start_paused = true)]
async fn only_an_intact_blob_needs_no_manager() {
    let directory = tempfile::tempdir().expect("a directory");
    let files = open(directory.path());
    let digest = store(&files, b"a");
    files.fetch(&digest).await.expect("it is there");
    assert!(matches!(files.fetch("../a").await, Err(FilesError::Digest(_))));

    fs::write(files.fetched.join(&digest), "b").expect("written");
    let began = tokio::time::Instant::now();
    assert!(matches!(files.fetch(&digest).await, Err(FilesError::Blob(BlobError::Unavailable { .. }))));
    assert!(began.elapsed() >= Duration::from_secs(300), "it waits for the managers");
}

#[test]
fn leftovers_are_deleted_at_the_start_at_any_depth() {
    let directory = tempfile::tempdir().expect("a directory");
    let files = open(directory.path());
    let digest = store(&files, b"a");
    fs::write(files.fetched.join(".tmp1"), "").expect("written");
    for container in ["kept", "gone"] {
        fs::create_dir_all(files.copies.join(container).join("d/".repeat(100))).expect("created");
    }
    symlink(&files.fetched, files.copies.join("gone/link")).expect("linked");
    open(directory.path());
    assert_eq!(names(&files.copies).chain(names(&files.fetched)).collect::<Vec<_>>(), ["kept", &digest]);
}

#[test]
fn mount_points_are_created_only_within_the_copy() {
    let directory = tempfile::tempdir().expect("a directory");
    let copy = directory.path().join("copy");
    fs::create_dir(&copy).expect("created");
    for (link, target) in [("in", Path::new("a")), ("up", "..".as_ref()), ("out", directory.path())] {
        symlink(target, copy.join(link)).expect("linked");
    }
    for (path, is_directory) in [("a/b", true), ("in/c/file", false), ("up/x", true), ("out/y", false)] {
        mount_points::create(&copy, Path::new(path), is_directory, 0o755).expect(path);
    }
    assert!(copy.join("a/b").is_dir() && copy.join("a/c/file").is_file());
    assert_eq!(names(directory.path()).collect::<Vec<_>>(), ["copy"]);
}
