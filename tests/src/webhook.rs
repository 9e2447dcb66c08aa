use std::{
    io::{self, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU16, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::front::head;

/// An HTTP server that keeps the requests which it accepts. It runs until the test ends.
#[derive(Clone, Debug)]
pub struct Webhook {
    /// Like `http://127.0.0.1:4000`.
    pub url: String,
    status: Arc<AtomicU16>,
    accepted: Arc<Mutex<Vec<Delivery>>>,
}

/// A request to a [`Webhook`].
#[derive(Clone, Debug)]
pub struct Delivery {
    /// When it arrived.
    pub at: Instant,
    /// Its first line and headers, in lower case.
    pub head: String,
    /// Its body.
    pub body: String,
}

impl Webhook {
    /// Starts one at an IP address of the test.
    #[must_use]
    pub fn start(address: &str) -> Self {
        let listener = TcpListener::bind((address, 0)).expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let webhook = Self { url, status: Arc::new(200.into()), accepted: Arc::default() };
        let server = webhook.clone();
        // Its clients may be killed at any time.
        thread::spawn(move || listener.incoming().flatten().for_each(|client| drop(server.answer(client))));
        webhook
    }

    /// Answers with this status from now on.
    pub fn set_status(&self, status: u16) {
        self.status.store(status, Ordering::Relaxed);
    }

    /// Returns the accepted requests for a path, oldest first.
    #[must_use]
    pub fn received(&self, path: &str) -> Vec<Delivery> {
        let accepted = self.accepted.lock().expect("no panics");
        accepted.iter().filter(|request| request.head.split(' ').nth(1) == Some(path)).cloned().collect()
    }

    /// Returns the notifications that were sent to a path as JSON, each with the time of its arrival.
    #[must_use]
    pub fn notifications(&self, path: &str) -> Vec<(Instant, Value)> {
        let unpack = |delivery: Delivery| {
            let message: Value = serde_json::from_str(&delivery.body).expect("JSON");
            message["notifications"].as_array().cloned().expect("a list").into_iter().map(move |one| (delivery.at, one))
        };
        self.received(path).into_iter().flat_map(unpack).collect()
    }

    fn answer(&self, mut client: TcpStream) -> io::Result<()> {
        client.set_read_timeout(Some(Duration::from_secs(5)))?;
        let head = head(&mut client)?.to_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        client.read_exact(&mut body)?;
        let status = self.status.load(Ordering::Relaxed);
        if status == 200 {
            let body = String::from_utf8(body).expect("text");
            self.accepted.lock().expect("no panics").push(Delivery { at: Instant::now(), head, body });
        }
        client.write_all(format!("HTTP/1.1 {status} \r\nContent-Length: 0\r\nConnection: close\r\n\r\n").as_bytes())
    }
}
