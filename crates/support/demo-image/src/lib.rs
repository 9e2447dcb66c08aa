//! Container images made from this machine's programs, as OCI archives: a small one from a static busybox, for trying
//! Warren without a registry, and images of a single program.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _, Write},
    path::{Path, PathBuf},
    process::Command,
};

use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

/// The image's full name.
pub const NAME: &str = "localhost/warren-demo:latest";

struct Blob {
    digest: String,
    bytes: Vec<u8>,
}

impl Blob {
    fn new(bytes: Vec<u8>) -> Self {
        let digest = HEXLOWER.encode(&Sha256::digest(&bytes));
        Self { digest, bytes }
    }

    fn json(value: &Value) -> Self {
        Self::new(value.to_string().into_bytes())
    }

    fn descriptor(&self, media_type: &str) -> Value {
        json!({ "mediaType": media_type, "digest": format!("sha256:{}", self.digest), "size": self.bytes.len() })
    }
}

/// Writes the archive to `to`. `busybox` must be a static binary.
///
/// # Errors
///
/// When busybox cannot be run or read, or the archive not be written.
pub fn write(busybox: &Path, to: &Path) -> io::Result<()> {
    let config = json!({ "Env": ["PATH=/bin"], "Cmd": ["sh", "-c", DEFAULT_SCRIPT] });
    archive(NAME, OWN_ARCHITECTURE, &config, layer(busybox)?, to)
}

const OWN_ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

/// The shared libraries that a program needs.
#[derive(Clone, Debug)]
pub struct Libraries {
    /// Their architecture, as images name it.
    pub architecture: &'static str,
    /// For each, its path in an image and its file on this machine.
    pub files: BTreeMap<PathBuf, PathBuf>,
}

impl Libraries {
    /// Finds those of a program for this machine.
    ///
    /// # Errors
    ///
    /// When `ldd` cannot be run, or a library is missing.
    pub fn of(program: &Path) -> io::Result<Self> {
        Self::listed_by(&mut Command::new("ldd"), program, OWN_ARCHITECTURE, Path::new("/"))
    }

    /// Finds those of a program with a command that lists them as `ldd` does, below `root`. A static program has none.
    ///
    /// # Errors
    ///
    /// When the program cannot be read, the command fails, or a library is missing.
    pub fn listed_by(ldd: &mut Command, program: &Path, architecture: &'static str, root: &Path) -> io::Result<Self> {
        // The path of the dynamic loader follows the program's headers.
        let mut head = Vec::new();
        File::open(program)?.take(4096).read_to_end(&mut head)?;
        if !String::from_utf8_lossy(&head).contains("/ld-") {
            return Ok(Self { architecture, files: BTreeMap::new() });
        }
        let output = ldd.arg(program).output()?;
        let listed = String::from_utf8_lossy(&output.stdout);
        if !output.status.success() || listed.contains("not found") {
            return Err(io::Error::other(format!("{listed}{}", String::from_utf8_lossy(&output.stderr))));
        }
        // `libc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x...)`, or the dynamic loader's path alone.
        let paths = listed.lines().filter_map(|line| line.split_whitespace().find_map(|word| word.strip_prefix('/')));
        Ok(Self { architecture, files: paths.map(|path| (path.into(), root.join(path))).collect() })
    }
}

/// Writes an image of a program with the shared libraries that it needs, and this machine's CA certificates. `name` is
/// the image's full name. Its entrypoint is the program.
///
/// # Errors
///
/// When a file cannot be read, or the archive cannot be written.
pub fn write_program(name: &str, program: &Path, libraries: &Libraries, to: &Path) -> io::Result<()> {
    let file = program.file_name().unwrap_or_default().to_string_lossy();
    let mut layer = tar::Builder::new(Vec::new());
    append(&mut layer, &format!("usr/bin/{file}"), &std::fs::read(program)?, 0o755)?;
    for (path, file) in &libraries.files {
        append(&mut layer, &path.to_string_lossy(), &std::fs::read(file)?, 0o755)?;
    }
    if Path::new(AUTHORITIES).exists() {
        append(&mut layer, AUTHORITIES.trim_start_matches('/'), &std::fs::read(AUTHORITIES)?, 0o755)?;
    }
    let config = json!({ "Entrypoint": [format!("/usr/bin/{file}")] });
    archive(name, libraries.architecture, &config, layer.into_inner()?, to)
}

