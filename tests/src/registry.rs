use std::{
    collections::BTreeMap,
    fs,
    io::Read as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use rustix::process::Signal;

use crate::{Process, TokenServer, World, find, free_port, until};

/// A Docker registry (Debian's package `docker-registry`).
#[derive(Debug)]
pub struct Registry {
    process: Process,
    root: PathBuf,
    authorization: Option<String>,
    /// Server that issues tokens for it.
    pub tokens: Option<TokenServer>,
    scheme: &'static str,
    ca: Option<PathBuf>,
    /// Host and port, as in image names.
    pub host: String,
}

/// Options of a [`Registry`].
#[derive(Clone, Copy, Debug, Default)]
pub struct RegistryOptions<'a> {
    /// User and password that every request must authenticate with.
    pub user: Option<(&'a str, &'a str)>,
    /// Authenticates the user by a token server instead of the registry itself.
    pub tokens: bool,
    /// Serves HTTPS with a self-signed certificate.
    pub tls: bool,
    /// Address to listen on; default: 127.0.0.1, which other nodes cannot reach.
    pub address: Option<&'a str>,
}

/// Reads the files of an OCI layout from an archive, by path.
fn blobs(archive: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut archive = tar::Archive::new(fs::File::open(archive).expect("an archive"));
    let mut blobs = BTreeMap::new();
    for entry in archive.entries().expect("a tar file") {
        let mut entry = entry.expect("an entry");
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).expect("readable");
        blobs.insert(entry.path().expect("a path").to_string_lossy().into_owned(), bytes);
    }
    blobs
}

impl Registry {
    /// Starts a registry that stores its files below the world's directory.
    #[must_use]
    pub fn start(world: &World, name: &str, options: RegistryOptions<'_>) -> Self {
        let root = world.path(name);
        fs::create_dir(&root).expect("writable");
        let port = free_port();
        let host = format!("{}:{port}", options.address.unwrap_or("127.0.0.1"));
        let mut config = format!(
            "version: 0.1\nlog: {{level: info, accesslog: {{disabled: false}}}}\nstorage: {{filesystem: {{rootdirectory: {}}}, \
             delete: {{enabled: true}}}}\nhttp:\n  addr: {host}\n",
            root.display()
        );
        let mut ca = None;
        if options.tls {
            let (certificate, key) = (root.join("cert.pem"), root.join("key.pem"));
            // As people make them: it claims to be a CA's.
            let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=registry -addext subjectAltName=IP:127.0.0.1";
            let mut openssl = Command::new(find("openssl"));
            openssl.args(request.split(' ')).arg("-out").arg(&certificate).arg("-keyout").arg(&key);
            let _ = World::run(&mut openssl).succeeded();
            config += &format!("  tls: {{certificate: {}, key: {}}}\n", certificate.display(), key.display());
            ca = Some(certificate);
        }
        let mut authorization = None;
        let mut tokens = None;
        if let Some(user) = options.user.filter(|_| options.tokens) {
            let certificate = root.join("tokens.pem");
            let server = TokenServer::start(user, &certificate);
            config += &server.configuration(&certificate);
            tokens = Some(server);
        } else if let Some((user, password)) = options.user {
            let mut htpasswd = Command::new(find("htpasswd"));
            let listed = htpasswd.args(["-Bbn", user, password]).output().expect("htpasswd");
            let file = root.join("htpasswd");
            fs::write(&file, listed.stdout).expect("writable");
            config += &format!("auth: {{htpasswd: {{realm: test, path: {}}}}}\n", file.display());
            authorization = Some(format!("Basic {}", base64(&format!("{user}:{password}"))));
        }
        let file = root.join("config.yml");
        fs::write(&file, config).expect("writable");
        let mut command = Command::new(find("docker-registry"));
        command.arg("serve").arg(&file);
        let process = Process::start(name, &mut command, world.directory.path());
        let scheme = if options.tls { "https" } else { "http" };
        let registry = Self { process, root, authorization, tokens, scheme, ca, host };
        until("the registry answers", || registry.request("GET", "/v2/", &[]).map(drop));
        registry
    }

    /// Starts a manager and an agent that reach it without TLS, and waits until the agent is ready.
    pub fn start_warren(&self, world: &mut World) {
        let plain = ["--registry-plain", self.host.as_str()];
        let mut manager = world.manager_command();
        manager.args(plain);
        world.start_manager_as(manager);
        world.start_agent(&plain);
        world.wait_ready();
    }

    /// Stalls it: connections are accepted, but not answered until [`Self::resume`].
    pub fn pause(&self) {
        self.process.signal(Signal::STOP);
    }

    /// Lets it answer again.
    pub fn resume(&self) {
        self.process.signal(Signal::CONT);
    }

    /// Path of the certificate that clients must trust.
    #[must_use]
    pub fn ca(&self) -> &Path {
        self.ca.as_deref().expect("it speaks HTTPS")
    }

