//! The demo of `cargo xtask up`: web servers behind the ingress that look up a name, of which one is replaced. Shows
//! what the kernel has measured.

use std::{
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    sync::mpsc,
    time::Duration,
};

use anyhow::{Result, bail};
use serde_json::Value;

use super::{Arguments, Up};

const SERVICE: &str = "demo";
const REPLICAS: usize = 3;
const PORT: &str = "8000";
/// Browsers and curl resolve all names below `localhost` to this machine.
const HOST: &str = "demo.localhost";
/// What each container runs: a web server, and a look-up of its service's name every second.
const SCRIPT: &str = "trap 'exit 0' TERM; echo \"hello from $(hostname)\" >/tmp/index.html; httpd -p 8000 -h /tmp; \
                      while :; do nslookup -type=a demo >/dev/null & sleep 1 & wait $!; done";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Deploys the demo and prints its timings, then every change of its containers until Ctrl-C.
pub(super) fn run(up: &mut Up, interrupted: &mpsc::Receiver<()>) -> Result<()> {
    deploy(up)?;
    let missing_probes = missing_probes(up)?;
    if missing_probes.is_none() {
        // They reach the manager with the agent's next report. After a timeout, those that have arrived are shown.
        up.wait("the timings", || has_all_timings(up))?;
    }
    let link = up.start_ui()?;
    introduce(up, &link);
    match missing_probes {
        Some(why) => say!("The kernel measures nothing on this machine ({why}). Press Ctrl-C to stop and clean up.\n"),
        None => say!("Timings measured in the kernel (press Ctrl-C to stop and clean up):\n"),
    }
    if let Some((queries, seconds)) = dns_queries(up) {
        say!("  DNS     {queries} queries answered in {:.2} ms on average", seconds * 1e3 / queries);
    }
    let mut shown = Vec::new();
    loop {
        let lines: Vec<String> = containers(up).iter().map(line).collect();
        for line in lines.iter().filter(|line| !shown.contains(*line)) {
            say!("  {line}");
        }
        shown = lines;
        if interrupted.recv_timeout(POLL_INTERVAL).is_ok() {
            return Ok(());
        }
        if !up.runs() {
            bail!("Warren ended; see {}", up.directory.join("warren.log").display());
        }
    }
}

fn deploy(up: &Up) -> Result<()> {
    say!("==> creating the service {SERVICE} with {REPLICAS} containers, and an ingress");
    let (image, replicas) = (warren_demo_image::NAME, REPLICAS.to_string());
    let port = format!("target={PORT}");
    let options = ["--image", image, "--replicas", &replicas, "--publish", &port, "--wait", "--stable", "0"];
    up.warren(&[&["service", "create", SERVICE][..], &options, &["--", "sh", "-c", SCRIPT]].concat())?;
    up.warren(&["ingress", "create", SERVICE, "--host", HOST, "--service", SERVICE, "--port", PORT])?;
    if !up.wait("the ingress to answer", || get(up.arguments.ingress_addr, "/").is_some())? {
        bail!("the ingress does not answer:\n{}", up.warren(&["node", "inspect", &node_id(up)?])?);
    }
    say!("==> stopping {SERVICE}-1, which Warren replaces");
    up.warren(&["container", "kill", &format!("{SERVICE}-1"), "--signal", "TERM"])?;
    let is_replaced = || {
        let containers = containers(up);
        containers.len() > REPLICAS && containers.iter().filter(|it| state(it) == "running").count() == REPLICAS
    };
    if !up.wait("its replacement", is_replaced)? {
        bail!("the container was not replaced:\n{}", up.warren(&["why", SERVICE])?);
    }
    Ok(())
}