/// CA certificates on Debian.
const AUTHORITIES: &str = "/etc/ssl/certs/ca-certificates.crt";

fn archive(name: &str, architecture: &str, config: &Value, layer: Vec<u8>, to: &Path) -> io::Result<()> {
    let layer = Blob::new(layer);
    let config = Blob::json(&json!({
        "architecture": architecture,
        "os": "linux",
        "config": config,
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{}", layer.digest)] },
    }));
    let manifest = Blob::json(&json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config.descriptor("application/vnd.oci.image.config.v1+json"),
        "layers": [layer.descriptor("application/vnd.oci.image.layer.v1.tar")],
    }));
    let tag = name.rsplit(':').next();
    let mut target = manifest.descriptor("application/vnd.oci.image.manifest.v1+json");
    target["annotations"] = json!({ "io.containerd.image.name": name, "org.opencontainers.image.ref.name": tag });
    let index = json!({ "schemaVersion": 2, "manifests": [target] }).to_string();

    // For `docker load`, unless Docker stores images in containerd.
    let path = |blob: &Blob| format!("blobs/sha256/{}", blob.digest);
    let docker = json!([{ "Config": path(&config), "RepoTags": [name], "Layers": [path(&layer)] }]).to_string();

    let mut archive = tar::Builder::new(File::create(to)?);
    append(&mut archive, "oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#, 0o644)?;
    append(&mut archive, "index.json", index.as_bytes(), 0o644)?;
    append(&mut archive, "manifest.json", docker.as_bytes(), 0o644)?;
    for blob in [layer, config, manifest] {
        append(&mut archive, &path(&blob), &blob.bytes, 0o644)?;
    }
    archive.into_inner()?.flush()
}

/// Sleeps until SIGTERM, and then exits at once: a shell as PID 1 ignores SIGTERM unless it traps it.
const DEFAULT_SCRIPT: &str = "trap 'exit 0' TERM; while :; do sleep 1 & wait $!; done";

/// Root and an unprivileged user.
const PASSWD: &[u8] = b"root:x:0:0:root:/root:/bin/sh\ndemo:x:1000:1000:demo:/tmp:/bin/sh\n";
const GROUP: &[u8] = b"root:x:0:\ndemo:x:1000:\nusers:x:100:demo\n";

fn layer(busybox: &Path) -> io::Result<Vec<u8>> {
    let mut layer = tar::Builder::new(Vec::new());
    for directory in ["bin", "dev", "etc", "proc", "root", "sys", "tmp"] {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(tar::EntryType::Directory);
        header.set_mode(if directory == "tmp" { 0o1777 } else { 0o755 });
        header.set_size(0);
        layer.append_data(&mut header, directory, io::empty())?;
    }
    append(&mut layer, "bin/busybox", &std::fs::read(busybox)?, 0o755)?;
    append(&mut layer, "etc/passwd", PASSWD, 0o644)?;
    append(&mut layer, "etc/group", GROUP, 0o644)?;
    let applets = Command::new(busybox).arg("--list").output()?;
    for applet in String::from_utf8_lossy(&applets.stdout).lines().filter(|applet| *applet != "busybox") {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_mode(0o777);
        header.set_size(0);
        layer.append_link(&mut header, format!("bin/{applet}"), "busybox")?;
    }
    layer.into_inner()
}

fn append(archive: &mut tar::Builder<impl Write>, path: &str, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut header = tar::Header::new_ustar();
    header.set_mode(mode);
    header.set_size(bytes.len() as u64);
    archive.append_data(&mut header, path, bytes)
}
