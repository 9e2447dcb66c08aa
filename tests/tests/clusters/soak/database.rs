//! A PostgreSQL that is renamed and rolled back during the faults, and clients that count their commits.

use std::{
    collections::BTreeSet,
    fs,
    process::Command,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use tokio::{runtime::Runtime, time::timeout};
use tokio_postgres::{Client, Config, NoTls};
use warren_tests::{Cli as _, Registry, Site, World, until};

use super::{clients::ManagerAt, plan::MACHINES};
use crate::stacks::application::push_images;

/// After SIGTERM, PostgreSQL goes on until its clients have left. So a successor that did not wait would meet it.
const COMPOSE: &str = r#"
name: ledger
services:
  NAME:
    image: REGISTRY/postgres:15
    restart: always
    stop_signal: SIGTERM
    ports: ["5432:5432"]
    volumes: [data:/data]
    secrets: [db-password]
volumes: {data: {}}
secrets:
  db-password: {environment: PASSWORD}
"#;
const PASSWORD: &str = "sesame";
/// How long a client keeps its connection.
const SESSION: Duration = Duration::from_secs(6);
const PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Database {
    compose: String,
    random: StdRng,
    accounts: Arc<Mutex<Accounts>>,
    /// Runs a client for each machine's published port.
    runtime: Runtime,
}

#[derive(Default)]
struct Accounts {
    addresses: Vec<String>,
    /// The rows whose commit was acknowledged.
    committed: BTreeSet<i64>,
}

fn lock(accounts: &Mutex<Accounts>) -> MutexGuard<'_, Accounts> {
    accounts.lock().expect("no client panics")
}

impl Database {
    pub(super) fn deploy(site: &Site, registry: &Registry, seed: u64) -> Self {
        push_images(&site.machines[0], registry);
        let database = Self {
            compose: COMPOSE.replace("REGISTRY", &registry.host),
            random: StdRng::seed_from_u64(seed),
            accounts: Arc::default(),
            runtime: Runtime::new().expect("a runtime"),
        };
        let _ = World::run(database.up(site, 0, "db").args(["--wait", "--timeout", "300"])).succeeded();
        database.follow(site);
        database.query("CREATE TABLE IF NOT EXISTS commits (id bigint PRIMARY KEY)");
        for machine in 0..MACHINES {
            database.runtime.spawn(commit_rows(Arc::clone(&database.accounts), machine));
        }
        database
    }

    /// Sends further connections to the machines' current addresses.
    pub(super) fn follow(&self, site: &Site) {
        lock(&self.accounts).addresses = (0..MACHINES).map(|at| site.address(at).to_owned()).collect();
    }

    /// Returns a command that renames the service or rolls its stack back, and says which.
    pub(super) fn next_change(&mut self, site: &Site, machine: usize) -> (&'static str, Command) {
        if self.random.random_ratio(1, 3) {
            let mut command = ManagerAt(&site.machines[machine].manager_address()).warren_command();
            command.args(["stack", "rollback", "ledger"]);
            return ("rollback", command);
        }
        let name = format!("db-{:x}", self.random.random::<u32>());
        ("rename", self.up(site, machine, &name))
    }

    /// Waits for another commit, and then checks that the table has all rows. Reports each lost row once.
    pub(super) fn check(&self) -> Result<(), String> {
        let before = lock(&self.accounts).committed.len();
        until("the database commits", || (lock(&self.accounts).committed.len() > before).then_some(()));
        let committed = lock(&self.accounts).committed.clone();
        let lost = &committed - &self.query("SELECT id FROM commits");
        lock(&self.accounts).committed.retain(|id| !lost.contains(id));

        let summary = format!("{} of {} committed rows are lost", lost.len(), committed.len());
        eprintln!("    {summary}");
        if lost.is_empty() { Ok(()) } else { Err(summary) }
    }

    /// Renames the service without a fault, and checks the rows. What two servers have destroyed shows at the next start.
    pub(super) fn check_after_restart(&self, site: &Site) -> Result<(), String> {
        let _ = World::run(self.up(site, 0, "last").args(["--wait", "--timeout", "300"])).succeeded();
        let _ = site.managers[0].warren_line("service restart ledger/last --wait").succeeded();
        self.check()
    }

    fn up(&self, site: &Site, machine: usize, name: &str) -> Command {
        let file = site.world.path("ledger.yaml");
        fs::write(&file, self.compose.replace("NAME", name)).expect("writable");
        let mut command = ManagerAt(&site.machines[machine].manager_address()).warren_command();
        command.env("PASSWORD", PASSWORD).args(["compose", "-f"]).arg(file).args(["up", "--remove-orphans"]);
        command
    }

    /// Repeats a statement until it succeeds, and returns its first column.
    fn query(&self, statement: &str) -> BTreeSet<i64> {
        let attempt = async || connect(&self.accounts, 0).await?.query(statement, &[]).await;
        let rows =
            until(statement, || self.runtime.block_on(async { timeout(SESSION * 2, attempt()).await.ok()?.ok() }));
        rows.iter().map(|row| row.get(0)).collect()
    }
}

async fn connect(accounts: &Mutex<Accounts>, machine: usize) -> Result<Client, tokio_postgres::Error> {
    let mut config = Config::new();
    config.host(&lock(accounts).addresses[machine]).user("app").password(PASSWORD).dbname("postgres");
    let (client, connection) = config.connect(NoTls).await?;
    // A connection with an unanswered query would outlive its client.
    tokio::spawn(timeout(SESSION * 2, connection));
    Ok(client)
}

async fn commit_rows(accounts: Arc<Mutex<Accounts>>, machine: usize) {
    loop {
        let session = async {
            let (client, began) = (connect(&accounts, machine).await?, Instant::now());
            while began.elapsed() < SESSION {
                let id: i64 = rand::random();
                client.execute("INSERT INTO commits VALUES ($1)", &[&id]).await?;
                lock(&accounts).committed.insert(id);
                tokio::time::sleep(PAUSE).await;
            }
            Ok::<_, tokio_postgres::Error>(())
        };
        // The only server is often away. Only what it has acknowledged counts.
        let _ = timeout(SESSION * 2, session).await;
        tokio::time::sleep(PAUSE).await;
    }
}
