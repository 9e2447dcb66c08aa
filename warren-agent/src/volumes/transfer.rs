//! This node's part in the backup, restore or move of a volume. A thread does the work; a task connects it with the
//! manager through short queues, and ends it by closing them.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, BufWriter, Cursor, Read, Write},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use warren_proto::v1::{
    self, TransferOperation, dispatcher_client::DispatcherClient, serve_transfer_request::Message as Answer,
    serve_transfer_response::Message as Order,
};

use super::{
    Reserved, Volumes,
    staging::{self, Staging},
};
use crate::archive;

/// Most bytes of an archive in one message.
const CHUNK: usize = 256 << 10;
/// Capacity of the queues, in messages.
const QUEUE: usize = 2;
/// How long a container or transfer that has just ended may take to release a volume, and how often that is checked.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const RELEASE_POLL: Duration = Duration::from_millis(20);

/// Keeps other transfers from a volume, and delays its deletion, until it is dropped.
pub(crate) struct VolumeReservation<'a> {
    volumes: &'a Volumes,
    id: &'a str,
}

/// Keeps new containers from a reserved volume until it is dropped.
pub(crate) struct ContainerExclusion<'a>(&'a VolumeReservation<'a>);

/// What is deleted only after the manager has its answer, because that may take long.
#[derive(Default)]
struct TransferRemains {
    staging: Option<Staging>,
    trash: Option<PathBuf>,
}

/// The thread's connection to the manager. Reads and writes an archive; only an explicit end is the end of the input.
pub(crate) struct TransferPipe {
    pub(crate) orders: mpsc::Receiver<Order>,
    pub(crate) answers: mpsc::Sender<Answer>,
    /// Cancelled when the call has ended.
    pub(crate) ended: CancellationToken,
    unread: Cursor<Vec<u8>>,
    bytes: u64,
    has_ended: bool,
}

/// Answers a manager's request with `work`, in a thread, until the manager ends the call.
pub(crate) async fn serve(
    mut dispatcher: DispatcherClient<Channel>,
    id: String,
    work: impl FnOnce(TransferPipe) + Send + 'static,
) {
    let (to_manager, outgoing) = mpsc::channel(QUEUE);
    let send = |answer| to_manager.send(v1::ServeTransferRequest { message: Some(answer) });
    // The queue is empty, so this does not block.
    let _ = send(Answer::Id(id)).await;
    let Ok(response) = dispatcher.serve_transfer(ReceiverStream::new(outgoing)).await else { return };
    let mut from_manager = response.into_inner();
    let ((to_thread, orders), (answers, mut from_thread)) = (mpsc::channel(QUEUE), mpsc::channel(QUEUE));
    let pipe = TransferPipe::new(orders, answers);
    let _ending = pipe.ended.clone().drop_guard();
    tokio::task::spawn_blocking(move || work(pipe));
    let receiving = async {
        while let Ok(Some(v1::ServeTransferResponse { message: Some(order) })) = from_manager.message().await {
            // If the thread has failed, the call stays open until the manager has read why.
            let _ = to_thread.send(order).await;
        }
    };
    let sending = async {
        while let Some(answer) = from_thread.recv().await {
            let _ = send(answer).await;
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = receiving => {}
        () = sending => {}
    }
}

impl Volumes {
    /// Runs an operation, and sends its result.
    pub(crate) fn transfer(&self, request: &v1::AgentTransferRequest, mut pipe: TransferPipe) {
        let mut remains = TransferRemains::default();
        let answer = match self.try_transfer(request, &mut pipe, &mut remains) {
            Ok(warnings) => Answer::Done(v1::TransferSummary { bytes: pipe.bytes, warnings }),
            Err(error) => Answer::Failed(error.to_string()),
        };
        let _ = pipe.send(answer);
        drop(pipe);
        if let Some(trash) = &remains.trash {
            staging::delete(trash);
        }
    }

    /// Runs an operation, and returns its warnings.
    fn try_transfer(
        &self,
        request: &v1::AgentTransferRequest,
        pipe: &mut TransferPipe,
        remains: &mut TransferRemains,
    ) -> io::Result<Vec<String>> {
        let (id, operation) = (request.volume_id.as_str(), request.operation());
        let reservation = self.reserve(id, operation != TransferOperation::Backup)?;
        let path = reservation.path();
        pipe.send(Answer::Ready(inspect(&path)?))?;
        let Order::Proceed(true) = pipe.receive()? else { return Err(cancelled()) };
        tracing::info!(volume = id, ?operation, "volume transfer started");
        let export = |pipe| archive::pack(&path, BufWriter::with_capacity(CHUNK, pipe));
        let mut import = |pipe| remains.staging.insert(Staging::new(&path)?).replace(|new| archive::unpack(pipe, new));
        match operation {
            TransferOperation::Backup => self.counted("backup", || export(pipe)),
            TransferOperation::MoveOut => self.counted("move_out", || export(pipe)),
            TransferOperation::Restore => self.counted("restore", || import(pipe)),
            TransferOperation::MoveIn => self.counted("move_in", || import(pipe)),
            TransferOperation::Discard => {
                if path.try_exists()? {
                    remains.trash = Some(self.counted("discard", || staging::discard(&path, &request.moved_to))?);
                }
                Ok(Vec::new())
            }
            TransferOperation::Detach => {
                let renamed = self.reserve(&request.new_id, true)?;
                self.copy_name(id, &request.new_id);
                staging::rename(&path, &renamed.path()).map(|()| Vec::new())
            }
            TransferOperation::Unspecified => Err(io::Error::other("the agent is too old for this operation")),
        }
    }

    /// Keeps other transfers from a volume, and optionally containers. Blocks until those are gone, or for 10 s.
    pub(crate) fn reserve<'a>(&'a self, id: &'a str, excludes_containers: bool) -> io::Result<VolumeReservation<'a>> {
        if id.is_empty() || id.contains(['/', '.']) {
            return Err(io::Error::other(format!("{id:?} is not the id of a volume")));
        }
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            let obstacle = self.locked(id, || {
                let mut known = self.known();
                if known.reserved.contains_key(id) {
                    return Some("another transfer is under way: wait until it has ended");
                }
                if excludes_containers && known.users.contains_key(id) {
                    return Some("a container still mounts it: wait until it has stopped");
                }
                known.reserved.insert(id.to_owned(), Reserved { excludes_containers, is_deleted: false });
                None
            });
            match obstacle {
                None => return Ok(VolumeReservation { volumes: self, id }),
                Some(why) if Instant::now() >= deadline => return Err(io::Error::other(why)),
                Some(_) => std::thread::sleep(RELEASE_POLL),
            }
        }
    }
}

