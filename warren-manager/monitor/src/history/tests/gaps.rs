//! What is missing is unknown, and has a cause.

use warren_proto::v1::HistoryGapCause::{self, LeaderChanged, MemoryBound, NodeSilent};

use super::*;
use crate::history::Segment;

impl Scene {
    fn save(&mut self) -> Vec<u8> {
        let (recording, present) = self.lead();
        recording.take_segment(present, false).unwrap().encode("own", usize::MAX).unwrap()
    }

    fn restart(&mut self) {
        self.recording = Recording::default();
    }

    fn load(&mut self, bytes: &[u8]) {
        let (recording, present) = self.lead();
        recording.load_segment(present, Segment::decode("own", bytes).unwrap());
    }

    /// Whether the requests of a service have a fault now.
    fn has_fault(&mut self, service: &str) -> bool {
        let (recording, present) = self.lead();
        recording.evidence(present).fault_of_requests(service).is_some()
    }

    /// Lets nodes report every ten seconds. `a` has counted ten requests per second, whether it reported or not.
    fn run(&mut self, seconds: u64, nodes: &[&str]) {
        for _ in 0..seconds / 10 {
            let count = (self.after(10 * SECOND).now - START) / 100;
            for node in nodes {
                self.send(node, false, &[responses("200", if *node == "a" { count } else { 0 })]);
            }
        }
    }
}

/// Returns the gaps in seconds from the start, other than the one before it.
fn gaps(charts: &v1::GetHistoryResponse) -> Vec<(HistoryGapCause, &str, i64, i64)> {
    assert_eq!((charts.gaps[0].cause(), charts.gaps[0].from), (LeaderChanged, charts.start));
    let start = (START / SECOND) as i64;
    let later = charts.gaps[1..].iter().map(|gap| {
        (gap.cause(), gap.hostname.as_str(), gap.from.unwrap().seconds - start, gap.to.unwrap().seconds - start)
    });
    later.collect()
}

#[test]
fn a_silent_node_leaves_a_gap_for_its_services() {
    let mut scene = Scene::new();
    scene.run(60, &["a", "b"]);
    scene.run(60, &["b"]);
    assert_eq!(gaps(&scene.charts("web", HOUR)), [(NodeSilent, "a", 60, 120)]);
    scene.run(60, &["a", "b"]);
    let web = scene.charts("web", HOUR);
    assert_eq!((outline(&web.request_rate).as_str(), gaps(&web)), ("? 10 ?", vec![]), "a short one is filled");

    scene.run(300, &["b"]);
    scene.run(60, &["a", "b"]);
    let web = scene.charts("web", HOUR);
    let db = scene.charts("db", HOUR);
    assert_eq!((outline(&web.request_rate).as_str(), gaps(&web)), ("? 10 ? 10 ?", vec![(NodeSilent, "a", 180, 490)]));
    assert_eq!((outline(&db.request_rate).as_str(), gaps(&db)), ("? 0 ?", vec![]));
}

#[test]
fn a_leader_that_is_elected_again_keeps_its_past() {
    let mut scene = Scene::new();
    for absence in [0, 30, 600] {
        scene.after(absence * SECOND).term += 1;
        scene.run(60, &["a", "b"]);
    }
    let web = scene.charts("web", HOUR);
    assert_eq!(outline(&web.request_rate), "? 10 ? 10 ?");
    assert_eq!(gaps(&web), [(LeaderChanged, "m", 150, 760)]);
}

#[test]
fn segments_add_up_in_any_order_and_a_lost_one_is_a_gap() {
    let mut scene = Scene::new();
    let segments = [(); 3].map(|()| {
        scene.run(240, &["a", "b"]);
        scene.save()
    });
    scene.restart();
    scene.run(60, &["a", "b"]);
    scene.load(&segments[2]);
    scene.load(&segments[0]);
    let web = scene.charts("web", HOUR);
    assert_eq!(outline(&web.request_rate), "? 10 ? 10 ? 10 ?");
    assert_eq!(gaps(&web), [(LeaderChanged, "", 240, 480), (LeaderChanged, "m", 720, 730)]);

    scene.load(&segments[1]);
    assert_eq!(gaps(&scene.charts("web", HOUR)), [(LeaderChanged, "m", 720, 730)]);
    assert_eq!(outline(&scene.charts("web", DAY).request_rate), "? 10");
}

