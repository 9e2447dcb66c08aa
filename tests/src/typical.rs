//! A typical workload, by which the number of series is judged.

use crate::{Cli as _, EXIT_ON_SIGTERM, World, until};

impl World {
    /// Runs `api`, which serves requests, calls another service by its name, and is restarted once.
    pub fn run_typical_service(&self) {
        let serve = "echo ok >/tmp/index.html; httpd -h /tmp;";
        let call = |peer| format!("while :; do wget -qO - http://{peer}/; sleep 0.3; done &");
        let port = ["--publish", "name=http,target=80"];
        self.create("db", 1, &port, &format!("{serve} {EXIT_ON_SIGTERM}"));
        self.create("api", 1, &port, &format!("{serve} {} {EXIT_ON_SIGTERM}", call("db")));
        self.create("front", 1, &[], &format!("{} {EXIT_ON_SIGTERM}", call("api")));
        let _ = self.warren_line("service restart api --wait").succeeded();
    }

    /// Returns its series on the agent's endpoint, in the format that Prometheus asks for.
    #[must_use]
    pub fn typical_series(&self) -> Vec<String> {
        until("it has done all that", || {
            let metrics = self.agent_metrics();
            let events = ["container_exits", "container_requests", "tcp_requests", "dns_queries"];
            events.iter().all(|event| metrics.sum(&format!("warren_{event}_total"), &[API]) > 0.0).then_some(())
        });
        let (_, text) = self.get_as(self.agent_port, "/metrics", "application/openmetrics-text").expect("metrics");
        text.lines().filter(|line| line.contains(API)).map(str::to_owned).collect()
    }
}

const API: &str = "service=\"api\"";
