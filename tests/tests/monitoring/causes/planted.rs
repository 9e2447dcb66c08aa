//! Everyday faults, one after the other, and a long time without any.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, chown},
    path::Path,
    thread,
    time::Duration,
};

use regex::Regex;
use rustix::fs::{major, minor};
use warren_tests::{Cli as _, ExternalHost, Inside, Process, World, run, until};

use super::{
    WAIT,
    shop::{PASSWORD, Shop},
    until_told,
};

const DISCONNECT_API: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE client_addr IS NOT NULL";
const DB_FAILS: &str = "front fails .* of api's requests to db fail";
const API_FAILS: &str = ".* of front's requests to api fail";

/// Answers HTTPS requests after 1.5 s.
const SLOW_HOST: &str = "import http.server, ssl, sys, time
class Slow(http.server.BaseHTTPRequestHandler):
    def do_GET(self): time.sleep(1.5); self.send_response(204); self.end_headers()
server, tls = http.server.HTTPServer(('', 443), Slow), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(sys.argv[1])
server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()";

/// A small file system on a loop device, by its mount point.
struct SmallDisk(String);

impl SmallDisk {
    fn new(world: &World) -> Self {
        let path = world.path("disk").display().to_string();
        let script = format!("/sbin/mkfs.ext4 -q {path}.img 200M && mkdir {path} && mount -o loop {path}.img {path}");
        let _ = run("sh", &["-c", &script]).succeeded();
        chown(&path, Some(1000), None).expect("a directory");
        Self(path)
    }

    /// Limits the writes per second of a cgroup.
    fn throttle(&self, cgroup: &str, writes: u32) {
        let device = fs::metadata(&self.0).expect("mounted").dev();
        let device = format!("{}:{}", major(device), minor(device));
        fs::write(
            format!("/sys/fs/cgroup/blkio{cgroup}/blkio.throttle.write_iops_device"),
            format!("{device} {writes}"),
        )
        .or_else(|_| fs::write(format!("/sys/fs/cgroup{cgroup}/io.max"), format!("{device} wiops={writes}")))
        .expect("a controller for I/O");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = run("umount", &["--lazy", &self.0]);
    }
}

/// Sends visitors to a path until `warren why front` begins with a pattern.
fn expect(shop: &Shop, path: &str, visitors: u32, pattern: &str) {
    let _visitors = shop.visit(path, visitors);
    until_told(&shop.world, "why front", pattern);
}

/// Extends the pattern of a cause by a frequent line of a service.
fn logged(cause: &str, service: &str, line: &str) -> String {
    format!(r"{cause}.*(\n .*)*\n\nfrequent in the log of {service} .*(\n .*)*{line}")
}

fn set_hook(shop: &Shop, script: &str) {
    let [api] = until("one API runs", || <[_; 1]>::try_from(Inside::all(&shop.world, "api")).ok());
    fs::write(format!("/proc/{}/root/tmp/hook", api.pid), script).expect("writable");
}

#[test]
fn why_of_the_front_names_each_cause_first() {
    let world = World::with_containerd("faults");
    let disk = SmallDisk::new(&world);
    let shop = Shop::open(world, |manifest| {
        let database = format!("[\"{}:/data\"]\n  command: [start-database, -c, max_connections=5]", disk.0);
        let fallback =
            "location /spare { proxy_pass http://api:8000/hook; proxy_intercept_errors on; error_page 503 = /up; }";
        // Checks would end some faults by replacing the container.
        let checks = Regex::new(r"  healthCheck: \{type: http.*\n").expect("a pattern");
        checks
            .replace_all(&manifest, "")
            .replace("[\"db:/data\"]", &database)
            .replace("location = /up", &format!("{fallback} location = /up"))
            .replace("configs: [greeting]", "configs: [greeting]\n  volumes: [\"/usr:/machine:ro\"]")
    });
    // It must be unmounted before the test's directory is removed.
    let disk = { disk };

    // Half a minute shows what is usual.
    let visitor = shop.visit("hit", 1);
    shop.world.wait_for_reports(25);
    drop(visitor);

    in_the_api(&shop);
    outside(&shop);
    in_the_database(&shop);
    in_the_manifest(&shop);
    on_the_disk(&shop, &disk);

    let front = Inside::only(&shop.world, "front");
    assert_eq!(front.shell(&shop.world, "kill -STOP -1").0, 0);
    expect(&shop, "hit", 16, "front leaves .* of its requests unanswered");
}

fn in_the_api(shop: &Shop) {
    set_hook(shop, "echo no template for order $$ >&2; false");
    expect(shop, "spare", 1, &logged(&format!("since {API_FAILS}"), "api", "no template"));
    expect(shop, "hook", 1, &logged(&format!("front fails {API_FAILS}"), "api", "no template"));
    // With two visitors, a request would take over 2 s. On a new route, that passes for an export.
    expect(shop, "spin", 1, "front is slow .* because api takes .*; api: uses .* cores");
    expect(shop, "block", 40, "front .*; api: its accept queue is full");
    expect(shop, "leak", 1, &logged(&format!("front fails {API_FAILS}"), "api", "pool is exhausted"));
    let _ = shop.world.warren_line("service restart api --wait").succeeded();
}

