//! A network link that stalls, so that a push can be interrupted at a known point.

use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{Arc, Condvar, Mutex},
    thread,
};

use warren_tests::until;

/// Relays TCP connections, but only a limited number of bytes towards the server.
pub(super) struct MeteredLink {
    pub(super) address: String,
    allowance: Arc<(Mutex<usize>, Condvar)>,
}

impl MeteredLink {
    pub(super) fn to(server: String, bytes: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let allowance = Arc::new((Mutex::new(bytes), Condvar::new()));
        let link = Self { address: listener.local_addr().expect("bound").to_string(), allowance: allowance.clone() };
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (server, allowance) = (TcpStream::connect(&server).expect("it listens"), allowance.clone());
                thread::spawn(move || relay(&client, &server, &allowance));
            }
        });
        link
    }

    pub(super) fn left(&self) -> usize {
        *self.allowance.0.lock().expect("no panic")
    }

    pub(super) fn wait_stalled(&self) {
        until("the link stalls", || (self.left() == 0).then_some(()));
    }

    pub(super) fn allow(&self, bytes: usize) {
        *self.allowance.0.lock().expect("no panic") = bytes;
        self.allowance.1.notify_all();
    }
}

fn relay(mut client: &TcpStream, mut server: &TcpStream, (left, changed): &(Mutex<usize>, Condvar)) {
    thread::scope(|scope| {
        scope.spawn(move || {
            let _ = io::copy(&mut server, &mut client);
            let _ = client.shutdown(Shutdown::Both);
        });
        let mut buffer = vec![0; 64 << 10];
        while let Ok(read @ 1..) = client.read(&mut buffer) {
            let mut left = changed.wait_while(left.lock().expect("no panic"), |left| *left == 0).expect("no panic");
            *left = left.saturating_sub(read);
            drop(left);
            if server.write_all(&buffer[..read]).is_err() {
                break;
            }
        }
        let _ = server.shutdown(Shutdown::Both);
    });
}
