//! An HTTP gateway in front of a registry, whose behavior a test scripts.

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

/// What to do with a request.
pub(crate) enum Action {
    /// Sends this request to the registry.
    Forward(String),
    /// Responds with this status, which headers may follow.
    Respond(String),
}

pub(crate) struct Gateway {
    pub(crate) host: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Gateway {
    /// Starts a gateway that runs until the process exits. `script` gets the head of each request.
    pub(crate) fn start(registry: &str, script: impl Fn(String) -> Action + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let gateway = Self { host: listener.local_addr().expect("bound").to_string(), requests: Arc::default() };
        let (registry, requests) = (registry.to_owned(), Arc::clone(&gateway.requests));
        let serve = Arc::new(move |mut client: TcpStream| -> io::Result<()> {
            let lines = BufReader::new(&client).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let head = lines.collect::<Vec<_>>().join("\r\n");
            requests.lock().expect("no panic").push(head.clone());
            match script(head) {
                Action::Respond(head) => {
                    write!(client, "HTTP/1.1 {head}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
                }
                Action::Forward(head) => {
                    let mut server = TcpStream::connect(&registry)?;
                    write!(server, "{head}\r\nConnection: close\r\n\r\n")?;
                    io::copy(&mut server, &mut client).map(drop)
                }
            }
        });
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let serve = Arc::clone(&serve);
                thread::spawn(move || serve(client));
            }
        });
        gateway
    }

    /// Counts the requests whose head contains `text`.
    pub(crate) fn count(&self, text: &str) -> usize {
        self.requests.lock().expect("no panic").iter().filter(|head| head.contains(text)).count()
    }
}

/// Redirects a request to the same path on another host.
pub(crate) fn redirect(head: &str, host: &str) -> Action {
    let path = head.split(' ').nth(1).unwrap_or_default();
    Action::Respond(format!("307 Temporary Redirect\r\nLocation: http://{host}{path}"))
}
