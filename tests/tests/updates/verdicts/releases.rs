//! Releases of `drivers/releases.py`, each behind a front with 8 requests a second, and with the default `monitor`.

use std::fs;

use warren_tests::{tool, until_within};

use super::*;

/// Backends that are named after their protocols and faults, and what their verdicts say.
const BROKEN: [(&str, &str); 10] = [
    ("grpc-fail", "rejected"),
    ("grpc-hang", "failed"),
    ("grpc-slow", "took"),
    ("http-404", "rejected"),
    ("http-nonsense", "a caller's"),
    ("http-slow", "took"),
    ("http-third", "failed"),
    ("https-hang", "caller"),
    ("https-slow", "took"),
    ("https-third", "caller"),
];
const SUCCEEDED: &str = "DEPLOYMENT_PHASE_SUCCEEDED";

struct Application(World);

impl Application {
    /// Starts a front for each list of backends, and waits until their requests have a past.
    fn start(name: &str, lists: &[&str]) -> Self {
        let application = Self(World::with_warren(name));
        let site = rcgen::generate_simple_self_signed(["site".to_owned()]).expect("a certificate");
        fs::write(application.0.path("site.pem"), site.cert.pem() + &site.signing_key.serialize_pem())
            .expect("writable");
        application
            .apply(lists.iter().flat_map(|list| list.split(' ')).map(|name| application.backend(name, "")), &WAIT);

        let front = |list: &str| format!("to-{}", list.split(' ').next().expect("a backend"));
        let fronts =
            lists.iter().map(|list| application.service(&front(list), &format!("front {} {list}", parts(list).0), ""));
        application.apply(fronts, &WAIT);
        application.visit("visitors", lists.iter().map(|list| format!("http://{}:8000/", front(list))));
        application.until_sent("visitors", "ok", 300 * lists.len());
        application
    }

    fn service(&self, name: &str, arguments: &str, fault: &str) -> String {
        let mut spec = json!({
            "image": image_name(),
            "replicas": if arguments.starts_with("back") { 2 } else { 1 },
            "command": Vec::from_iter(["/usr/bin/python3", "/drivers/releases.py"].into_iter().chain(arguments.split(' '))),
            "env": {"FAULT": fault, "PYTHONPATH": "/packages"},
            "volumes": [
                "/usr:/usr:ro", "/usr/lib:/lib:ro", "/usr/lib64:/lib64:ro",
                concat!(env!("CARGO_MANIFEST_DIR"), "/drivers:/drivers:ro"),
                format!("{}:/packages:ro", tool("drivers/python").canonicalize().expect("it exists").display()),
                format!("{}:/site.pem:ro", self.0.path("site.pem").display()),
            ],
            "updateConfig": {"onFailure": "rollback"},
        });
        if !arguments.starts_with("visit") {
            spec["ports"] = json!([{"containerPort": 8000}]);
        }
        manifest("Service", name, &spec)
    }

    fn backend(&self, name: &str, fault: &str) -> String {
        self.service(name, &format!("back {}", parts(name).0), fault)
    }

    fn apply(&self, manifests: impl IntoIterator<Item = String>, options: &[&str]) {
        let _ = self.0.apply(&Vec::from_iter(manifests).join("\n---\n"), options).succeeded();
    }

    fn visit(&self, name: &str, urls: impl IntoIterator<Item = String>) {
        self.apply([self.service(name, &format!("visit {}", Vec::from_iter(urls).join(" ")), "")], &[]);
    }

    fn until_sent(&self, client: &str, result: &str, count: usize) {
        let labels = [&*format!("service=\"{client}\""), &format!("result=\"{result}\"")];
        until(&format!("{count} requests of {client} are {result}"), || {
            (self.0.agent_metrics().sum("warren_tcp_requests_total", &labels) >= count as f64).then_some(())
        });
    }

