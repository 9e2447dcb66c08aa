//! Clients that arrive at a rate, however long the earlier ones wait.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    thread,
    time::{Duration, Instant, SystemTime},
};

const PATIENCE: Duration = Duration::from_secs(5);

/// They stop coming when this is dropped.
#[derive(Default)]
pub(super) struct Visitors {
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
    pub(super) fn start(url: String) -> Arc<Self> {
        let visitors = Arc::new(Self::default());
        let weak = Arc::downgrade(&visitors);
        thread::spawn(move || {
            while let Some(visitors) = weak.upgrade() {
                let rate = visitors.per_second.load(Ordering::Relaxed);
                let url = url.clone();
                if rate > 0 {
                    thread::spawn(move || visitors.visit(&url));
                }
                thread::sleep(Duration::from_secs(1) / rate.max(1));
            }
        });
        visitors
    }

    pub(super) fn set_rate(&self, per_second: u32) {
        self.per_second.store(per_second, Ordering::Relaxed);
    }

    /// Returns the visits that have begun since then, and ended.
    pub(super) fn since(&self, time: Instant) -> Vec<Visit> {
        self.visits.lock().expect("no panic").iter().filter(|visit| visit.began >= time).copied().collect()
    }

    fn visit(&self, url: &str) {
        let request = ureq::get(url).config().proxy(None).timeout_global(Some(PATIENCE)).build();
        let began = Instant::now();
        let has_failed = request.call().is_err();
        let visit = Visit { began, ended: SystemTime::now(), seconds: began.elapsed().as_secs_f64(), has_failed };
        self.visits.lock().expect("no panic").push(visit);
    }
}
