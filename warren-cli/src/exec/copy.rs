//! Copies files into and out of containers with the `tar` of their image.

use std::{
    ffi::{OsStr, OsString},
    fs,
    io::{self, Read as _},
    os::unix::fs::PermissionsExt as _,
    path::{Component, Path, PathBuf},
};

use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use warren_proto::v1::{self, exec_request::Message as Request, exec_response::Message as Response};

use super::{begin, request};
use crate::{client::ClientArguments, error::Error, output, signals::interruptible};

/// Size of the chunks in which an archive is sent, in bytes.
const CHUNK: usize = 32 << 10;
/// Maximum number of queued chunks; the sender blocks when the queue is full.
const QUEUE_LENGTH: usize = 16;
/// How the name of an incomplete copy begins.
const PARTIAL: &str = ".warren-partial-";

/// A path on this machine or in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CopyPath {
    Here(PathBuf),
    Inside { container: String, path: String },
}

impl CopyPath {
    /// Parses `CONTAINER:PATH` or a local path. A path with a slash before the colon is local, like `./a:b`.
    pub(crate) fn parse(text: &str) -> Self {
        match text.split_once(':') {
            Some((container, path)) if !container.is_empty() && !container.contains('/') => {
                Self::Inside { container: container.to_owned(), path: path.to_owned() }
            }
            _ => Self::Here(PathBuf::from(text)),
        }
    }
}

/// Copies between this machine and a container, there as the first of `users` with which that works. An empty name is
/// the container's own user.
pub(crate) async fn run(
    client: &ClientArguments,
    users: &[&str],
    source: CopyPath,
    destination: CopyPath,
) -> Result<(), Error> {
    match (source, destination) {
        (CopyPath::Inside { container, path }, CopyPath::Here(to)) => out_of(client, users, &container, &path, &to).await,
        (CopyPath::Here(from), CopyPath::Inside { container, path }) => into(client, users, &container, &from, &path).await,
        (CopyPath::Here(_), CopyPath::Here(_)) => {
            Err(Error::Usage("the source or the destination must be in a container: CONTAINER:PATH".to_owned()))
        }
        (CopyPath::Inside { .. }, CopyPath::Inside { .. }) => Err(Error::Usage(
            "source and destination are both in containers: copy to this machine first (write a local file with a colon in its name as ./NAME)".to_owned(),
        )),
    }
}

/// Splits an absolute path into its directory and its last component.
fn split(path: &str) -> Result<(String, String), Error> {
    let trimmed = path.trim_end_matches('/');
    let (directory, name) = trimmed.rsplit_once('/').unwrap_or((".", trimmed));
    if !path.starts_with('/') {
        return Err(Error::Usage(format!("{path:?} is not an absolute path in the container")));
    }
    if matches!(name, "" | "." | "..") {
        return Err(Error::Usage(format!(
            "{path:?} has no file name: copy the files and directories in it one by one"
        )));
    }
    Ok((if directory.is_empty() { "/".to_owned() } else { directory.to_owned() }, name.to_owned()))
}

/// Returns the directory of a path like `/srv/.`, which stands for the contents of the directory.
fn contents(path: &str) -> Option<&str> {
    path.strip_suffix("/.").map(|directory| if directory.is_empty() { "/" } else { directory })
}

/// Tries a transfer as one user after another. Its target must be known before: a failed attempt may create a directory.
async fn as_any(users: &[&str], transfer: impl AsyncFn(&str) -> Result<(), Error>) -> Result<(), Error> {
    let mut outcome = Ok(());
    for user in users {
        outcome = transfer(user).await;
        if !matches!(outcome, Err(Error::Copy(_))) {
            break;
        }
    }
    outcome
}

async fn out_of(client: &ClientArguments, users: &[&str], container: &str, path: &str, to: &Path) -> Result<(), Error> {
    let (directory, name) = match contents(path) {
        Some(directory) if path.starts_with('/') => (directory.to_owned(), ".".to_owned()),
        _ => split(path)?,
    };
    if to.to_string_lossy().ends_with('/') && !to.is_dir() {
        return Err(Error::Usage(format!("there is no directory {}", to.display())));
    }
    let target = match (to.is_dir(), name.as_str()) {
        (true, ".") => to.canonicalize().map_err(|source| Error::File { path: to.to_owned(), source })?,
        (true, name) => to.join(name),
        (false, _) => to.to_owned(),
    };
    as_any(users, async |user| receive(client, user, container, path, (&directory, name.clone()), target.clone()).await)
        .await
}