    fn ended(&self, name: &str, revision: u32) -> Value {
        until_within(Duration::from_secs(300), &format!("the deployment of {name} ends"), || {
            Some(deployment_when(&self.0, name, revision, |_| true)).filter(has_ended)
        })
    }

    fn break_a_third(&self, container: &str) {
        let _ = self.0.warren(&["container", "exec", container, "--", "/bin/touch", "/tmp/third"]).succeeded();
    }
}

fn parts(backend: &str) -> (&str, &str) {
    backend.split_once('-').expect("a protocol and a fault")
}

#[test]
fn ten_kinds_of_broken_release_are_rolled_back() {
    let application = Application::start("releases-broken", &BROKEN.map(|(name, _)| name));
    application.apply(BROKEN.map(|(name, _)| application.backend(name, parts(name).1)), &[]);
    let kept = BROKEN.iter().filter_map(|(name, words)| {
        let ended = application.ended(name, 2);
        let is_right = ended["phase"] == ROLLED_BACK && matches(words, &ended["message"]);
        (!is_right).then(|| format!("{name}: {} {}", ended["message"], ended["verdict"]))
    });
    assert_eq!(Vec::from_iter(kept), [""; 0]);
}

#[test]
fn a_crawler_an_earlier_incident_and_another_culprit_roll_nothing_back() {
    let lists = ["http-crawled", "grpc-late", "https-innocent http-guilty"];
    let application = Application::start("releases-innocent", &lists);
    application.break_a_third("to-grpc-late-1");
    application.visit("crawler", vec!["http://http-crawled:8000/missing".to_owned(); 2]);
    application.until_sent("visitors", "failed", 25);

    let names = ["http-crawled", "grpc-late", "https-innocent"];
    // Watched for long enough to be blamed.
    application.apply(
        names.map(|name| {
            application.backend(name, "none").replace("\"onFailure\"", "\"monitor\":\"25s\",\"onFailure\"")
        }),
        &[],
    );
    deployment_when(&application.0, "https-innocent", 2, |deployment| {
        deployment["phase"] == "DEPLOYMENT_PHASE_WATCHING"
    });
    application.break_a_third("http-guilty-1");
    application.break_a_third("http-guilty-2");
    for name in names {
        let ended = application.ended(name, 2);
        assert_eq!(ended["phase"], SUCCEEDED, "{name}: {ended}");
    }
    let incidents = application.0.warren(&["incident", "ls", "--format", "json"]).succeeded();
    assert!(incidents.contains("http-guilty") && !incidents.contains("rejects"), "{incidents}");
}

#[test]
fn a_release_that_rejects_all_is_named_by_why_and_is_an_incident() {
    let application = Application::start("releases-why", &["grpc-fail"]);
    let world = &application.0;
    application.apply([application.backend("grpc-fail", "fail").replace("rollback", "continue")], &[]);
    for (service, cause) in [
        ("to-grpc-fail", "because grpc-fail rejects 100 % of to-grpc-fail's requests"),
        ("grpc-fail", "grpc-fail rejects 100 % of its requests"),
    ] {
        until(cause, || {
            let why = world.warren(&["why", service]).stdout;
            println!("{}", why.lines().next().unwrap_or_default());
            why.contains(cause).then_some(())
        });
    }
    until("it is an incident", || world.warren(&["incident", "ls"]).succeeded().contains("rejects").then_some(()));
}

#[test]
fn a_hundred_equal_releases_are_kept() {
    let names = BROKEN.map(|(name, _)| name);
    let application = &Application::start("releases-equal", &names);
    application.visit("crawler", ["http://http-404:8000/missing".to_owned()]);
    thread::scope(|scope| {
        for name in names {
            scope.spawn(move || {
                for revision in 2..=11 {
                    application.apply([application.backend(name, &format!("none-{revision}"))], &[]);
                    let ended = application.ended(name, revision);
                    assert_eq!(ended["phase"], SUCCEEDED, "{name}: {ended}");
                }
            });
        }
    });
}
