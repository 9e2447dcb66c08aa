use std::{
    collections::HashMap,
    io::{BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use flate2::{Compression, write::GzEncoder};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

/// Response of a malicious registry.
#[derive(Clone, Debug)]
pub enum HostileResponse {
    /// Content type and body.
    Bytes(&'static str, Vec<u8>),
    /// Beginning of a body, followed by endless spaces.
    Endless(Vec<u8>),
    /// Authentication challenge that points to this token endpoint.
    Realm(String),
    /// Redirect to this location.
    Redirect(String),
}

/// HTTP server that acts as a malicious registry and sends the responses that a test sets.
#[derive(Debug)]
pub struct HostileRegistry {
    /// Its address, as HOST:PORT.
    pub host: String,
    answers: Arc<Mutex<HashMap<String, HostileResponse>>>,
    sent: Arc<AtomicU64>,
    asked: Arc<Mutex<Vec<String>>>,
}

impl HostileRegistry {
    /// Starts a registry on an address of this machine. It runs until the process exits.
    ///
    /// # Panics
    ///
    /// When `address` does not belong to this machine.
    #[must_use]
    pub fn start(address: &str) -> Self {
        let listener = TcpListener::bind((address, 0)).expect("an address of this machine");
        let host = format!("{address}:{}", listener.local_addr().expect("an address").port());
        let hostile = Self { host, answers: Arc::default(), sent: Arc::default(), asked: Arc::default() };
        let (answers, sent, asked) =
            (Arc::clone(&hostile.answers), Arc::clone(&hostile.sent), Arc::clone(&hostile.asked));
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (answers, sent, asked) = (Arc::clone(&answers), Arc::clone(&sent), Arc::clone(&asked));
                // A client that disconnects is not an error.
                thread::spawn(move || drop(answer(stream, &answers, &sent, &asked)));
            }
        });
        hostile
    }

    /// Sets the response for a path. A path that ends with a slash applies to all paths directly below it.
    pub fn say(&self, path: impl Into<String>, harm: HostileResponse) {
        self.answers.lock().insert(path.into(), harm);
    }

    /// Number of bytes sent so far.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Paths requested so far.
    #[must_use]
    pub fn asked(&self) -> Vec<String> {
        self.asked.lock().clone()
    }

    /// Serves an image with this configuration and these layers, and returns its name.
    #[must_use]
    pub fn image(&self, repository: &str, mut configuration: Value, layers: &[Vec<u8>]) -> String {
        let blob = |bytes: Vec<u8>, kind: &str| {
            let (digest, size) = (digest(&bytes), bytes.len());
            self.say(
                format!("/v2/{repository}/blobs/{digest}"),
                HostileResponse::Bytes("application/octet-stream", bytes),
            );
            json!({ "mediaType": kind, "digest": digest, "size": size })
        };
        let layers: Vec<_> =
            layers.iter().map(|layer| blob(layer.clone(), "application/vnd.oci.image.layer.v1.tar+gzip")).collect();
        if configuration.get("rootfs").is_none() {
            // Digests of the compressed layers are not valid diff IDs, but no pull gets as far as checking them.
            let diffs: Vec<_> = layers.iter().map(|layer| layer["digest"].clone()).collect();
            configuration["rootfs"] = json!({ "type": "layers", "diff_ids": diffs });
        }
        let config = blob(configuration.to_string().into_bytes(), "application/vnd.oci.image.config.v1+json");
        let manifest = json!({ "schemaVersion": 2, "config": config, "layers": layers }).to_string().into_bytes();
        let kind = "application/vnd.oci.image.manifest.v1+json";
        for reference in ["latest".to_owned(), digest(&manifest)] {
            let path = format!("/v2/{repository}/manifests/{reference}");
            self.say(path, HostileResponse::Bytes(kind, manifest.clone()));
        }
        format!("{}/{repository}", self.host)
    }
}

fn digest(bytes: &[u8]) -> String {
    let hex: String = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hex}")
}

/// Builds a layer with a file of `times` × 64 MiB of zeros, which compresses to about a thousandth of that size.
///
/// # Panics
///
/// Never: everything is written to memory.
#[must_use]
pub fn zeros(times: u64) -> Vec<u8> {
    const PART: usize = 64 << 20;
    let gzip = |bytes: &[u8]| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).expect("memory");
        encoder.finish().expect("memory")
    };
    let mut header = tar::Header::new_gnu();
    header.set_path("zeros").expect("short");
    header.set_size(times * PART as u64);
    header.set_mode(0o644);
    header.set_cksum();
    // Concatenated gzip members decompress to one stream.
    let (mut layer, part) = (gzip(header.as_bytes()), gzip(&vec![0; PART]));
    for _ in 0..times {
        layer.extend(&part);
    }
    layer.extend(gzip(&[0; 1024]));
    layer
}

fn answer(
    mut stream: TcpStream,
    answers: &Mutex<HashMap<String, HostileResponse>>,
    sent: &AtomicU64,
    asked: &Mutex<Vec<String>>,
) -> std::io::Result<()> {
    let mut lines = BufReader::new(stream.try_clone()?).lines();
    let first = lines.next().transpose()?.unwrap_or_default();
    let mut head = vec![first.clone()];
    for line in lines.by_ref() {
        let line = line?;
        if line.is_empty() {
            break;
        }
        head.push(line);
    }
    let path = first.split(' ').nth(1).unwrap_or_default().to_owned();
    asked.lock().push(path.clone());
    let plain = path.split('?').next().unwrap_or_default();
    let directory = plain.rfind('/').map_or("", |end| &plain[..=end]);
    let harm = {
        let answers = answers.lock();
        answers.get(plain).or_else(|| answers.get(directory)).cloned()
    };
    let mut write = |bytes: &[u8]| {
        sent.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        stream.write_all(bytes)
    };
    match harm {
        Some(HostileResponse::Bytes(kind, bytes)) => {
            let length = bytes.len();
            write(
                format!("HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n")
                    .as_bytes(),
            )?;
            write(&bytes)
        }
        Some(HostileResponse::Endless(bytes)) => {
            write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")?;
            write(&bytes)?;
            let blanks = vec![b' '; 1 << 16];
            loop {
                write(&blanks)?;
            }
        }
        Some(HostileResponse::Realm(realm)) => write(
            format!(
                "HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: Bearer realm=\"{realm}\",service=\"x\"\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
            )
            .as_bytes(),
        ),
        Some(HostileResponse::Redirect(location)) => write(
            format!("HTTP/1.1 307 Elsewhere\r\nLocation: {location}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
                .as_bytes(),
        ),
        None => write(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"),
    }
}