/// Copies `path` of a container, which is `name` in `directory`, to `target`.
async fn receive(
    client: &ClientArguments,
    user: &str,
    container: &str,
    path: &str,
    (directory, name): (&str, String),
    target: PathBuf,
) -> Result<(), Error> {
    let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
    let command = ["tar", "cf", "-", "-C", directory, "--", &name].map(str::to_owned).to_vec();
    let unpacking = tokio::task::spawn_blocking(move || unpack(Chunks::new(receiver), OsStr::new(&name), &target));
    let ended = interruptible(exec(client, user, container, command, None, Some(sender))).await;
    let unpacked = unpacking.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
    let ended = ended?;
    match unpacked {
        // If tar failed, it is the cause of a truncated archive, and its error is reported below.
        Err(error) if ended.code == 0 || error.kind() != io::ErrorKind::UnexpectedEof => {
            Err(Error::Copy(output::printable(&format!("{path} of {container}: {error}")).into_owned()))
        }
        Ok(()) if ended.has_only_changed() => {
            eprintln!("{} of {container}: {}", output::printable(path), ended.complaint());
            Ok(())
        }
        _ => ended.checked(container),
    }
}

async fn into(client: &ClientArguments, users: &[&str], container: &str, from: &Path, path: &str) -> Result<(), Error> {
    let failed = |source| Error::File { path: from.to_owned(), source };
    // A symlink is followed; the copy has the name of the symlink.
    let real = from.canonicalize().map_err(failed)?;
    let is_contents = contents(&from.to_string_lossy()).is_some() || from == Path::new(".");
    let own = if is_contents { Some(OsStr::new(".")) } else { from.file_name().or_else(|| real.file_name()) };
    let own = own.map(OsStr::to_owned).ok_or_else(|| {
        Error::Usage(format!("{} has no file name: copy the files and directories in it one by one", from.display()))
    })?;
    let call = async |user: &str, command: &[&str]| {
        interruptible(exec(client, user, container, command.iter().map(ToString::to_string).collect(), None, None))
            .await
    };
    let is = async |kind: &str, path: &str| -> Result<bool, Error> {
        for user in users {
            if call(user, &["test", kind, path]).await?.code == 0 {
                return Ok(true);
            }
        }
        Ok(false)
    };
    let is_directory = path.starts_with('/') && is("-d", path).await?;
    let (directory, name) = if is_directory {
        (path.to_owned(), own)
    } else if path.starts_with('/') && path.ends_with('/') {
        return Err(Error::Copy(format!("{container}: there is no directory {path}")));
    } else {
        let (directory, name) = split(path)?;
        (directory, name.into())
    };

    let target = format!("{directory}/{}", name.display());
    let replaces_file = is("-f", &target).await?;
    if replaces_file && real.is_dir() {
        return Err(Error::Copy(format!("{container}: cannot replace the file {target} with a directory")));
    }
    as_any(users, async |user| {
        // `tar` would overwrite a file in place. An image need not have `mv`.
        if !replaces_file || matches!(call(user, &["mv"]).await, Err(Error::Copy(_))) {
            return send(client, user, container, real.clone(), &directory, name.clone()).await;
        }
        let partial_name = format!("{PARTIAL}{:08x}", rand::random::<u32>());
        let partial = format!("{directory}/{partial_name}");
        let replaced = async {
            send(client, user, container, real.clone(), &directory, partial_name.into()).await?;
            call(user, &["mv", "-f", &partial, &target]).await?.checked(container)
        };
        let outcome = replaced.await;
        if outcome.is_err() && call(user, &["rm", "-f", &partial]).await.is_err() {
            output::warn(&format!("{partial} may be left in {container}"));
        }
        outcome
    })
    .await
}

