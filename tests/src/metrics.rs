use std::{collections::BTreeMap, fs, net::TcpStream, path::Path, process::Command, time::Duration};

use serde_json::{Value, json};

use crate::{
    ports::free_port,
    process::{Process, find, tool, until},
};

/// Scraped metrics in the Prometheus text format: series and their values.
#[derive(Clone, Debug)]
pub struct Metrics {
    /// The scraped text.
    pub text: String,
    series: BTreeMap<String, f64>,
}

impl Metrics {
    /// Parses the text format.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let series = text
            .lines()
            .filter(|line| !line.starts_with('#') && !line.is_empty())
            .map(|line| {
                let (series, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("not a sample: {line}"));
                (series.to_owned(), value.parse().unwrap_or_else(|_| panic!("not a number: {line}")))
            })
            .collect();
        Self { text: text.to_owned(), series }
    }

    /// Value of a series, written with its labels sorted by name.
    #[must_use]
    pub fn get(&self, series: &str) -> Option<f64> {
        self.series.get(series).copied()
    }

    /// Sum of all series of a metric whose labels contain all of `labels`.
    #[must_use]
    pub fn sum(&self, metric: &str, labels: &[&str]) -> f64 {
        self.matching(metric, labels).map(|(_, value)| value).sum()
    }

    /// All series of a metric whose labels contain all of `labels`.
    pub fn matching<'a>(&'a self, metric: &'a str, labels: &'a [&'a str]) -> impl Iterator<Item = (&'a str, f64)> {
        self.series.iter().filter_map(move |(series, value)| {
            let name = series.split('{').next().unwrap_or_default();
            (name == metric && labels.iter().all(|label| series.contains(label))).then_some((series.as_str(), *value))
        })
    }

    /// Names of all metrics with a sample; a histogram appears once, without suffixes such as `_bucket`.
    #[must_use]
    pub fn names(&self) -> std::collections::BTreeSet<String> {
        let histograms: Vec<_> = self
            .text
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" histogram").map(str::to_owned))
            .collect();
        let name = |series: &String| {
            let name = series.split('{').next().unwrap_or_default();
            let family = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
            match family {
                Some(family) if histograms.iter().any(|histogram| histogram == family) => family.to_owned(),
                _ => name.to_owned(),
            }
        };
        self.series.keys().map(name).collect()
    }
}

const NATIVE_HISTOGRAMS: &str = "--enable-feature=native-histograms";

/// A Prometheus server that scrapes one endpoint every second.
#[derive(Debug)]
pub struct Prometheus {
    port: u16,
    /// The port that receives OTLP for it, if there is one.
    otlp_port: u16,
    processes: Vec<Process>,
}

impl Prometheus {
    /// Starts a Prometheus that scrapes the port `target`, optionally with native histograms.
    #[must_use]
    pub fn scraping(target: u16, directory: &Path, native_histograms: bool) -> Self {
        let options: &[&str] = if native_histograms { &[NATIVE_HISTOGRAMS] } else { &[] };
        Self::scraper(directory, &[("warren", target)], None, options)
    }

    /// Starts a Prometheus that scrapes several jobs and evaluates alerting rules every second. Consecutive ports
    /// with the same name are one job.
    #[must_use]
    pub fn with(directory: &Path, jobs: &[(&str, u16)], rules: &Path) -> Self {
        Self::scraper(directory, jobs, Some(rules), &[])
    }

    /// Like [`Self::with`], but it drops the classic buckets of a histogram that is native too.
    #[must_use]
    pub fn with_native_histograms(directory: &Path, jobs: &[(&str, u16)], rules: &Path) -> Self {
        Self::scraper(directory, jobs, Some(rules), &[NATIVE_HISTOGRAMS])
    }

    /// Starts a Prometheus that evaluates alerting rules every second, behind vmagent as a collector: that receives OTLP,
    /// and passes it on by remote write. Debian builds Prometheus without its own receiver of OTLP.
    #[must_use]
    pub fn behind_collector(directory: &Path, rules: &Path) -> Self {
        let mut store = Self::start(directory, &[], Some(rules), &["--web.enable-remote-write-receiver"]);
        until("Prometheus answers", || store.series("up"));
        store.otlp_port = free_port();
        let mut command = Command::new(tool("victoria-metrics/usr/bin/vmagent"));
        command
            .arg(format!("-remoteWrite.url=http://127.0.0.1:{}/api/v1/write", store.port))
            .arg(format!("-remoteWrite.tmpDataPath={}", directory.join("vmagent").display()))
            .arg(format!("-httpListenAddr=127.0.0.1:{}", store.otlp_port))
            // With several queues, samples would overtake each other.
            .args(["-remoteWrite.forcePromProto", "-remoteWrite.flushInterval=200ms", "-remoteWrite.queues=1"])
            .args(["-opentelemetry.usePrometheusNaming", "-loggerLevel=WARN"]);
        store.processes.push(Process::start("vmagent", &mut command, directory));
        until("the collector listens", || TcpStream::connect(("127.0.0.1", store.otlp_port)).ok());
        store
    }

