use std::{
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

/// Fault in the download of large blobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlobFault {
    /// Sends a byte every 100 seconds, just within the timeout of a read.
    SlowBody,
    /// Closes each connection after this many bytes.
    TruncatedBody(u64),
    /// Responds that the blob does not exist.
    MissingBlob,
}

/// Largest blob that is always forwarded without a fault, in bytes. Image configurations are smaller.
const SMALL: u64 = 4096;

/// HTTP proxy in front of a registry that forwards everything, but injects a fault into blob downloads.
#[derive(Debug)]
pub struct Front {
    /// Address of the proxy, as HOST:PORT.
    pub host: String,
    /// Number of requests for large blobs.
    asked: Arc<AtomicUsize>,
    ended: Arc<AtomicBool>,
}

impl Front {
    /// Starts a proxy in front of `host`.
    #[must_use]
    pub fn start(host: &str, trouble: BlobFault) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let (asked, ended) = (Arc::<AtomicUsize>::default(), Arc::<AtomicBool>::default());
        let front = Self { host: address.to_string(), asked: Arc::clone(&asked), ended: Arc::clone(&ended) };
        let behind = host.to_owned();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if ended.load(Ordering::Relaxed) {
                    return;
                }
                let (behind, asked, ended) = (behind.clone(), Arc::clone(&asked), Arc::clone(&ended));
                // Failed connections are part of the test.
                thread::spawn(move || drop(pass(client, &behind, trouble, &asked, &ended)));
            }
        });
        front
    }

    /// Number of requests for large blobs.
    #[must_use]
    pub fn asked(&self) -> usize {
        self.asked.load(Ordering::Relaxed)
    }
}

impl Drop for Front {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
        // Unblocks the thread that accepts connections.
        drop(TcpStream::connect(&self.host));
    }
}

/// Reads the head of an HTTP message, up to and including the first empty line.
pub(crate) fn head(stream: &mut impl Read) -> io::Result<String> {
    let (mut head, mut byte) = (Vec::new(), [0]);
    while !head.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    Ok(String::from_utf8_lossy(&head).into_owned())
}

/// Forwards one request; each connection carries only one.
fn pass(
    mut client: TcpStream,
    behind: &str,
    trouble: BlobFault,
    asked: &AtomicUsize,
    ended: &AtomicBool,
) -> io::Result<()> {
    let request = head(&mut client)?;
    let mut server = TcpStream::connect(behind)?;
    server.write_all(request.replacen("\r\n", "\r\nConnection: close\r\n", 1).as_bytes())?;
    let response = head(&mut server)?;
    let lower = response.to_lowercase();
    let size = lower.lines().find_map(|line| line.strip_prefix("content-length: ")?.trim().parse::<u64>().ok());
    let is_faulty = request.contains("/blobs/") && size.is_none_or(|size| size > SMALL);
    if is_faulty {
        asked.fetch_add(1, Ordering::Relaxed);
    }
    if is_faulty && trouble == BlobFault::MissingBlob {
        return client.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    }
    client.write_all(response.replacen("\r\n", "\r\nConnection: close\r\n", 1).as_bytes())?;
    match trouble {
        BlobFault::SlowBody if is_faulty => {
            let mut byte = [0];
            while !ended.load(Ordering::Relaxed) && server.read(&mut byte)? > 0 {
                client.write_all(&byte)?;
                thread::sleep(Duration::from_secs(100));
            }
        }
        BlobFault::TruncatedBody(bytes) if is_faulty => {
            io::copy(&mut server.take(bytes), &mut client)?;
        }
        _ => drop(io::copy(&mut server, &mut client)?),
    }
    Ok(())
}