/// Copies a file or directory into a directory of a container, under a name.
async fn send(
    client: &ClientArguments,
    user: &str,
    container: &str,
    from: PathBuf,
    directory: &str,
    name: OsString,
) -> Result<(), Error> {
    let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
    let packing = tokio::task::spawn_blocking(move || pack(&from, &name, sender));
    // With `o`, the files belong to the container's user, as if it had written them.
    let command = ["tar", "xof", "-", "-C", directory].map(str::to_owned).to_vec();
    let ended = interruptible(exec(client, user, container, command, Some(receiver), None)).await;
    let packed = packing.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
    match packed {
        // The receiver stopped reading; its error is reported below.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
        Err(error) => return Err(Error::Copy(error.to_string())),
        Ok(()) => {}
    }
    ended?.checked(container)
}

/// How a command ended.
struct Ended {
    code: i32,
    stderr: String,
}

impl Ended {
    /// Returns the first line of tar's stderr: the last one only says that it failed.
    fn complaint(&self) -> String {
        let complaint = self.stderr.lines().map(str::trim).find(|line| !line.is_empty());
        complaint.map_or_else(
            || format!("tar in the container exited with code {}", self.code),
            |complaint| output::printable(complaint).into_owned(),
        )
    }

    /// Returns whether tar only complained about files that changed while it read them, like logs.
    fn has_only_changed(&self) -> bool {
        let harmless = ["changed as we read it", "removed before we read it", "file is the archive"];
        let mut lines = self.stderr.lines().filter(|line| !line.trim().is_empty()).peekable();
        self.code == 1 && lines.peek().is_some() && lines.all(|line| harmless.iter().any(|words| line.contains(words)))
    }

    fn checked(self, container: &str) -> Result<(), Error> {
        if self.code == 0 { Ok(()) } else { Err(Error::Copy(format!("{container}: {}", self.complaint()))) }
    }
}

/// Runs a command in a container, optionally with input and output.
async fn exec(
    client: &ClientArguments,
    user: &str,
    container: &str,
    command: Vec<String>,
    input: Option<mpsc::Receiver<Vec<u8>>>,
    output: Option<mpsc::Sender<Vec<u8>>>,
) -> Result<Ended, Error> {
    /// Stderr is not collected beyond about this many bytes.
    const STDERR: usize = 4096;
    let program = command.first().cloned().unwrap_or_default();
    let start = v1::ExecStart {
        container: container.to_owned(),
        command,
        user: user.to_owned(),
        input: input.is_some(),
        ..Default::default()
    };
    let (requests, mut responses) = begin(client, start).await?;
    // Stops sending input when this function returns.
    let _feeding = input.map(|mut input| {
        let requests = requests.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            while let Some(bytes) = input.recv().await {
                if requests.send(request(Request::Input(bytes))).await.is_err() {
                    return;
                }
            }
            let _ = requests.send(request(Request::InputEnd(v1::ExecInputEnd {}))).await;
        }))
    });
    let mut stderr = Vec::new();
    let code = loop {
        match responses.message().await?.ok_or(Error::NoAnswer)?.message {
            Some(Response::Stdout(bytes)) => {
                if let Some(output) = &output
                    && output.send(bytes).await.is_err()
                {
                    // Unpacking has failed, and reports its own error.
                    break 0;
                }
            }
            Some(Response::Stderr(bytes)) if stderr.len() < STDERR => stderr.extend(bytes),
            Some(Response::ExitCode(code)) => break code,
            Some(Response::Failed(failed)) if failed.not_found => {
                return Err(Error::Copy(format!(
                    "{container}: copying needs the program {program}, which its image does not have"
                )));
            }
            Some(Response::Failed(failed)) => return Err(Error::NotStarted { failed }),
            Some(Response::Started(_) | Response::Stderr(_)) | None => {}
        }
    };
    Ok(Ended { code, stderr: String::from_utf8_lossy(&stderr).into_owned() })
}

/// Reader of received chunks.
struct Chunks {
    from: mpsc::Receiver<Vec<u8>>,
    chunk: io::Cursor<Vec<u8>>,
}

impl Chunks {
    fn new(from: mpsc::Receiver<Vec<u8>>) -> Self {
        Self { from, chunk: io::Cursor::default() }
    }
}