/// Prints the endpoints and some commands to try.
fn introduce(up: &Up, link: &str) {
    let Arguments { metrics_port, agent_metrics_port, socket, ingress_addr, name, .. } = &up.arguments;
    let warren = match socket.to_str() {
        Some("/run/warren/warren.sock") => up.warren.display().to_string(),
        _ => format!("{} --manager unix://{}", up.warren.display(), socket.display()),
    };
    let port = if ingress_addr.port() == 80 { String::new() } else { format!(":{}", ingress_addr.port()) };
    say!(
        "\nWarren is up.\n\n  \
         web UI         {link}\n                 \
         (works once; for another link, run {warren} ui)\n  \
         demo           http://{HOST}{port}/\n  \
         metrics        http://127.0.0.1:{metrics_port}/metrics (manager, every node's kernel timings)\n                 \
         http://127.0.0.1:{agent_metrics_port}/metrics (agent)\n  \
         health         http://127.0.0.1:{metrics_port}/ready and http://127.0.0.1:{agent_metrics_port}/ready\n  \
         logs           {}\n  \
         try            {warren} service ps {SERVICE}\n                 \
         {warren} service scale {SERVICE} 5\n                 \
         {warren} top\n                 \
         {warren} image import FILE.tar --containerd-socket {} --containerd-namespace {name}\n",
        up.directory.display(),
        up.containerd_socket().display(),
    );
}

fn node(up: &Up) -> Result<Value> {
    Ok(serde_json::from_str::<Value>(&up.warren(&["node", "ls", "--format", "json"])?)?[0].clone())
}

fn node_id(up: &Up) -> Result<String> {
    Ok(node(up)?["id"].as_str().unwrap_or_default().to_owned())
}

/// Returns why the node has no eBPF probes, if it has none.
fn missing_probes(up: &Up) -> Result<Option<String>> {
    Ok(node(up)?["description"]["probes"]["message"].as_str().map(str::to_owned))
}

fn has_all_timings(up: &Up) -> bool {
    let is_timed = |container: &Value| {
        let last = if state(container) == "running" { "startNanos" } else { "stopNanos" };
        container["status"]["kernel"][last].is_string()
    };
    containers(up).iter().all(is_timed) && dns_queries(up).is_some()
}

/// Returns the service's containers, also those that have ended; none if the user has deleted the service.
fn containers(up: &Up) -> Vec<Value> {
    let listed = up.warren(&["service", "ps", "--all", SERVICE, "--format", "json"]).unwrap_or_default();
    let mut containers: Vec<Value> = serde_json::from_str(&listed).unwrap_or_default();
    containers.sort_by_key(|container| (container["slot"].as_u64(), state(container) == "running"));
    containers
}

fn state(container: &Value) -> String {
    container["status"]["state"].as_str().unwrap_or_default().trim_start_matches("CONTAINER_STATE_").to_lowercase()
}

fn line(container: &Value) -> String {
    let ms = |what: &str| {
        // 64-bit integers are strings in protobuf's JSON.
        let nanos = container["status"]["kernel"][what].as_str().and_then(|nanos| nanos.parse::<f64>().ok());
        nanos.map_or_else(|| "      -   ".to_owned(), |nanos| format!("{:7.1} ms", nanos / 1e6))
    };
    format!(
        "{SERVICE}-{}  {:.12}  {:9}  create {}  start {}  stop {}",
        container["slot"],
        container["id"].as_str().unwrap_or_default(),
        state(container),
        ms("createNanos"),
        ms("startNanos"),
        ms("stopNanos")
    )
}

/// Returns how many DNS queries were answered and their total time in seconds, once there are any.
fn dns_queries(up: &Up) -> Option<(f64, f64)> {
    let metrics = get((Ipv4Addr::LOCALHOST, up.arguments.metrics_port).into(), "/metrics")?;
    let sum = |suffix: &str| -> f64 {
        let series = format!("warren_dns_query_duration_seconds_{suffix}{{");
        let lines = metrics.lines().filter(|line| line.starts_with(&series));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    };
    Some((sum("count"), sum("sum"))).filter(|(queries, _)| *queries > 0.0)
}

/// Returns the response to an HTTP request for the demo's host, if its status is 200.
fn get(address: SocketAddr, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {HOST}\r\n\r\n").as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    (response.split(' ').nth(1) == Some("200")).then_some(response)
}
