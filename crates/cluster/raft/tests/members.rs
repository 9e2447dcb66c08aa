//! Runs several managers in one process, so the crate must not use global state.

use std::{
    collections::HashMap,
    io,
    path::Path,
    sync::{
        Arc, Mutex, RwLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use tokio::sync::watch;
use warren_raft::{Error, Files, Freeze, Node, Options, Profile, StateMachine, Transport, TransportError, Unobserved};

/// Stores all commands in order, and replies with their number. Also records how many each snapshot has.
#[derive(Clone, Default)]
struct Journal(Arc<Mutex<Vec<String>>>, Arc<Mutex<Vec<usize>>>);

impl StateMachine for Journal {
    fn apply(&mut self, _index: u64, command: &str) -> io::Result<String> {
        let mut journal = self.0.lock().expect("no panics");
        journal.push(command.to_owned());
        Ok(journal.len().to_string())
    }

    fn freeze(&self) -> Freeze {
        let commands = self.0.lock().expect("no panics").clone();
        self.1.lock().expect("no panics").push(commands.len());
        Box::new(move || serde_json::to_vec(&commands).map_err(io::Error::other))
    }

    fn restore(&mut self, state: &[u8]) -> io::Result<()> {
        *self.0.lock().expect("no panics") = serde_json::from_slice(state).map_err(io::Error::other)?;
        Ok(())
    }
}

/// Its commands are versions. It fails, like an earlier version of a manager, when it cannot read one.
struct Versions {
    reads: u32,
    written: u32,
}

impl StateMachine for Versions {
    fn reads(&self) -> u32 {
        self.reads
    }

    fn required_version(&self) -> u32 {
        self.written
    }

    fn apply(&mut self, _index: u64, command: &str) -> io::Result<String> {
        self.restore(command.as_bytes()).map(|()| String::new())
    }

    fn freeze(&self) -> Freeze {
        let written = self.written.to_string();
        Box::new(move || Ok(written.into_bytes()))
    }

    fn restore(&mut self, state: &[u8]) -> io::Result<()> {
        let version: u32 = String::from_utf8_lossy(state).parse().map_err(io::Error::other)?;
        if version > self.reads {
            return Err(io::Error::other("another version wrote it"));
        }
        self.written = version;
        Ok(())
    }
}

#[derive(Clone, Default)]
struct Channels {
    nodes: Arc<RwLock<HashMap<String, Node>>>,
    /// Whether messages larger than a heartbeat are dropped.
    narrow: Arc<AtomicBool>,
    /// Number of dropped messages.
    dropped: Arc<AtomicUsize>,
    /// Address of the manager whose answer about its supported version is held back. Has receivers while a call waits
    /// for that answer.
    undecided: Arc<watch::Sender<String>>,
}

/// Messages above this size in bytes contain log entries.
const ENTRIES: usize = 4096;

impl Transport for Channels {
    fn call<'a>(
        &'a self,
        _recipient: Option<u64>,
        address: &'a str,
        message: Vec<u8>,
        time_limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
        Box::pin(async move {
            if message.len() > ENTRIES && self.narrow.load(Ordering::Relaxed) {
                self.dropped.fetch_add(1, Ordering::Relaxed);
                return Err(TransportError("too much".to_owned()));
            }
            if message == br#""Reads""# && *self.undecided.borrow() == address {
                let mut undecided = self.undecided.subscribe();
                let _ = undecided.wait_for(|undecided| undecided != address).await;
            }
            let node = self.nodes.read().expect("no panics").get(address).cloned();
            let node = node.ok_or_else(|| TransportError(format!("{address} is away")))?;
            let answer = tokio::time::timeout(time_limit.max(Duration::from_secs(1)), node.handle(&message)).await;
            let answer = answer.map_err(|_| TransportError("too late".to_owned()))?;
            answer.map_err(|error| TransportError(error.to_string()))
        })
    }
}

fn files(directory: &Path, id: u64) -> Arc<Files> {
    Arc::new(Files::new(directory.join(id.to_string())))
}

fn options(id: u64) -> Options {
    Options {
        id,
        address: format!("manager-{id}"),
        profile: Profile::Lan,
        snapshot_after: 20,
        snapshot_after_bytes: 1 << 20,
    }
}