impl io::Read for Chunks {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.chunk.read(into)?;
            if read > 0 || into.is_empty() {
                return Ok(read);
            }
            match self.from.blocking_recv() {
                Some(chunk) => self.chunk = io::Cursor::new(chunk),
                None => return Ok(0),
            }
        }
    }
}

/// Writer that sends its data in chunks.
struct Sink(mpsc::Sender<Vec<u8>>);

impl io::Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(bytes.to_vec()).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Error for special files, like sockets and devices, which cannot be copied.
const NO_FILE: &str = "is not a file, directory or link";

/// Writes a file or directory to a tar archive under a name; `.` stands for the contents of a directory.
fn pack(from: &Path, name: &OsStr, to: mpsc::Sender<Vec<u8>>) -> io::Result<()> {
    let mut archive = tar::Builder::new(io::BufWriter::with_capacity(CHUNK, Sink(to)));
    // The contents of a directory have no common parent in the archive.
    let name = if name == "." { PathBuf::new() } else { PathBuf::from(name) };
    let mut left = vec![(from.to_owned(), name)];
    let mut is_first = true;
    while let Some((path, name)) = left.pop() {
        let complaint = |error: io::Error| match error.kind() {
            io::ErrorKind::BrokenPipe => error,
            kind => io::Error::new(kind, format!("{}: {error}", path.display())),
        };
        let metadata = fs::symlink_metadata(&path).map_err(complaint)?;
        let mut header = tar::Header::new_gnu();
        header.set_metadata(&metadata);
        let is_wanted = std::mem::take(&mut is_first);
        if metadata.is_dir() {
            if !name.as_os_str().is_empty() {
                archive.append_data(&mut header, &name, io::empty()).map_err(complaint)?;
            }
            for entry in fs::read_dir(&path).map_err(complaint)? {
                let entry = entry.map_err(complaint)?;
                left.push((entry.path(), name.join(entry.file_name())));
            }
        } else if metadata.is_symlink() {
            archive.append_link(&mut header, &name, fs::read_link(&path).map_err(complaint)?).map_err(complaint)?;
        } else if metadata.is_file() {
            // The content is padded or truncated to the size in the header, in case the file changes meanwhile. Holes
            // are written as zeros: not every tar supports sparse files.
            let file = fs::File::open(&path).map_err(complaint)?;
            let content = file.chain(io::repeat(0)).take(metadata.len());
            archive.append_data(&mut header, &name, content).map_err(complaint)?;
        } else if is_wanted {
            return Err(complaint(io::Error::other(NO_FILE)));
        } else {
            eprintln!("{} is left out: it {NO_FILE}", path.display());
        }
    }
    io::Write::flush(&mut archive.into_inner()?)
}

/// Unpacks what an archive has below `name` to `target`. The archive is not trusted: entries outside of `name` or
/// `target` are errors.
fn unpack(archive: impl io::Read, name: &OsStr, target: &Path) -> io::Result<()> {
    let parent = target.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let named = |path: &Path, error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    let parent = parent.canonicalize().map_err(|error| named(parent, error))?;
    let own = target.file_name().ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
    let root = parent.join(own);
    let mut is_empty = true;
    let mut archive = tar::Archive::new(archive);
    // Their modes are set at the end, so that read-only directories can be filled.
    let mut directories = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = inside(&entry.path()?, name, &root)?;
        let is_root = path == root;
        let is_first = std::mem::take(&mut is_empty);
        let above = path.parent().unwrap_or(&root);
        // A symlink in the parent path would lead out of the target.
        if !is_root && above.canonicalize()? != above {
            return Err(outside(&path));
        }
        let kind = entry.header().entry_type();
        let known = fs::symlink_metadata(&path).ok();
        if kind.is_dir() {
            let is_there = known.is_some_and(|known| known.is_dir());
            if is_there && is_root && name == "." {
                // Only the contents are copied: the existing directory keeps its mode.
                continue;
            }
            if !is_there {
                fs::create_dir(&path).map_err(|error| named(&path, error))?;
            }
            directories.push((path, entry.header().mode()?));
            continue;
        }
        if kind.is_file() {
            let partial =
                tempfile::Builder::new().prefix(PARTIAL).tempfile_in(above).map_err(|error| named(&path, error))?;
            entry.unpack(&partial)?;
            partial.persist(&path).map_err(|failed| named(&path, failed.error))?;
            continue;
        }
        if known.is_some() {
            fs::remove_file(&path)?;
        }
        if kind.is_hard_link() {
            let other = entry.link_name()?.ok_or_else(|| outside(&path))?;
            let other = inside(&other, name, &root)?;
            let above = other.parent().unwrap_or(&root);
            let is_file = fs::symlink_metadata(&other).is_ok_and(|other| other.is_file());
            if above.canonicalize()? != above || !is_file {
                return Err(outside(&other));
            }
            fs::hard_link(other, &path)?;
        } else if kind.is_symlink() {
            entry.unpack(&path)?;
        } else if is_root && is_first {
            return Err(io::Error::other(NO_FILE));
        } else {
            let path = output::printable(&path.display().to_string()).into_owned();
            eprintln!("{} is left out: it {NO_FILE}", output::printable(&path));
        }
    }
    // Reads to the end, or tar would fail with a broken pipe.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    if is_empty {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "tar in the container wrote nothing"));
    }
    for (path, mode) in directories.into_iter().rev() {
        fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o7777))?;
    }
    Ok(())
}