#[test]
fn only_the_very_next_leader_counts_on_from_one_that_was_stopped() {
    for (terms, pause, is_whole) in [(0, 30, true), (1, 30, true), (2, 30, false), (1, 300, false)] {
        let mut scene = Scene::new();
        scene.run(60, &["a", "b"]);
        scene.recording.close();
        let segment = scene.save();
        scene.restart();
        scene.after(pause * SECOND).term += terms;
        for _ in 0..2 {
            scene.recording.receive(Segment::decode_handover("own", &segment).unwrap().unwrap());
            scene.run(30, &["a", "b"]);
        }
        scene.load(&segment);

        let web = scene.charts("web", HOUR);
        assert_eq!(outline(&web.request_rate), if is_whole { "? 10 ?" } else { "? 10 ? 10 ?" });
        assert_eq!(gaps(&web).is_empty(), is_whole);
    }
}

#[test]
fn failures_between_two_leaders_are_counted_but_are_no_outage_now() {
    let mut scene = Scene::new();
    scene.run(60, &["a"]);
    scene.after(SECOND).recording.close();
    let segment = scene.save();
    scene.restart();
    scene.recording.receive(Segment::decode_handover("own", &segment).unwrap().unwrap());
    scene.after(60 * SECOND).report(&[refused(50)]);
    // A new agent gets the series of the ingress later.
    scene.report(&[responses("500", 50), refused(50)]);
    assert_eq!(scene.failures("refused"), 50);
    assert!(!scene.has_fault("web"));
    scene.report(&[responses("500", 60)]);
    assert!(scene.has_fault("web"));
    let seen = Timestamp(scene.now)..Timestamp(scene.now);
    assert_eq!(scene.read(HOUR).outage(&service("web", "web", 1), &seen, v1::CauseKind::Requests).1, 60);
}

#[test]
fn saves_and_loads_within_a_step_count_everything_once() {
    let mut scene = Scene::new();
    let mut segments: Vec<Vec<u8>> = Vec::new();
    for earlier in [0, 3, 6] {
        scene.restart();
        scene.report(&[refused(100)]);
        scene.report(&[refused(101)]);
        segments.iter().for_each(|bytes| scene.load(bytes));
        segments.push(scene.save());
        scene.report(&[refused(103)]);
        segments.push(scene.save());
        assert_eq!(scene.failures("refused"), earlier + 3);
    }
}

#[test]
fn a_leader_does_not_count_the_term_of_another() {
    let mut scene = Scene::new();
    scene.run(60, &["a", "b"]);
    scene.after(30 * SECOND).term += 2;
    scene.run(60, &["a", "b"]);
    assert_eq!(outline(&scene.charts("web", HOUR).request_rate), "? 10 ? 10 ?");
}

#[test]
fn a_silence_is_saved_and_follows_the_wall_clock() {
    let mut scene = Scene::new();
    scene.run(60, &["a", "b"]);
    scene.run(180, &["b"]);
    let segment = scene.save();
    scene.restart();
    scene.now -= HOUR;
    scene.shift = HOUR as i64;
    scene.load(&segment);
    let web = scene.charts("web", HOUR);
    assert_eq!((outline(&web.request_rate).as_str(), gaps(&web)), ("? 10 ?", vec![(NodeSilent, "a", 60, 240)]));
}