impl VolumeReservation<'_> {
    /// Returns the volume's directory, which need not exist.
    pub(crate) fn path(&self) -> PathBuf {
        self.volumes.directories().directory.join(self.id)
    }

    /// Lets new containers wait until the result is dropped.
    pub(crate) fn exclude_new_containers(&self) -> ContainerExclusion<'_> {
        self.set_excludes_containers(true);
        ContainerExclusion(self)
    }

    fn set_excludes_containers(&self, excludes: bool) {
        if let Some(reserved) = self.volumes.known().reserved.get_mut(self.id) {
            reserved.excludes_containers = excludes;
        }
    }

    /// Returns the ids of the containers that mount the volume, or are about to.
    pub(crate) fn users(&self) -> BTreeSet<String> {
        self.volumes.known().users.get(self.id).cloned().unwrap_or_default()
    }
}

impl Drop for VolumeReservation<'_> {
    fn drop(&mut self) {
        let reserved = self.volumes.known().reserved.remove(self.id);
        if reserved.is_some_and(|reserved| reserved.is_deleted) {
            self.volumes.remove(&BTreeSet::from([self.id.to_owned()]));
        }
    }
}

impl Drop for ContainerExclusion<'_> {
    fn drop(&mut self) {
        self.0.set_excludes_containers(false);
    }
}

/// Says what there is of a volume at its path.
pub(crate) fn inspect(volume: &Path) -> io::Result<v1::VolumeCopy> {
    Ok(if volume.try_exists()? {
        v1::VolumeCopy { exists: true, has_files: fs::read_dir(volume)?.next().is_some(), ..Default::default() }
    } else {
        v1::VolumeCopy { moved_to: staging::moved_to(volume).unwrap_or_default(), ..Default::default() }
    })
}

fn cancelled() -> io::Error {
    io::Error::other("the transfer was cancelled")
}

impl TransferPipe {
    fn new(orders: mpsc::Receiver<Order>, answers: mpsc::Sender<Answer>) -> Self {
        Self { orders, answers, ended: CancellationToken::new(), unread: Cursor::default(), bytes: 0, has_ended: false }
    }

    fn send(&self, answer: Answer) -> io::Result<()> {
        self.answers.blocking_send(answer).map_err(|_| cancelled())
    }

    fn receive(&mut self) -> io::Result<Order> {
        self.orders.blocking_recv().ok_or_else(cancelled)
    }
}