/// Returns the local path of an archive entry.
fn inside(entry: &Path, name: &OsStr, root: &Path) -> io::Result<PathBuf> {
    let mut parts = entry.components().filter(|part| !matches!(part, Component::CurDir));
    // The contents of a directory have no common parent in the archive.
    if name != "." && parts.next() != Some(Component::Normal(name)) {
        return Err(outside(entry));
    }
    let mut path = root.to_owned();
    for part in parts {
        match part {
            Component::Normal(part) => path.push(part),
            _ => return Err(outside(entry)),
        }
    }
    Ok(path)
}

fn outside(path: &Path) -> io::Error {
    io::Error::other(format!("the container's archive has {}, which was not requested", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_files_are_unpacked_unchanged() {
        let place = tempfile::tempdir().expect("a directory");
        let from = place.path().join("from");
        fs::create_dir_all(from.join("a/b")).expect("writable");
        // A sparse file, which not every tar supports, and an empty file.
        fs::File::create(from.join("a/holes")).and_then(|file| file.set_len(1 << 20)).expect("writable");
        fs::write(from.join("a/b/empty"), "").expect("writable");
        let long = "x".repeat(200);
        fs::write(from.join(&long), "long").expect("writable");
        let _socket = std::os::unix::net::UnixListener::bind(from.join("socket")).expect("a socket");
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let packing = {
            let from = from.clone();
            std::thread::spawn(move || pack(&from, OsStr::new("name"), sender))
        };
        unpack(Chunks::new(receiver), OsStr::new("name"), &place.path().join("to")).expect("unpacked");
        packing.join().expect("no panic").expect("packed");
        let to = place.path().join("to");
        assert!(fs::read(to.join("a/holes")).expect("readable") == vec![0; 1 << 20]);
        assert_eq!(fs::read_to_string(to.join(long)).expect("readable"), "long");
        assert!(to.join("a/b/empty").is_file() && !to.join("socket").exists());

        // The contents, into an existing directory, twice.
        for _ in 0..2 {
            let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
            let packing = {
                let from = from.join("a");
                std::thread::spawn(move || pack(&from, OsStr::new("."), sender))
            };
            unpack(Chunks::new(receiver), OsStr::new("."), &to).expect("unpacked");
            packing.join().expect("no panic").expect("packed");
        }
        assert!(to.join("b/empty").is_file() && to.join("holes").is_file() && to.join("a").is_dir());
        // A special file is an error if it is the only file to copy.
        let (sender, _receiver) = mpsc::channel(QUEUE_LENGTH);
        assert!(pack(&from.join("socket"), OsStr::new("socket"), sender).unwrap_err().to_string().contains(NO_FILE));
        assert!(unpack(io::empty(), OsStr::new("x"), &to.join("x")).is_err());
        let missing = unpack(io::empty(), OsStr::new("x"), &to.join("none/x")).unwrap_err();
        assert!(missing.to_string().contains("/none: "), "{missing}");
    }

    #[test]
    fn the_first_error_line_of_tar_is_reported() {
        let ended = |stderr: &str| Ended { code: 1, stderr: stderr.to_owned() };
        let missing = "tar: x: Cannot stat: No such file\ntar: Exiting with failure status due to previous errors\n";
        assert_eq!(ended(missing).complaint(), "tar: x: Cannot stat: No such file");
        assert!(!ended(missing).has_only_changed() && !ended("").has_only_changed());
        assert!(ended("tar: log: file changed as we read it\n").has_only_changed());
        assert_eq!(ended("\x1b[2Jgone").complaint(), "\\u{1b}[2Jgone");
    }

    #[test]
    fn local_and_container_paths_are_distinguished() {
        let inside =
            |container: &str, path: &str| CopyPath::Inside { container: container.to_owned(), path: path.to_owned() };
        assert_eq!(CopyPath::parse("web-1:/etc/hosts"), inside("web-1", "/etc/hosts"));
        assert_eq!(CopyPath::parse("./web:1"), CopyPath::Here("./web:1".into()));
        assert_eq!(CopyPath::parse("/a/b:c"), CopyPath::Here("/a/b:c".into()));
        assert_eq!((contents("/etc/."), contents("/."), contents("/etc/a.")), (Some("/etc"), Some("/"), None));
        assert_eq!(split("/etc/hosts/").ok(), Some(("/etc".to_owned(), "hosts".to_owned())));
        assert_eq!(split("/etc").ok(), Some(("/".to_owned(), "etc".to_owned())));
        for path in ["etc/hosts", "/", "/etc/..", "", "/etc/."] {
            assert!(split(path).is_err(), "{path}");
        }
    }

    fn entry(archive: &mut tar::Builder<Vec<u8>>, kind: tar::EntryType, path: &str, link: &str, content: &str) {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(if kind.is_dir() { 0o755 } else { 0o640 });
        header.set_size(content.len() as u64);
        // Set directly, because the setters refuse such paths.
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_cksum();
        archive.append(&header, content.as_bytes()).expect("written");
    }

    #[test]
    fn unpacking_never_writes_outside_the_target() {
        use tar::EntryType::{Directory, Link, Regular, Symlink};

        let place = tempfile::tempdir().expect("a directory");
        let target = place.path().join("copy");
        let unpacked = |entries: &[(tar::EntryType, &str, &str, &str)]| {
            let mut archive = tar::Builder::new(Vec::new());
            entries.iter().for_each(|(kind, path, link, content)| entry(&mut archive, *kind, path, link, content));
            let archive = archive.into_inner().expect("written");
            unpack(archive.as_slice(), OsStr::new("data"), &target)
        };
        let all = [
            (Directory, "data", "", ""),
            (Regular, "data/a", "", "one"),
            (Link, "data/b", "data/a", ""),
            (Symlink, "data/c", "/etc", ""),
        ];
        unpacked(&all).expect("unpacked");
        // Again, over the existing files.
        unpacked(&all).expect("unpacked");
        assert_eq!(fs::read_to_string(target.join("b")).expect("readable"), "one");
        assert_eq!(fs::read_link(target.join("c")).expect("a link"), Path::new("/etc"));
        fs::write(place.path().join("secret"), "kept").expect("writable");
        let outside = place.path().join("secret").display().to_string();
        for wrong in [
            (Regular, "data/../secret", "", "x"),
            (Regular, "/etc/x", "", "x"),
            (Regular, "other", "", "x"),
            (Regular, "data/c/x", "", "x"),
            (Link, "data/d", outside.as_str(), ""),
            (Link, "data/d", "data/../secret", ""),
            (Link, "data/d", "data/c/passwd", ""),
        ] {
            assert!(unpacked(&[wrong]).is_err(), "{wrong:?}");
        }
        // An existing symlink is replaced, and its target is unchanged.
        std::os::unix::fs::symlink("../secret", target.join("e")).expect("a link");
        unpacked(&[(Regular, "data/e", "", "new")]).expect("unpacked");
        assert_eq!(fs::read_to_string(place.path().join("secret")).expect("readable"), "kept");
        assert_eq!(fs::read_to_string(target.join("e")).expect("readable"), "new");
    }
}
