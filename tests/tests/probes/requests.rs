//! The kernel counts and times requests, at the client and at the server.

mod gateways;
mod reasons;
mod refused;
mod streams;

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    os::unix::{fs::PermissionsExt as _, net::UnixListener},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use warren_tests::{Docker, Metrics, Process, Workload, World, image_name, tool, until};

use crate::stacks::application::postgres;

const HOSTS: [&str; 2] = ["127.0.0.1", "::1"];
/// The prefixes of the metrics of clients and of servers.
const ENDS: [&str; 2] = ["warren_tcp", "warren_container"];
const GET: &[u8] = b"GET / HTTP/1.1\r\n\r\n";
/// How long a slow request takes in its server.
const DELAY: Duration = Duration::from_millis(200);

/// An observer, and a workload that is both client and server.
struct Observed {
    world: World,
    workload: Workload,
}

impl Observed {
    fn new(name: &str) -> Self {
        let mut world = World::empty(name);
        Self { workload: Workload::observed(&mut world, &[]), world }
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.current_dir(self.world.directory.path()).args(["-c", &format!("PATH=$PATH:/usr/sbin; {script}")]);
        command
    }

    /// Starts a server, and waits until it listens.
    fn serve(&self, port: u16, script: &str) -> Process {
        let (mut command, directory) = (self.shell(script), self.world.directory.path());
        let server = self.workload.run(|| Process::start("server", &mut command, directory));
        until("the server listens", || TcpStream::connect((HOSTS[0], port)).ok());
        server
    }

    fn run(&self, script: &str) -> String {
        let mut command = self.shell(script);
        self.workload.run(|| World::run(&mut command)).succeeded()
    }

    /// Returns the [`counts`] of both ends, each followed by its rejected requests.
    fn totals(&self, protocol: &str) -> [[u32; 5]; 2] {
        let metrics = self.world.agent_metrics();
        ENDS.map(|end| {
            let [ok, failed, unanswered, answered] = counts(&metrics, end, protocol);
            let rejected =
                metrics.sum(&format!("{end}_requests_rejected_total"), &[&format!("protocol=\"{protocol}\"")]);
            [ok, failed, unanswered, answered, rejected as u32]
        })
    }

    /// Returns what some work adds to the totals.
    fn added<T>(&self, protocol: &str, work: impl FnOnce() -> T) -> [[u32; 5]; 2] {
        let before = self.totals(protocol);
        work();
        let after = self.totals(protocol);
        [0, 1].map(|end| std::array::from_fn(|at| after[end][at] - before[end][at]))
    }

    /// Runs each case of a program in `drivers` ten times, and checks how many requests have failed and were rejected.
    #[track_caller]
    fn expect_errors(&self, protocol: &str, program: &str, cases: &str, [failed, rejected]: [u32; 2]) {
        for case in cases.split(' ') {
            let added = self.added(protocol, || self.run(&format!("{} {case} 10", driver(program))));
            assert_eq!(added.map(|[_ok, others @ ..]| others), [[failed, 0, 0, rejected]; 2], "{case}");
        }
    }

    /// Runs a client, and checks what both ends count of it: see [`counts`]. `slow` of its requests take [`DELAY`].
    #[track_caller]
    fn expect(&self, script: &str, protocol: &str, expected: [u32; 4], slow: u32) {
        let before = self.world.agent_metrics();
        let mut command = self.shell(script);
        let began = Instant::now();
        let output = self.workload.run(|| World::run(&mut command));
        let possible = (DELAY * slow).as_secs_f64()..began.elapsed().as_secs_f64();
        let after = self.world.agent_metrics();
        for end in ENDS {
            let [earlier, now] = [&before, &after].map(|metrics| counts(metrics, end, protocol));
            assert_eq!([0, 1, 2, 3].map(|at| now[at] - earlier[at]), expected, "{end}: {script}: {output:?}");
            let took = seconds(&after, end) - seconds(&before, end);
            assert!(possible.contains(&took), "{end}: {script}: {took} s is not in {possible:?}");
        }
    }
}