impl Read for TransferPipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.unread.read(buffer)?;
            if length > 0 || buffer.is_empty() || self.has_ended {
                return Ok(length);
            }
            match self.receive()? {
                Order::Data(data) => {
                    self.bytes += data.len() as u64;
                    self.unread = Cursor::new(data);
                }
                Order::End(sent) if sent == self.bytes => self.has_ended = true,
                Order::End(sent) => return Err(io::Error::other(format!("received {} of {sent} bytes", self.bytes))),
                Order::Proceed(_) => return Err(cancelled()),
            }
        }
    }
}

impl Write for TransferPipe {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let chunk = &data[..data.len().min(CHUNK)];
        self.send(Answer::Data(chunk.to_vec()))?;
        self.bytes += chunk.len() as u64;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use warren_spec::Policy;
    use warren_telemetry::{Identity, Meters};

    use super::*;

    /// Returns volumes of which `v1` has one file, and that file's path.
    fn volumes(directory: &Path) -> (Volumes, PathBuf) {
        let meters = Meters::new(&Identity { service: "test", instance: String::new() }, &[]);
        fs::create_dir_all(directory.join("data/v1")).expect("created");
        fs::write(directory.join("data/v1/file"), "first").expect("written");
        (Volumes::new(directory.to_owned(), Policy::everything(), &meters), directory.join("data/v1/file"))
    }

    fn record() -> [v1::Volume; 1] {
        [v1::Volume { id: "v1".to_owned(), name: "data".to_owned(), ..Default::default() }]
    }

    /// Runs an operation whose manager sends these orders and disconnects.
    fn run(volumes: &Volumes, operation: TransferOperation, orders: &[Order]) -> Vec<Answer> {
        let ((to_thread, received), (answers, mut sent)) = (mpsc::channel(10), mpsc::channel(10));
        orders.iter().for_each(|order| to_thread.try_send(order.clone()).expect("queued"));
        drop(to_thread);
        let (volume_id, moved_to) = ("v1".to_owned(), "there".to_owned());
        let request =
            v1::AgentTransferRequest { volume_id, operation: operation.into(), moved_to, ..Default::default() };
        volumes.transfer(&request, TransferPipe::new(received, answers));
        std::iter::from_fn(|| sent.try_recv().ok()).collect()
    }

    #[test]
    fn a_complete_archive_replaces_a_volume_only_after_its_explicit_end() {
        let directory = tempfile::tempdir().expect("a directory");
        let (volumes, file) = volumes(directory.path());
        let backup = run(&volumes, TransferOperation::Backup, &[Order::Proceed(true)]);
        let [Answer::Ready(_), Answer::Data(data), Answer::Done(done)] = &backup[..] else { panic!("{backup:?}") };
        fs::write(&file, "second").expect("written");
        for (end, content) in [(None, "second"), (Some(done.bytes + 1), "second"), (Some(done.bytes), "first")] {
            let mut orders = vec![Order::Proceed(true), Order::Data(data.clone())];
            orders.extend(end.map(Order::End));
            let answers = run(&volumes, TransferOperation::Restore, &orders);
            assert_eq!(matches!(answers.last(), Some(Answer::Done(_))), content == "first", "{answers:?}");
            assert_eq!(fs::read_to_string(&file).expect("readable"), content);
            assert_eq!(fs::read_dir(directory.path().join("data")).expect("listed").count(), 1);
        }
    }

    #[test]
    fn a_discarded_volume_is_not_created_again() {
        let directory = tempfile::tempdir().expect("a directory");
        let (volumes, file) = volumes(directory.path());
        run(&volumes, TransferOperation::Discard, &[]);
        assert!(file.exists(), "the manager has not confirmed it");
        run(&volumes, TransferOperation::Discard, &[Order::Proceed(true)]);
        let refused = volumes.mount(&record()).expect_err("moved").to_string();
        assert!(refused.contains("warren volume move data there"), "{refused}");
        volumes.remove(&BTreeSet::from(["v1".to_owned()]));
        assert_eq!(fs::read_dir(directory.path().join("data")).expect("listed").count(), 0);
    }

    #[test]
    fn containers_and_deletion_wait_for_a_transfer() {
        let directory = tempfile::tempdir().expect("a directory");
        let (volumes, file) = volumes(directory.path());
        let restore = volumes.reserve("v1", true).expect("free");
        assert_eq!(volumes.claim("c1", &record()), Some("data"));
        drop(restore);
        let backup = volumes.reserve("v1", false).expect("free");
        assert_eq!(volumes.claim("c1", &record()), None);
        volumes.release("c1");
        volumes.remove(&BTreeSet::from(["v1".to_owned()]));
        assert!(file.exists());
        drop(backup);
        assert!(!file.exists());
    }
}