    /// Sends a request with curl, which supports HTTP and HTTPS; returns the response headers, or `None` on failure.
    fn request(&self, method: &str, target: &str, arguments: &[&str]) -> Option<String> {
        let url = if target.starts_with("http") {
            target.to_owned()
        } else {
            format!("{}://{}{target}", self.scheme, self.host)
        };
        let mut curl = Command::new(find("curl"));
        curl.args(["--http1.1", "--silent", "--show-error", "--fail", "--dump-header", "-", "--output", "/dev/null"]);
        if let Some(ca) = &self.ca {
            curl.arg("--cacert").arg(ca);
        }
        let path = target.split_once("/v2/").map_or("", |(_, path)| path);
        let repository = path.split(['/', '?']).next().unwrap_or_default();
        let token = self.tokens.as_ref().map(|tokens| tokens.push_authorization(repository));
        if let Some(authorization) = token.as_ref().or(self.authorization.as_ref()) {
            curl.args(["--header", &format!("Authorization: {authorization}")]);
        }
        let output = curl.args(["--request", method]).args(arguments).arg(&url).output().expect("curl");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn put(&self, target: &str, bytes: &[u8], media_type: &str) -> String {
        let body = self.root.join("body");
        fs::write(&body, bytes).expect("writable");
        let (data, kind) = (format!("@{}", body.display()), format!("Content-Type: {media_type}"));
        let put = self.request("PUT", target, &["--data-binary", &data, "--header", &kind]);
        put.unwrap_or_else(|| panic!("{target} cannot be put"))
    }

    /// Pushes a blob and returns its digest.
    pub fn put_blob(&self, repository: &str, bytes: &[u8]) -> String {
        let digest = sha256(bytes);
        let upload = format!("/v2/{repository}/blobs/uploads/");
        let answer = self.request("POST", &upload, &["--data", ""]).expect("an upload");
        let location = answer.lines().find_map(|line| line.strip_prefix("Location: ")).expect("a location");
        let location = location.trim();
        let separator = if location.contains('?') { '&' } else { '?' };
        let _ = self.put(&format!("{location}{separator}digest={digest}"), bytes, "application/octet-stream");
        digest
    }

    /// Pushes the image of an archive and returns its digest. `change` modifies the image configuration first.
    pub fn push(
        &self,
        archive: &Path,
        repository: &str,
        tag: &str,
        change: impl FnOnce(&mut serde_json::Value),
    ) -> String {
        self.push_with(archive, repository, tag, &[], change)
    }

    /// Like [`Self::push`], with additional layers on top: uncompressed tar files.
    pub fn push_with(
        &self,
        archive: &Path,
        repository: &str,
        tag: &str,
        layers: &[Vec<u8>],
        change: impl FnOnce(&mut serde_json::Value),
    ) -> String {
        let blobs = blobs(archive);
        let json = |path: &str| -> serde_json::Value { serde_json::from_slice(&blobs[path]).expect("JSON") };
        let path =
            |digest: &serde_json::Value| format!("blobs/{}", digest.as_str().expect("a digest").replace(':', "/"));
        let mut manifest = json(&path(&json("index.json")["manifests"][0]["digest"]));
        for layer in manifest["layers"].as_array().expect("layers") {
            self.put_blob(repository, &blobs[&path(&layer["digest"])]);
        }
        let mut config = json(&path(&manifest["config"]["digest"]));
        for layer in layers {
            let digest = self.put_blob(repository, layer);
            config["rootfs"]["diff_ids"].as_array_mut().expect("a list").push(digest.as_str().into());
            manifest["layers"].as_array_mut().expect("a list").push(serde_json::json!({
                "mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": digest, "size": layer.len(),
            }));
        }
        change(&mut config);
        let config = config.to_string().into_bytes();
        manifest["config"]["digest"] = self.put_blob(repository, &config).into();
        manifest["config"]["size"] = config.len().into();
        self.put_manifest(repository, tag, &manifest)
    }

    /// Pushes a manifest or an index and returns its digest.
    pub fn put_manifest(&self, repository: &str, tag: &str, manifest: &serde_json::Value) -> String {
        let bytes = manifest.to_string().into_bytes();
        let media_type = manifest["mediaType"].as_str().expect("a media type");
        let _ = self.put(&format!("/v2/{repository}/manifests/{tag}"), &bytes, media_type);
        sha256(&bytes)
    }

    /// Path of a blob in the registry's storage.
    #[must_use]
    pub fn blob(&self, digest: &str) -> PathBuf {
        let hex = digest.trim_start_matches("sha256:");
        self.root.join("docker/registry/v2/blobs/sha256").join(&hex[..2]).join(hex).join("data")
    }

    /// Digest of the first layer of an image.
    #[must_use]
    pub fn layer(&self, manifest: &str) -> String {
        let manifest: serde_json::Value =
            serde_json::from_slice(&fs::read(self.blob(manifest)).expect("a manifest")).expect("JSON");
        manifest["layers"][0]["digest"].as_str().expect("a digest").to_owned()
    }

    /// Number of GET requests so far whose log line contains `what`.
    #[must_use]
    pub fn asked(&self, what: &str) -> usize {
        // The registry logs a request only after responding.
        std::thread::sleep(Duration::from_millis(50));
        self.process.log().lines().filter(|line| line.contains("\"GET ") && line.contains(what)).count()
    }
}

fn sha256(bytes: &[u8]) -> String {
    use sha2::{Digest as _, Sha256};

    let hex: String = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hex}")
}

fn base64(text: &str) -> String {
    use base64::{Engine as _, engine::general_purpose::STANDARD};

    STANDARD.encode(text)
}