/// Returns the command that runs a program in `drivers`.
fn driver(file: &str) -> String {
    let interpreter = if file.ends_with("py") { "/usr/bin/python3" } else { "node" };
    let packages = tool("drivers").display().to_string();
    format!(
        "env PYTHONPATH={packages}/python NODE_PATH={packages}/node_modules {interpreter} {}/drivers/{file}",
        env!("CARGO_MANIFEST_DIR")
    )
}

/// Returns the requests that were ok, failed, were unanswered, and were answered with an unknown result.
fn counts(metrics: &Metrics, end: &str, protocol: &str) -> [u32; 4] {
    ["ok", "failed", "unanswered", "answered"].map(|result| {
        let labels = [&*format!("protocol=\"{protocol}\""), &format!("result=\"{result}\"")];
        metrics.sum(&format!("{end}_requests_total"), &labels) as u32
    })
}

fn seconds(metrics: &Metrics, end: &str) -> f64 {
    metrics.sum(&format!("{end}_request_duration_seconds_sum"), &[])
}

fn pass(mut from: &TcpStream, mut to: &TcpStream, bytes: &[u8]) {
    from.write_all(bytes).expect("open");
    to.read_exact(&mut vec![0; bytes.len()]).expect("open");
}

#[test]
fn requests_count_once_however_they_end() {
    let Observed { mut world, workload } = Observed::new("requests");
    let listener = workload.run(|| TcpListener::bind("[::]:80").expect("a free port"));
    let ask = |host: &str| {
        let client = workload.run(|| TcpStream::connect((host, 80)).expect("it listens"));
        let (server, _) = listener.accept().expect("a client");
        pass(&client, &server, GET);
        (client, server)
    };
    let counted = |world: &World| ENDS.map(|end| counts(&world.agent_metrics(), end, "http"));
    let (websocket, its_server) = ask(HOSTS[0]);
    pass(&its_server, &websocket, b"HTTP/1.1 101 Switching Protocols\r\n\r\n");
    pass(&websocket, &its_server, b"A MESSAGE");

    world.agent.take().expect("it runs").kill();
    let [(patient, late), (impatient, _hung)] = HOSTS.map(|host| {
        let (client, server) = ask(host);
        for status in [200, 404, 500].repeat(10) {
            pass(&server, &client, format!("HTTP/1.1 {status} \r\n\r\n").as_bytes());
            pass(&server, &client, &[0; 30_000]);
            pass(&client, &server, GET);
        }
        (client, server)
    });
    thread::sleep(Duration::from_secs(1));
    drop(impatient);
    Workload::observed(&mut world, &[]);
    until("a request on an open connection is overdue", || (counted(&world) == [[41, 20, 2, 0]; 2]).then_some(()));

    until("its client still waits", || {
        (world.agent_metrics().sum("warren_tcp_requests_overdue", &[]) == 1.0).then_some(())
    });
    pass(&late, &patient, b"HTTP/1.1 200 OK\r\n\r\n");
    assert_eq!(counted(&world), [[41, 20, 2, 0]; 2]);
    assert!(ENDS.iter().all(|end| seconds(&world.agent_metrics(), end) > 10.0), "the late response is timed");

    let before = ENDS.map(|end| seconds(&world.agent_metrics(), end));
    pass(&patient, &late, GET);
    thread::sleep(Duration::from_millis(200));
    drop(patient);
    assert_eq!((&late).read(&mut [0]).expect("closed"), 0);
    drop(late);
    until("a cancelled request is timed", || {
        let is_timed = |(end, before)| seconds(&world.agent_metrics(), end) >= before + 0.2;
        ENDS.into_iter().zip(before).all(is_timed).then_some(())
    });

    world.agent.take().expect("it runs").kill();
    Workload::observed(&mut world, &["--no-requests"]);
    assert_eq!(counted(&world), [[0; 4]; 2]);
}

