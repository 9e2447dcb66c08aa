//! Clients that arrive at a rate, however long the earlier ones wait.

use std::{
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU32, Ordering},
    },
    thread,
    time::{Duration, Instant, SystemTime},
};

use serde::Deserialize;

const PATIENCE: Duration = Duration::from_secs(5);
const PATIENCE_OF_POLLS: Duration = Duration::from_secs(60);
/// How long a client that polls waits after an error.
const BACK_OFF: Duration = Duration::from_secs(3);

/// What visitors ask for.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct VisitedPaths {
    /// These take turns.
    paths: Vec<String>,
    /// Each has a client that asks again as soon as it is answered. Its requests are no visits.
    polls: Vec<String>,
}

/// They stop coming when this is dropped.
pub(super) struct Visitors {
    pub(super) origin: String,
    routes: VisitedPaths,
    per_second: AtomicU32,
    visits: Mutex<Vec<Visit>>,
}

#[derive(Clone, Copy)]
pub(super) struct Visit {
    began: Instant,
    pub(super) ended: SystemTime,
    pub(super) seconds: f64,
    pub(super) has_failed: bool,
}

impl Visitors {
    pub(super) fn new(origin: String, routes: VisitedPaths) -> Arc<Self> {
        Arc::new(Self { origin, routes, per_second: AtomicU32::new(0), visits: Mutex::default() })
    }

    pub(super) fn start(self: &Arc<Self>) {
        let visitors = Arc::downgrade(self);
        thread::spawn(move || arrive(&visitors));
        for path in &self.routes.polls {
            let url = format!("{}{path}", self.origin);
            let visitors = Arc::downgrade(self);
            thread::spawn(move || poll(&visitors, &url));
        }
    }

    pub(super) fn set_rate(&self, per_second: u32) {
        self.per_second.store(per_second, Ordering::Relaxed);
    }

    /// Returns the time in which each path is asked for once.
    pub(super) fn time_of_a_turn(&self) -> Duration {
        self.interval() * self.routes.paths.len() as u32
    }

    /// Returns the visits that have begun since then, and ended.
    pub(super) fn since(&self, time: Instant) -> Vec<Visit> {
        self.visits.lock().expect("no panic").iter().filter(|visit| visit.began >= time).copied().collect()
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(1) / self.per_second.load(Ordering::Relaxed).max(1)
    }

    fn visit(&self, turn: usize) {
        let path = &self.routes.paths[turn % self.routes.paths.len()];
        let began = Instant::now();
        let has_failed = !succeeds(&format!("{}{path}", self.origin), PATIENCE);
        let visit = Visit { began, ended: SystemTime::now(), seconds: began.elapsed().as_secs_f64(), has_failed };
        self.visits.lock().expect("no panic").push(visit);
    }
}

fn arrive(visitors: &Weak<Visitors>) {
    for turn in 0.. {
        let Some(visitors) = visitors.upgrade() else { return };
        let interval = visitors.interval();
        if visitors.per_second.load(Ordering::Relaxed) > 0 {
            thread::spawn(move || visitors.visit(turn));
        }
        thread::sleep(interval);
    }
}

fn poll(visitors: &Weak<Visitors>, url: &str) {
    while visitors.strong_count() > 0 {
        if !succeeds(url, PATIENCE_OF_POLLS) {
            thread::sleep(BACK_OFF);
        }
    }
}

/// Asks for a page, and reads all of it.
fn succeeds(url: &str, patience: Duration) -> bool {
    let request = ureq::get(url).config().proxy(None).timeout_global(Some(patience)).build();
    request.call().and_then(|mut response| response.body_mut().read_to_vec()).is_ok()
}
