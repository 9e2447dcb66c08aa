//! Web API of the sample application that the tests deploy: counts in Redis, stores in PostgreSQL, and shuts down
//! gracefully on SIGTERM.
//!
//! `/hit` increments the counter and stores the hit, `/count` returns the number of stored hits, `/health` returns 200
//! while both databases respond.
//!
//! Other paths are bugs: `/leak` never returns its place in the pool, `/block` and `/spin` hold up the only thread, and
//! `/hook` runs the script `/tmp/hook`.

use std::{
    env, fs, io,
    process::ExitCode,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpSocket, TcpStream},
    process::Command,
    signal::unix::{SignalKind, signal},
    sync::{Mutex, Semaphore},
};
use tokio_postgres::{Client, Config, NoTls};
use tokio_util::task::TaskTracker;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Timeout of a request.
const MAX_WAIT: Duration = Duration::from_secs(5);
/// How long requests in flight may take at shutdown.
const LAST: Duration = Duration::from_secs(8);
/// Number of requests that may be handled at once, and of connections that may wait to be accepted.
const POOL: usize = 64;
const BACKLOG: u32 = 16;

struct Api {
    database: Config,
    redis: String,
    version: String,
    key: String,
    greeting: String,
    hostname: String,
    /// Shared connection; replaced when it has closed.
    client: Mutex<Option<Arc<Client>>>,
    pool: Semaphore,
}

fn setting(name: &str, default: &str) -> String {
    env::var(name).unwrap_or_else(|_| default.to_owned())
}

fn file(path: &str) -> io::Result<String> {
    Ok(fs::read_to_string(path)?.trim().to_owned())
}

impl Api {
    fn new() -> io::Result<Self> {
        let mut database = Config::new();
        database.host(setting("DATABASE", "db")).user("app").dbname("postgres").connect_timeout(MAX_WAIT);
        database.password(file("/run/secrets/db-password")?);
        Ok(Self {
            database,
            redis: setting("REDIS", "redis:6379"),
            version: setting("VERSION", "0"),
            key: file("/run/secrets/api-key")?,
            greeting: file("/run/configs/greeting")?,
            hostname: file("/etc/hostname")?,
            client: Mutex::default(),
            pool: Semaphore::new(POOL),
        })
    }

    async fn database(&self) -> Result<Arc<Client>, Error> {
        let mut client = self.client.lock().await;
        if let Some(client) = client.as_ref().filter(|client| !client.is_closed()) {
            return Ok(Arc::clone(client));
        }
        let (made, connection) = self.database.connect(NoTls).await?;
        tokio::spawn(connection);
        made.batch_execute("CREATE TABLE IF NOT EXISTS hits (n bigint PRIMARY KEY, by text NOT NULL)").await?;
        Ok(Arc::clone(client.insert(Arc::new(made))))
    }

    /// Sends a command and returns the first line of the reply.
    async fn redis(&self, command: &str) -> Result<String, Error> {
        let mut stream = TcpStream::connect(&self.redis).await?;
        stream.write_all(format!("{command}\r\n").as_bytes()).await?;
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line).await?;
        match line.trim_end().split_at_checked(1) {
            Some((":" | "+", answer)) => Ok(answer.to_owned()),
            _ => Err(format!("redis answered {line:?}").into()),
        }
    }

    async fn answer(&self, path: &str) -> Result<String, Error> {
        let place = self.pool.try_acquire().map_err(|_| "the pool is exhausted")?;
        match path {
            "/hit" => {
                let n: i64 = self.redis("INCR hits").await?.parse()?;
                let insert = "INSERT INTO hits (n, by) VALUES ($1, $2)";
                self.database().await?.execute(insert, &[&n, &self.hostname]).await?;
                let Self { greeting, version, key, hostname, .. } = self;
                Ok(format!("{greeting} n={n} version={version} key={key} by={hostname}"))
            }
            "/count" => {
                let row = self.database().await?.query_one("SELECT count(*) FROM hits", &[]).await?;
                Ok(row.get::<_, i64>(0).to_string())
            }
            "/health" => {
                self.redis("PING").await?;
                self.database().await?.simple_query("SELECT 1").await?;
                Ok("well".to_owned())
            }
            "/leak" => {
                place.forget();
                Ok(String::new())
            }
            "/block" => {
                std::thread::sleep(Duration::from_millis(100));
                Ok(String::new())
            }
            "/spin" => {
                let began = Instant::now();
                while began.elapsed() < Duration::from_millis(1200) {}
                Ok(String::new())
            }
            "/hook" => {
                let output = Command::new("sh").arg("/tmp/hook").output().await?;
                let text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
                if output.status.success() { Ok(text) } else { Err(text.into()) }
            }
            _ => Err(format!("there is no {path}").into()),
        }
    }

    async fn serve(&self, stream: TcpStream) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let mut line = String::new();
        // Headers are far shorter than this limit.
        (&mut stream).take(8192).read_line(&mut line).await?;
        let mut header = line.clone();
        while !matches!(header.as_str(), "" | "\r\n" | "\n") {
            header.clear();
            (&mut stream).take(8192).read_line(&mut header).await?;
        }
        let path = line.split([' ', '?']).nth(1).unwrap_or_default();
        let answered = tokio::time::timeout(MAX_WAIT, self.answer(path)).await;
        let (status, text) = match answered {
            Ok(Ok(text)) => ("200 OK", text),
            Ok(Err(error)) => ("503 Service Unavailable", error.to_string()),
            Err(_) => ("504 Gateway Timeout", "too late".to_owned()),
        };
        if !status.starts_with("200") {
            eprintln!("{path}: {status}: {text}");
        }
        let answer = format!(
            "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{text}\n",
            text.len() + 1
        );
        stream.get_mut().write_all(answer.as_bytes()).await?;
        stream.get_mut().shutdown().await
    }
}

async fn run() -> io::Result<()> {
    let api = Arc::new(Api::new()?);
    let socket = TcpSocket::new_v6()?;
    socket.set_reuseaddr(true)?;
    socket.bind(([0_u16; 8], 8000).into())?;
    let listener = socket.listen(BACKLOG)?;
    let mut terminated = signal(SignalKind::terminate())?;
    let requests = TaskTracker::new();
    eprintln!("version {} serves", api.version);
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    let api = Arc::clone(&api);
                    requests.spawn(async move { api.serve(stream).await });
                }
                Err(error) => eprintln!("{error}"),
            },
            _ = terminated.recv() => break,
        }
    }
    drop(listener);
    requests.close();
    let _ = tokio::time::timeout(LAST, requests.wait()).await;
    Ok(())
}

fn main() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    match runtime.block_on(run()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