fn outside(shop: &Shop) {
    let host = ExternalHost::new(&shop.world);
    let site = rcgen::generate_simple_self_signed(["there.example".to_owned()]).expect("a certificate");
    let pem = shop.world.path("there.pem");
    fs::write(&pem, site.cert.pem() + &site.signing_key.serialize_pem()).expect("writable");
    let _server = Process::start(
        "outside",
        host.command("python3").args(["-c", SLOW_HOST]).arg(pem),
        shop.world.directory.path(),
    );
    set_hook(
        shop,
        "LD_LIBRARY_PATH=$(echo /machine/lib/*-linux-gnu | tr ' ' :) /machine/bin/curl -sSk https://there.example/",
    );
    expect(shop, "hook", 1, r"front is slow .* because there.example takes [\d.]+ s");

    set_hook(shop, "nslookup -type=a tardy$$.example.; true");
    expect(shop, "hook", 1, "front is slow .* because api's DNS queries take");
}

fn in_the_database(shop: &Shop) {
    shop.sql("ALTER TABLE hits ADD CONSTRAINT slow CHECK (pg_sleep(1.5)::text = '') NOT VALID");
    expect(shop, "hit", 1, "front is slow .* because db takes ");
    shop.sql("ALTER TABLE hits DROP CONSTRAINT slow");

    shop.sql(&format!("ALTER ROLE app PASSWORD 'new'; {DISCONNECT_API}"));
    expect(shop, "hit", 1, &logged(DB_FAILS, "db", "password authentication failed"));
    let _ = World::run(&mut shop.psql("new", &format!("ALTER ROLE app PASSWORD '{PASSWORD}'"))).succeeded();

    shop.sql(DISCONNECT_API);
    let mut hog = shop.psql(PASSWORD, "SET client_connection_check_interval = 100");
    hog.args(["-c", "SELECT pg_sleep(600)"]);
    let mut hogs = Vec::new();
    until("all connections are taken", || {
        hogs.push(Process::start(&format!("hog-{}", hogs.len()), &mut hog, shop.world.directory.path()));
        (hogs.iter().filter(|hog| hog.log().contains("SET")).count() == 5).then_some(())
    });
    expect(shop, "hit", 1, &logged(DB_FAILS, "db", "too many clients"));
}

fn in_the_manifest(shop: &Shop) {
    for (image, fault, visitors, pattern) in [
        ("/redis:7", "command: [redis-server, --no-such-option]", 1, r"front fails .*; redis: crashed \d+ times"),
        ("/api:1", "resources: {limits: {cpus: 0.05}}", 4, "front .*; api: throttled .* by its CPU limit"),
    ] {
        let _ = shop.world.apply(&shop.manifest.replace(image, &format!("{image}\n  {fault}")), &[]).succeeded();
        expect(shop, "hit", visitors, pattern);
        let _ = shop.world.apply(&shop.manifest, &WAIT).succeeded();
        shop.until_it_works();
    }
}

fn on_the_disk(shop: &Shop, disk: &SmallDisk) {
    let cgroup = format!("{}/{}", shop.world.cgroup_parent(), Inside::only(&shop.world, "db").id);
    disk.throttle(&cgroup, 2);
    expect(shop, "hit", 1, "front .*; db: waits for disk I/O");
    disk.throttle(&cgroup, 1_000_000);

    // So that the next row needs a new block.
    shop.sql("TRUNCATE hits");
    let filler = Path::new(&disk.0).join("filler");
    fs::write(&filler, vec![0; 200 << 20]).expect_err("the disk is full");
    expect(
        shop,
        "hit",
        1,
        &logged(&format!("{DB_FAILS}.*; db: the disk of /data is (99|100) % full"), "db", "No space left"),
    );
    fs::remove_file(filler).expect("it exists");
}

#[test]
fn ten_healthy_minutes_give_no_finding() {
    let shop = Shop::open(World::with_containerd("healthy"), |manifest| manifest);
    let _visitor = shop.visit("hit", 1);
    for minute in 1..=10 {
        thread::sleep(Duration::from_secs(60));
        let told = shop.world.warren_line("why --all").succeeded();
        let report = told.split("measurements are missing").next().unwrap_or_default();
        // The API has started before its databases.
        let is_of_start = |line: &str| minute <= 5 && line.contains("; last seen ");
        let is_fine =
            |line: &str| line.contains(" in the last ") || line.contains("waits for CPU") || is_of_start(line);
        assert!(report.lines().all(is_fine), "{told}");
    }
    assert!(shop.world.agent_metrics().sum("warren_tcp_requests_total", &["peer=\"db\""]) > 1000.0);
}
