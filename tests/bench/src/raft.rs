//! Benchmark of durable Raft writes, against the disk's rate of `fdatasync`.

use std::{
    fs::File,
    hint::black_box,
    io::{self, Write as _},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use warren_raft::{Disconnected, Files, Freeze, Node, Options, Profile, StateMachine, Unobserved};

use crate::{
    report::{Report, Table, per_second, ratio},
    section::Section,
};

pub(crate) const SECTION: Section = Section { name: "raft", measure, programs: &[], keys: &["raft"], headline: None };

/// State machine that applies nothing.
struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, _index: u64, command: &str) -> io::Result<String> {
        Ok(black_box(command.len()).to_string())
    }

    fn freeze(&self) -> Freeze {
        Box::new(|| Ok(Vec::new()))
    }

    fn restore(&mut self, _state: &[u8]) -> io::Result<()> {
        Ok(())
    }
}

const MEASURED: Duration = Duration::from_secs(3);

fn fdatasyncs(directory: &Path) -> f64 {
    let mut file = File::create(directory.join("sync")).expect("a file");
    let (began, mut count) = (Instant::now(), 0);
    while began.elapsed() < MEASURED {
        file.write_all(&[7; 256]).expect("writable");
        file.sync_data().expect("syncs");
        count += 1;
    }
    f64::from(count) / began.elapsed().as_secs_f64()
}

async fn writes(node: &Node, clients: usize) -> f64 {
    let count = Arc::new(AtomicU64::new(0));
    let began = Instant::now();
    let tasks: Vec<_> = (0..clients)
        .map(|_| {
            let (node, count) = (node.clone(), Arc::clone(&count));
            tokio::spawn(async move {
                while began.elapsed() < MEASURED {
                    node.propose("x".repeat(256)).await.expect("commits");
                    count.fetch_add(1, Ordering::Relaxed);
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("no panic");
    }
    count.load(Ordering::Relaxed) as f64 / began.elapsed().as_secs_f64()
}

fn measure() -> Report {
    // On the disk of the build directory: /tmp may be a tmpfs.
    let own = std::env::current_exe().expect("a path");
    let directory = tempfile::tempdir_in(own.parent().expect("a directory")).expect("a directory");
    let before = fdatasyncs(directory.path());
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    let (one, many) = runtime.block_on(async {
        let options = Options {
            id: 1,
            address: "nowhere".to_owned(),
            profile: Profile::Lan,
            snapshot_after: 1_000_000,
            snapshot_after_bytes: u64::MAX,
        };
        let node = {
            let files = Arc::new(Files::new(directory.path().join("raft")));
            Node::start(&options, files, Box::new(Nothing), Arc::new(Disconnected), Arc::new(Unobserved)).await
        };
        let node = node.expect("starts");
        node.recovered().await.expect("recovers");
        let rates = (writes(&node, 1).await, writes(&node, 64).await);
        node.shutdown().await;
        rates
    });
    let after = fdatasyncs(directory.path());
    let disk = f64::midpoint(before, after);

    let title = format!("durable writes of 256 bytes, for {} s each", MEASURED.as_secs());
    let mut table = Table::new("raft", &title, &["rate", "ratio to the disk's mean"]);
    table.row("the disk's `fdatasync`, before", [per_second(before)]);
    table.row("Raft, 1 client", [per_second(one), ratio(one, disk)]);
    table.row("Raft, 64 clients", [per_second(many), ratio(many, disk)]);
    table.row("the disk's `fdatasync`, afterwards", [per_second(after)]);
    Report::new([table])
}
