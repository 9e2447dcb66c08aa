use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::runtime;
use tonic::{Code, transport::Channel};
use warren_pki::Dialer;
use warren_proto::v1::{self, service_spec::Mode, services_client::ServicesClient};

/// Timeout of a call. It is then retried at the next manager, since this one may be down.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// Backoff between attempts.
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
struct Written {
    names: BTreeSet<String>,
    acknowledged_at: Vec<Instant>,
}

/// Clients that create services and record which creations were acknowledged. A failed call is retried at the next
/// manager with the same request id.
#[derive(Debug)]
pub struct Load {
    end: Arc<AtomicBool>,
    written: Arc<Mutex<Written>>,
    clients: Vec<JoinHandle<()>>,
}

fn spec(name: &str) -> v1::ServiceSpec {
    v1::ServiceSpec {
        name: name.to_owned(),
        mode: Some(Mode::Replicated(v1::Replicated { replicas: 0 })),
        container: Some(v1::ContainerSpec {
            image: "written".to_owned(),
            pull_policy: v1::PullPolicy::Never.into(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

async fn create_through_grpc(channel: &Channel, name: &str) -> Result<(), Code> {
    let request =
        v1::CreateServiceRequest { spec: Some(spec(name)), request_id: name.to_owned(), ..Default::default() };
    let mut services = ServicesClient::new(channel.clone());
    let called = services.create_service(request);
    match tokio::time::timeout(MAX_WAIT, called).await {
        Ok(answer) => answer.map(drop).map_err(|status| status.code()),
        Err(_) => Err(Code::DeadlineExceeded),
    }
}

impl Load {
    /// Starts `clients` clients for the managers with these sockets.
    ///
    /// # Panics
    ///
    /// A client panics when the path of a socket is invalid; [`Self::stop`] then panics too.
    #[must_use]
    pub fn start(clients: usize, sockets: &[PathBuf]) -> Self {
        let (end, written) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Written::default())));
        let start = |client: usize| {
            let (end, written, sockets) = (Arc::clone(&end), Arc::clone(&written), sockets.to_vec());
            std::thread::spawn(move || {
                let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
                runtime.block_on(async {
                    let dial = |socket: &PathBuf| Dialer::socket(socket).expect("a path").lazy();
                    let channels: Vec<_> = sockets.iter().map(dial).collect();
                    let mut asked = client;
                    for number in 0.. {
                        let name = format!("w-{client}-{number}");
                        while !end.load(Ordering::Relaxed) {
                            match create_through_grpc(&channels[asked % channels.len()], &name).await {
                                Ok(()) => {
                                    let mut written = written.lock();
                                    written.names.insert(name.clone());
                                    written.acknowledged_at.push(Instant::now());
                                    break;
                                }
                                Err(_) => {
                                    asked += 1;
                                    tokio::time::sleep(PAUSE).await;
                                }
                            }
                        }
                        if end.load(Ordering::Relaxed) {
                            return;
                        }
                    }
                });
            })
        };
        let clients = (0..clients).map(start).collect();
        Self { end, written, clients }
    }

    /// Number of writes acknowledged so far.
    #[must_use]
    pub fn count(&self) -> usize {
        self.written.lock().names.len()
    }

    /// Stops the clients; returns the names of the acknowledged services, and the longest time between two
    /// acknowledgements.
    ///
    /// # Panics
    ///
    /// When a client has panicked.
    #[must_use]
    pub fn stop(mut self) -> (BTreeSet<String>, Duration) {
        self.end.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.join().expect("the client did not panic");
        }
        let mut written = std::mem::take(&mut *self.written.lock());
        written.acknowledged_at.sort();
        let gaps = written.acknowledged_at.windows(2).map(|pair| pair[1] - pair[0]);
        (written.names, gaps.max().unwrap_or_default())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.end.store(true, Ordering::Relaxed);
    }
}