    /// Starts a VictoriaMetrics, which has the same API for queries, and translates names as Prometheus does.
    #[must_use]
    pub fn for_pushes(directory: &Path) -> Self {
        let port = free_port();
        let mut command = Command::new(tool("victoria-metrics/usr/bin/victoria-metrics"));
        command
            .arg(format!("-storageDataPath={}", directory.join("victoria").display()))
            .arg(format!("-httpListenAddr=127.0.0.1:{port}"))
            // Otherwise queries omit the latest 30 seconds.
            .args(["-search.latencyOffset=0", "-opentelemetry.usePrometheusNaming", "-loggerLevel=WARN"]);
        let process = Process::start("victoria-metrics", &mut command, directory);
        let store = Self { port, otlp_port: port, processes: vec![process] };
        until("VictoriaMetrics answers", || store.series("up"));
        store
    }

    /// Returns the URL at which a store of [`Self::for_pushes`] or [`Self::behind_collector`] receives OTLP.
    #[must_use]
    pub fn otlp_url(&self) -> String {
        format!("http://127.0.0.1:{}/opentelemetry/v1/metrics", self.otlp_port)
    }

    fn scraper(directory: &Path, jobs: &[(&str, u16)], rules: Option<&Path>, options: &[&str]) -> Self {
        let prometheus = Self::start(directory, jobs, rules, options);
        until("Prometheus has scraped", || (prometheus.query("min(up)") == Some(1.0)).then_some(()));
        prometheus
    }

    fn start(directory: &Path, jobs: &[(&str, u16)], rules: Option<&Path>, options: &[&str]) -> Self {
        let port = free_port();
        fs::create_dir_all(directory).expect("writable");
        let config = directory.join("prometheus.yml");
        let job = |targets: &[(&str, u16)]| {
            let addresses = Vec::from_iter(targets.iter().map(|(_, port)| format!("127.0.0.1:{port}")));
            json!({"job_name": targets[0].0, "static_configs": [{"targets": addresses}]})
        };
        let jobs: Vec<Value> = jobs.chunk_by(|one, next| one.0 == next.0).map(job).collect();
        let text = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": Vec::from_iter(rules),
            "scrape_configs": jobs,
        });
        // JSON is YAML.
        fs::write(&config, text.to_string()).expect("writable");
        let mut command = Command::new(find("prometheus"));
        command
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.tsdb.path={}", directory.join("tsdb").display()))
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .arg("--log.level=warn")
            .args(options);
        Self { port, otlp_port: 0, processes: vec![Process::start("prometheus", &mut command, directory)] }
    }

    fn get(&self, path: &str, query: Option<&str>) -> Option<Value> {
        let agent = ureq::Agent::new_with_config(
            ureq::Agent::config_builder().timeout_global(Some(Duration::from_secs(30))).build(),
        );
        let request = agent.get(format!("http://127.0.0.1:{}/api/v1/{path}", self.port));
        let request = query.into_iter().fold(request, |request, query| request.query("query", query));
        serde_json::from_str(&request.call().ok()?.body_mut().read_to_string().ok()?).ok()
    }

    /// Response of the HTTP API for a path below `/api/v1/`.
    #[must_use]
    pub fn api(&self, what: &str) -> Option<Value> {
        self.get(what, None)
    }

    /// Number of series that an expression returns; `None` if the expression is invalid.
    #[must_use]
    pub fn series(&self, expression: &str) -> Option<usize> {
        Some(self.get("query", Some(expression))?["data"]["result"].as_array()?.len())
    }

    /// Labels and value of each series that an expression returns; `None` if the expression is invalid.
    #[must_use]
    pub fn samples(&self, expression: &str) -> Option<Vec<(Value, f64)>> {
        let answer = self.get("query", Some(expression))?;
        let sample = |result: &Value| Some((result["metric"].clone(), result["value"][1].as_str()?.parse().ok()?));
        answer["data"]["result"].as_array()?.iter().map(sample).collect()
    }

    /// Value of an expression that returns one series; `None` if it returns no series.
    #[must_use]
    pub fn query(&self, expression: &str) -> Option<f64> {
        let answer = self.get("query", Some(expression))?;
        let results = answer["data"]["result"].as_array()?;
        assert!(results.len() <= 1, "{expression} gives several series: {answer}");
        results.first()?["value"][1].as_str()?.parse().ok()
    }
}