#[test]
fn a_segment_that_is_too_large_keeps_the_coarse_steps() {
    let mut scene = Scene::new();
    for count in 0..300_u64 {
        scene.after(10 * SECOND).send("a", false, &[starts(count.pow(3))]);
    }
    let whole = scene.save();
    let coarse = Segment::decode("own", &whole).unwrap().encode("own", whole.len() - 1).unwrap();
    scene.restart();
    scene.load(&coarse);
    assert_eq!(scene.charts("web", DAY).start_times.unwrap().summary.unwrap().count, 299_u64.pow(3));
    assert_eq!(gaps(&scene.charts("web", HOUR)), [(MemoryBound, "", 10, 3000)]);
}

#[test]
fn setting_the_clock_moves_the_past_along() {
    let mut scene = Scene::new();
    for shift in [0, DAY as i64, -(DAY as i64)] {
        scene.shift = shift;
        scene.run(60, &["a", "b"]);
        let web = scene.charts("web", HOUR);
        assert_eq!((outline(&web.request_rate).as_str(), gaps(&web)), ("? 10 ?", vec![]));
        assert_eq!(web.start, Some(Timestamp(scene.now - HOUR).shifted(shift).to_proto()));
    }
}

#[test]
fn the_memory_bound_shortens_the_past() {
    let mut scene = Scene { recording: Recording::with_max_size(5000), ..Scene::new() };
    scene.run(3000, &["a", "b"]);
    let web = scene.charts("web", HOUR);
    let kept = web.request_rate.iter().filter(|rate| !rate.is_nan()).count() as i64;
    assert_eq!(outline(&web.request_rate), "? 10 ?");
    assert_eq!(gaps(&web), [(MemoryBound, "", 10, 3000 - 10 * kept)]);
    assert_eq!(gaps(&scene.charts("web", DAY)), [], "the day takes less memory, and stays");
}

#[test]
fn what_a_node_does_not_measure_is_unknown() {
    let mut scene = Scene::new();
    for _ in 0..20 {
        scene.report(&[Series::new("warren_probes_absent", &[("reason", "disabled")], Measurement::Gauge(1.0))]);
        scene.used("b", "db", 0, 1024);
    }
    let web = scene.charts("web", HOUR);
    assert_eq!([web.request_rate, web.dns_query_rate, web.cpu_cores].map(|line| outline(&line)), ["? 0 ?", "?", "?"]);
    assert_eq!(outline(&scene.charts("db", HOUR).cpu_cores), "? 0 ?");
}

#[test]
fn an_outage_that_the_ingress_has_missed_has_its_times() {
    let mut scene = Scene::new();
    let labels = [("service", "web"), ("protocol", "http"), ("result", "failed")];
    for count in 0..20 {
        let times = Series::new("warren_ingress_upstream_duration_seconds", &[("backend", "web")], starts(count).value);
        scene.report(&[responses("200", count), times, counter("warren_container_requests_total", &labels, count)]);
    }
    let period = Timestamp(0)..Timestamp(scene.now);
    let (chart, failed) = scene.read(HOUR).outage(&service("web", "web", 1), &period, v1::CauseKind::Requests);
    assert_eq!(failed, 19);
    assert!(chart.points.iter().any(|point| point.p50.is_some()));
}

#[test]
fn an_incident_of_a_service_that_hides_its_failures_counts_those_of_the_culprit() {
    let mut scene = Scene::new();
    let labels = [("service", "db"), ("protocol", "redis"), ("result", "failed")];
    for count in 0..20 {
        scene.report(&[responses("200", count), counter("warren_container_requests_total", &labels, count)]);
    }
    let cause = v1::RootCause { chain: vec!["web".to_owned(), "db".to_owned()], ..Default::default() };
    let mut part = v1::Incident { services: vec!["web".to_owned()], cause: Some(cause), ..Default::default() };
    let (state, now) = (scene.state.clone(), Timestamp(scene.now));
    crate::incidents::measure(&mut part, &state, &scene.read(HOUR), now);
    assert_eq!(part.failed_requests, 19);
}