#[test]
fn requests_to_nginx_are_counted_and_timed_also_under_tls() {
    const CONFIG: &str = "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
        http { access_log off; server {
            listen [::]:80 ipv6only=off deferred; listen [::]:443 ipv6only=off ssl;
            ssl_certificate site.pem; ssl_certificate_key site.pem; ssl_protocols TLSv1.2 TLSv1.3;
            location /large { root .; } location /broken { return 500; } location /slow { proxy_pass http://unix:slow.sock; }
        } }";
    let observed = Observed::new("requests-nginx");
    let site = rcgen::generate_simple_self_signed(["site".to_owned()]).expect("a certificate");
    let pem = site.cert.pem() + &site.signing_key.serialize_pem();
    // Over a Unix socket, so that only the requests to nginx are seen.
    let upstream = UnixListener::bind(observed.world.path("slow.sock")).expect("writable");
    for (name, content) in [("nginx.conf", CONFIG), ("site.pem", &pem), ("large", &"x".repeat(200_000))] {
        fs::write(observed.world.path(name), content).expect("writable");
    }
    thread::spawn(move || {
        for mut client in upstream.incoming().flatten() {
            assert!(client.read(&mut [0; 1000]).expect("a request") > 0);
            thread::sleep(DELAY);
            client.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n").expect("open");
        }
    });
    let _nginx = observed.serve(443, "exec nginx -c nginx.conf -p $PWD");

    for host in ["127.0.0.1", "[::1]"] {
        let curl = |scheme: &str, options: &str| {
            let urls =
                ["slow?[1-2]", "large?[1-18]", "broken?[1-10]"].map(|path| format!("'{scheme}://{host}/{path}'"));
            format!("curl -sSk --noproxy '*' {options} {} >/dev/null", urls.join(" "))
        };
        observed.expect(&curl("http", ""), "http", [20, 10, 0, 0], 2);
        for version in ["--tls-max 1.2", "--tlsv1.3"] {
            observed.expect(&curl("https", version), "tls", [0, 0, 0, 30], 2);
        }
    }

    // No client trusts the certificate, which is not the server's failure.
    for version in ["--tls-max 1.2", "--tlsv1.3"] {
        let added =
            observed.added("tls", || observed.run(&format!("! curl -s --noproxy '*' {version} https://127.0.0.1/")));
        assert_eq!(added, [[0, 1, 0, 0, 0], [0; 5]], "{version}");
    }
    assert_eq!(observed.errors("alert"), 2.0);

    // A client that has waited for a CPU has measured that too.
    until("the times are within 10 % of the client's own", || {
        let timed = || ENDS.map(|end| seconds(&observed.world.agent_metrics(), end));
        let mut curl = observed.shell("curl -s --noproxy '*' -w '%{time_total}' http://127.0.0.1/slow");
        let before = timed();
        let own: f64 = observed.workload.run(|| World::run(&mut curl)).succeeded().parse().expect("seconds");
        timed().iter().zip(before).all(|(after, before)| (after - before - own).abs() < own / 10.0).then_some(())
    });
}

#[test]
fn requests_to_redis_are_counted_and_a_blocking_one_is_not_timed() {
    let observed = Observed::new("requests-redis");
    let _redis = observed.serve(6379, "exec redis-server --save '' --enable-debug-command yes");
    for host in HOSTS {
        let calls = ["-r 100 INCR n", "-r 10 LPOP n", "EVALSHA 0 0", "DEBUG SLEEP 0.2"];
        observed.expect(
            &calls.map(|call| format!("redis-cli -h {host} {call}")).join(";"),
            "redis",
            [102, 10, 0, 0],
            1,
        );
    }
    let timed = || ENDS.map(|end| seconds(&observed.world.agent_metrics(), end));
    let before = timed();
    observed.expect("redis-cli brpop queue 0.2", "redis", [1, 0, 0, 0], 0);
    assert_eq!(timed(), before);

    observed.expect_errors("redis", "databases.py", "redis-multi redis-pipeline redis-long-pipeline", [10, 0]);
    observed.expect_errors("redis", "databases.cjs", "ioredis-multi ioredis-pipeline node-redis-multi", [10, 0]);
}

/// Returns six statements, of which two fail and one is slow. A violated constraint is no failure.
fn statements(sleep: &str) -> String {
    let table = "CREATE TEMPORARY TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (1); INSERT INTO t VALUES (1);";
    format!("{table} SELECT {sleep}(0.2); SELECT missing FROM t; nonsense;").replace("; ", ";\n")
}

#[test]
fn requests_to_postgresql_are_counted_and_logins_only_if_they_fail() {
    let observed = Observed::new("requests-pg");
    fs::set_permissions(observed.world.directory.path(), fs::Permissions::from_mode(0o777)).expect("a directory");
    let as_user = format!("setpriv --reuid postgres --regid postgres --clear-groups {}/bin", postgres().0.display());
    let start = format!(
        "echo sesame >password; {as_user}/initdb -D pg --no-sync --locale C --auth scram-sha-256 --pwfile password
         exec {as_user}/postgres -D pg -h '*' -k ''"
    );
    let server = observed.serve(5432, &start);
    until("it has started", || server.log().contains("ready to accept connections").then_some(()));
    for host in HOSTS {
        let psql = |password| {
            format!("echo '{}' | PGPASSWORD={password} psql -X -h {host} -U postgres", statements("pg_sleep"))
        };
        observed.expect(&psql("sesame"), "postgresql", [4, 2, 0, 0], 1);
        observed.expect(&psql("wrong"), "postgresql", [0, 1, 0, 0], 0);
    }
    assert_eq!(["42703", "42601", "28P01"].map(|code| observed.errors(code)), [2.0; 3]);
    let cases = "psycopg-pipeline psycopg-slow-pipeline psycopg-many-rows psycopg-lock-timeout asyncpg-rows";
    observed.expect_errors("postgresql", "databases.py", cases, [10, 0]);
    observed.expect_errors("postgresql", "databases.py", "psycopg-nowait", [0, 10]);
    observed.expect_errors("postgresql", "databases.cjs", "pg-rows", [10, 0]);
    let _ = server.terminate();
}

#[test]
fn requests_to_mariadb_are_counted_and_logins_only_if_they_fail() {
    let observed = Observed::new("requests-mysql");
    let start = "mkdir -p data/shop; exec mariadbd --no-defaults --user root --datadir $PWD/data --socket $PWD/socket \
                 --skip-grant-tables --skip-name-resolve --skip-innodb --default-storage-engine memory";
    let _server = observed.serve(3306, start);
    for host in HOSTS {
        let client =
            |database| format!("echo '{}' | mariadb --no-defaults --force -h {host} {database}", statements("sleep"));
        observed.expect(&client("shop"), "mysql", [4, 2, 0, 0], 1);
        observed.expect(&client("missing"), "mysql", [0, 1, 0, 0], 0);
    }
    assert_eq!(["1054", "1064", "1049"].map(|code| observed.errors(code)), [2.0; 3]);
    observed.expect_errors("mysql", "databases.py", "pymysql-columns pymysql-many-rows", [10, 0]);
    observed.expect_errors("mysql", "databases.cjs", "mysql2-execute mysql2-prepare", [10, 0]);
}

#[test]
fn an_observer_follows_docker_containers_from_before_its_start() {
    let mut world = World::with_containerd("requests-docker");
    let parent = world.cgroup_parent();
    let daemon = Docker::start(&world, &["--cgroup-parent", &parent, "--bip", "198.18.7.1/24"]);
    let docker = |line: &str| daemon.run(&Vec::from_iter(line.split(' '))).succeeded().trim().to_owned();
    let compose = "-l com.docker.compose.project=mall -l com.docker.compose.service";
    let [client, server] =
        ["--name caller".to_owned(), format!("--name mall-api-1 {compose}=api -p 8080:80")].map(|options| {
            let id = docker(&format!("run --detach {options} {} sleep 600", image_name()));
            Workload::of(&docker(&format!("inspect --format {{{{.State.Pid}}}} {id}")))
        });
    let listener = server.run(|| TcpListener::bind("0.0.0.0:80").expect("a free port"));
    let connect = |address: &str| {
        (client.run(|| TcpStream::connect(address).expect("it listens")), listener.accept().expect("a client").0)
    };
    let ask = |(client, server): &(TcpStream, TcpStream)| {
        pass(client, server, GET);
        pass(server, client, b"HTTP/1.1 200 OK\r\n\r\n");
    };
    let old = connect("198.18.7.3:80");
    pass(&old.1, &old.0, &[0; 30_000]);

    world.start_observer(&["--docker-socket", &daemon.socket, "--dns-cgroup", &parent]);
    let sum = |metric: &str, label: &str| world.agent_metrics().sum(metric, &["peer=\"mall/api\"", label]);
    let calls = |from: &str| sum("warren_tcp_requests_total", &format!("workload=\"{from}\""));
    let until_counted = |what: &str, from: &str, call: &dyn Fn()| {
        let before = calls(from);
        until(what, || {
            call();
            (calls(from) > before).then_some(())
        });
    };
    until_counted("the old connection counts", "caller", &|| ask(&old));
    let counted = || ENDS.map(|end| counts(&world.agent_metrics(), end, "http")[0]);
    let before = counted();
    (0..10).for_each(|_| ask(&old));
    assert_eq!(counted(), before.map(|count| count + 10));
    assert_eq!(sum("warren_tcp_bytes_total", "direction=\"received\""), 19.0 * calls("caller"));

    until_counted("a published port is named", "caller", &|| ask(&connect("198.18.7.1:8080")));
    for line in [
        "network create --subnet 198.18.8.0/24 back",
        "network connect back mall-api-1",
        "network connect back caller",
        "rename caller visitor",
    ] {
        docker(line);
    }
    until_counted("the new name counts", "visitor", &|| ask(&old));
    until_counted("the new address is named", "visitor", &|| ask(&connect("198.18.8.2:80")));

    docker(&format!(
        "run --detach --restart on-failure:4 --network none --name mall-job-1 {compose}=job {} false",
        image_name()
    ));
    let address = format!("127.0.0.1:{}", world.agent_port);
    let agent = |arguments: [&str; 2]| {
        World::run(World::binary("warren-agent").args(arguments).args(["--metrics-addr", &address])).stdout
    };
    until("the crash loop is named", || agent(["why", "mall-job-1"]).contains("crashed 5 times").then_some(()));
    let top = agent(["top", "--once"]);
    for row in [r"mall/api +\d+  [\d.]+/s +0 ", r"mall/job[ -]+(5  [\d.]+ m?s +){2}-"] {
        assert!(regex::Regex::new(row).expect("a pattern").is_match(&top), "{top}");
    }
    docker("rm --force visitor mall-api-1 mall-job-1");
}

#[test]
fn a_peer_keeps_its_name_when_it_restarts() {
    let mut world = World::with_containerd("requests-restart");
    let parent = world.cgroup_parent();
    let daemon = Docker::start(&world, &["--cgroup-parent", &parent, "--bip", "198.18.7.1/24"]);
    let docker = |line: &str| daemon.run(&Vec::from_iter(line.split(' '))).succeeded();
    docker("network create --subnet 198.18.8.0/24 back");
    for name in ["front", "cache"] {
        let labels = format!("-l com.docker.compose.project=mall -l com.docker.compose.service={name}");
        docker(&format!("run --detach --network back --name {name} {labels} {} httpd -f", image_name()));
    }
    world.start_observer(&["--docker-socket", &daemon.socket, "--dns-cgroup", &parent]);
    let _ = daemon
        .run(&["exec", "--detach", "front", "sh", "-c", "while sleep 0.05; do nc -w 1 cache 80; done"])
        .succeeded();

    let connects = |peer: &str| world.agent_metrics().sum("warren_tcp_connects_total", &[&format!("peer=\"{peer}\"")]);
    let wait_for_calls = || {
        let before = connects("mall/cache");
        until("the peer is called", || (connects("mall/cache") > before + 2.0).then_some(()));
    };
    wait_for_calls();
    docker("restart --time 0 cache");
    wait_for_calls();
    assert_eq!(connects("cache"), 0.0);
    docker("rm --force front cache");
}