/// Starts a manager that the others can reach. The first one bootstraps the cluster.
async fn start(options: &Options, directory: &Path, channels: &Channels, machine: impl StateMachine) -> Node {
    let (machine, transport) = (Box::new(machine), Arc::new(channels.clone()));
    let files = files(directory, options.id);
    let node = if options.id == 1 {
        Node::start(options, files, machine, transport, Arc::new(Unobserved)).await
    } else {
        Node::join(options, files, machine, transport, Arc::new(Unobserved)).await
    };
    let node = node.expect("starts");
    channels.nodes.write().expect("no panics").insert(options.address.clone(), node.clone());
    node
}

async fn until<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    for _ in 0..600 {
        if let Some(found) = check() {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("never: {what}");
}

#[tokio::test(flavor = "multi_thread")]
async fn three_managers_agree_and_survive_the_loss_of_one() {
    let directory = tempfile::tempdir().expect("a directory");
    let channels = Channels::default();
    let mut nodes = HashMap::new();
    let mut journals = HashMap::new();
    for id in 1..=3 {
        let journal = Journal::default();
        nodes.insert(id, start(&options(id), directory.path(), &channels, journal.clone()).await);
        journals.insert(id, journal);
    }
    until("manager 1 leads", || nodes[&1].status().is_leader.then_some(())).await;
    // More entries than between two snapshots, so that new members receive a snapshot and then entries.
    for i in 1..=50 {
        assert_eq!(nodes[&1].propose(format!("command {i}")).await.expect("commits"), i.to_string());
    }
    nodes[&1].add_voter(2, "manager-2").await.expect("joins");
    nodes[&1].add_voter(3, "manager-3").await.expect("joins");
    for id in 2..=3 {
        until("it caught up", || (journals[&id].0.lock().expect("no panics").len() == 50).then_some(())).await;
    }
    assert!(nodes[&2].propose("refused".to_owned()).await.is_err(), "a follower commits nothing itself");

    channels.nodes.write().expect("no panics").remove("manager-1");
    nodes[&1].shutdown().await;
    // On a busy machine the first election may not be the last one.
    let leader = loop {
        let leader = until("another leads", || {
            [2, 3].into_iter().find(|id| nodes[id].status().is_leader && nodes[id].status().leader == Some(*id))
        })
        .await;
        match nodes[&leader].propose("after the loss".to_owned()).await {
            Err(Error::NotLeader { .. }) => {}
            committed => {
                assert_eq!(committed.expect("commits"), "51");
                break leader;
            }
        }
    };
    let follower = 5 - leader;
    until("the follower has it", || (journals[&follower].0.lock().expect("no panics").len() == 51).then_some(())).await;
    for node in nodes.values() {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_manager_does_not_become_a_voter() {
    let directory = tempfile::tempdir().expect("a directory");
    let transport = Arc::new(warren_raft::Disconnected);
    let own = options(1);
    let started =
        Node::start(&own, files(directory.path(), 1), Box::new(Journal::default()), transport, Arc::new(Unobserved));
    let node = started.await.expect("starts");
    until("it leads", || node.status().is_leader.then_some(())).await;
    assert_eq!(node.propose("it has begun".to_owned()).await.expect("commits"), "1");
    let refused = node.add_voter(2, "nowhere").await.expect_err("it is not there").to_string();
    assert!(refused.contains("manager 2 cannot be reached at nowhere"), "{refused}");
    assert_eq!(node.propose("it goes on".to_owned()).await.expect("commits"), "2");
    assert_eq!(node.status().members.iter().filter(|member| member.voter).count(), 1);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_manager_catches_up_before_it_votes() {
    let directory = tempfile::tempdir().expect("a directory");
    let channels = Channels::default();
    let start = async |id: u64| {
        // No snapshots: the new member must catch up through log entries.
        let options = Options { snapshot_after: 100_000, snapshot_after_bytes: 1 << 30, ..options(id) };
        start(&options, directory.path(), &channels, Journal::default()).await
    };
    let (leader, newcomer) = (start(1).await, start(2).await);
    until("it leads", || leader.status().is_leader.then_some(())).await;
    for i in 0..200 {
        let _ = leader.propose(format!("{i:01000}")).await.expect("commits");
    }
    channels.narrow.store(true, Ordering::Relaxed);
    let adding = tokio::spawn({
        let leader = leader.clone();
        async move { leader.add_voter(2, "manager-2").await }
    });
    until("it is heard", || leader.status().answers(2).then_some(())).await;
    until("its entries are sent again and again", || (channels.dropped.load(Ordering::Relaxed) > 4).then_some(()))
        .await;
    let voters = || leader.status().members.iter().filter(|member| member.voter).count();
    assert_eq!(voters(), 1);
    assert!(leader.status().lag[&2] >= 200, "{:?}", leader.status().lag);
    channels.narrow.store(false, Ordering::Relaxed);
    adding.await.expect("no panic").expect("joins");
    assert_eq!(voters(), 2);
    newcomer.shutdown().await;
    leader.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_manager_that_is_stopped_can_be_assumed_to_read_a_version() {
    let directory = tempfile::tempdir().expect("a directory");
    let channels = Channels::default();
    let mut nodes = HashMap::new();
    for (id, reads) in [(1, 4), (2, 4), (3, 1)] {
        nodes.insert(id, start(&options(id), directory.path(), &channels, Versions { reads, written: 0 }).await);
    }
    let leader = &nodes[&1];
    until("manager 1 leads", || leader.status().is_leader.then_some(())).await;
    for id in [2, 3] {
        leader.add_voter(id, &format!("manager-{id}")).await.expect("joins");
    }
    assert_eq!(leader.min_supported_schema(Some(3)).await, Some(1));

    channels.nodes.write().expect("no panics").remove("manager-3");
    nodes[&3].shutdown().await;
    assert_eq!(leader.min_supported_schema(Some(3)).await, None, "it has answered a moment ago");
    until("it counts as stopped", || (!leader.status().answers(3)).then_some(())).await;
    assert_eq!(leader.min_supported_schema(None).await, None);
    assert_eq!(leader.min_supported_schema(Some(3)).await, Some(3));
    for id in [1, 2] {
        nodes[&id].shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_manager_joins_while_the_log_changes_to_a_version_that_it_cannot_read() {
    let directory = tempfile::tempdir().expect("a directory");
    let channels = Channels::default();
    let mut nodes = HashMap::new();
    for (id, reads) in [(1, 4), (2, 3), (3, 1), (4, 2)] {
        nodes.insert(id, start(&options(id), directory.path(), &channels, Versions { reads, written: 0 }).await);
    }
    let leader = &nodes[&1];
    until("manager 1 leads", || leader.status().is_leader.then_some(())).await;
    let write = |version: u32| {
        let leader = leader.clone();
        tokio::spawn(async move { leader.propose_newer(version, None, version.to_string()).await })
    };
    let join = |id: u64| {
        let leader = leader.clone();
        tokio::spawn(async move { leader.add_voter(id, &format!("manager-{id}")).await })
    };
    let asked = || (channels.undecided.receiver_count() > 0).then_some(());
    join(2).await.expect("no panic").expect("joins");
    write(1).await.expect("no panic").expect("both can read it");
    let refused = write(4).await.expect("no panic").expect_err("manager 2 cannot read it");
    assert!(matches!(refused, Error::Unsupported { version: 4, supported: Some(3) }), "{refused}");

    // The version changes while a manager joins.
    channels.undecided.send_replace("manager-3".to_owned());
    let joining = join(3);
    until("manager 3 is asked", asked).await;
    write(2).await.expect("no panic").expect("both can read it");
    channels.undecided.send_replace(String::new());
    let refused = joining.await.expect("no panic").expect_err("it cannot read the log any more");
    assert!(matches!(refused, Error::Unsupported { version: 2, supported: Some(1) }), "{refused}");

    // A manager joins while the version changes.
    channels.undecided.send_replace("manager-2".to_owned());
    let writing = write(3);
    until("manager 2 is asked", asked).await;
    let mut joining = join(4);
    let early = tokio::time::timeout(Duration::from_millis(300), &mut joining).await;
    assert!(early.is_err(), "it did not wait: {early:?}");
    channels.undecided.send_replace(String::new());
    writing.await.expect("no panic").expect("both can read it");
    let refused = joining.await.expect("no panic").expect_err("it cannot read the log any more");
    assert!(matches!(refused, Error::Unsupported { version: 3, supported: Some(2) }), "{refused}");

    assert_eq!(leader.status().members.len(), 2);
    for node in nodes.values() {
        assert_eq!(node.status().failure, None);
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_log_entries_trigger_a_snapshot_by_size() {
    let directory = tempfile::tempdir().expect("a directory");
    let options = Options { snapshot_after: 100_000, snapshot_after_bytes: 1 << 20, ..options(1) };
    let (transport, journal) = (Arc::new(warren_raft::Disconnected), Journal::default());
    let (files, machine) = (files(directory.path(), 1), Box::new(journal.clone()));
    let node = Node::start(&options, files, machine, transport, Arc::new(Unobserved)).await.expect("starts");
    until("it leads", || node.status().is_leader.then_some(())).await;
    for _ in 0..4 {
        let _ = node.propose("x".repeat(300 << 10)).await.expect("commits");
    }
    let commands = until("it is built", || journal.1.lock().expect("no panics").first().copied()).await;
    assert_eq!(commands, 4, "three are less than a MiB");
    node.shutdown().await;
}

/// Single-threaded, so that openraft's background tasks cannot run before the check.
#[tokio::test]
async fn a_restarted_manager_knows_the_members_at_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let join = async || {
        let (own, files) = (options(1), files(directory.path(), 1));
        let transport = Arc::new(warren_raft::Disconnected);
        let joined = Node::join(&own, files, Box::new(Journal::default()), transport, Arc::new(Unobserved));
        joined.await.expect("starts")
    };
    let nobody = join().await;
    assert_eq!(nobody.status().members, [], "there is no log yet");
    nobody.shutdown().await;
    let (own, transport) = (options(1), Arc::new(warren_raft::Disconnected));
    let founder =
        Node::start(&own, files(directory.path(), 1), Box::new(Journal::default()), transport, Arc::new(Unobserved));
    let founder = founder.await.expect("starts");
    assert!(founder.is_alone());
    founder.shutdown().await;
    let restarted = join().await;
    assert!(restarted.is_alone());
    restarted.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_manager_has_every_command_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let start = async |journal: &Journal| {
        let transport = Arc::new(warren_raft::Disconnected);
        let node = Node::start(
            &options(1),
            files(directory.path(), 1),
            Box::new(journal.clone()),
            transport,
            Arc::new(Unobserved),
        )
        .await
        .expect("starts");
        node.recovered().await.expect("recovers");
        node
    };
    let mut expected = Vec::new();
    for round in 0..3 {
        let journal = Journal::default();
        let node = start(&journal).await;
        assert_eq!(*journal.0.lock().expect("no panics"), expected, "round {round}");
        until("it leads", || node.status().is_leader.then_some(())).await;
        // The snapshot covers some of the commands, the log the rest.
        for i in 0..33 {
            let command = format!("{round}.{i}");
            node.propose(command.clone()).await.expect("commits");
            expected.push(command);
        }
        node.shutdown().await;
    }
}

/// A voter whose removal was interrupted may become the leader and remove another member.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_membership_change_does_not_block_another() {
    let directory = tempfile::tempdir().expect("a directory");
    let channels = Channels::default();
    let mut nodes = HashMap::new();
    for id in 1..=3 {
        nodes.insert(id, start(&options(id), directory.path(), &channels, Journal::default()).await);
    }
    until("manager 1 leads", || nodes[&1].status().is_leader.then_some(())).await;
    nodes[&1].add_voter(2, "manager-2").await.expect("joins");
    nodes[&1].add_voter(3, "manager-3").await.expect("joins");

    // Cancel the removal of manager 2 between its two steps. Without manager 3 the first one is not committed, so the
    // second one cannot have begun.
    let absent = channels.nodes.write().expect("no panics").remove("manager-3").expect("is there");
    let removing = tokio::spawn({
        let leader = nodes[&1].clone();
        async move { leader.remove(2).await }
    });
    until("the change is half done", || nodes[&1].status().is_joint.then_some(())).await;
    removing.abort();
    assert!(removing.await.expect_err("it waits for manager 3").is_cancelled());
    channels.nodes.write().expect("no panics").insert("manager-3".to_owned(), absent);

    let leads = || {
        let leader = [1, 2, 3].into_iter().find(|id| nodes[id].status().is_leader)?;
        if leader != 2 {
            let others = nodes[&leader].clone();
            tokio::spawn(async move { others.transfer_leadership().await });
        }
        (leader == 2 && nodes[&2].status().leader == Some(2)).then_some(())
    };
    until("manager 2 leads", leads).await;
    assert!(nodes[&2].status().is_joint);
    // On a busy machine, it may lose the leadership meanwhile.
    while let Err(error) = nodes[&2].remove(1).await {
        let is_transient = matches!(error, Error::NotLeader { .. } | Error::NoQuorum | Error::Unknown);
        assert!(is_transient, "manager 1 is not removed: {error}");
        until("manager 2 leads again", leads).await;
    }
    assert_eq!(nodes[&2].status().failure, None);
    let votes = |node: &Node| -> Vec<u64> {
        node.status().members.iter().filter(|member| member.voter).map(|member| member.id).collect()
    };
    until("manager 3 alone votes", || (votes(&nodes[&3]) == [3]).then_some(())).await;
    for node in nodes.values() {
        node.shutdown().await;
    }
}
