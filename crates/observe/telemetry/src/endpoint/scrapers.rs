//! Tells the scrapers of an endpoint apart.

use std::{
    net::IpAddr,
    num::NonZeroUsize,
    sync::Arc,
    time::{Duration, Instant},
};

use http::{HeaderMap, header::USER_AGENT};
use lru::LruCache;
use parking_lot::Mutex;

use crate::recipient::Recipient;

/// Prometheus, VictoriaMetrics and the OpenTelemetry Collector send this header with each scrape.
const OF_SCRAPERS: &str = "x-prometheus-scrape-timeout-seconds";
/// After this time, another scraper may have written to the same store. Prometheus needs a sample this often.
const MAX_PAUSE: Duration = Duration::from_secs(300);
const MAX_SCRAPERS: NonZeroUsize = NonZeroUsize::new(16).expect("it is not zero");

/// A scraper's address and `User-Agent`.
type ScraperId = (IpAddr, Option<Vec<u8>>);

/// What the latest scrapers have got. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Scrapers(Arc<Mutex<LruCache<ScraperId, Scraper>>>);

#[derive(Debug)]
struct Scraper {
    seen: Instant,
    recipient: Arc<Mutex<Recipient>>,
}

impl Default for Scrapers {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(LruCache::new(MAX_SCRAPERS))))
    }
}

impl Scrapers {
    /// Returns the past of a client. People and scripts have none, so they get the current values.
    pub(super) fn recipient(&self, address: IpAddr, headers: &HeaderMap) -> Arc<Mutex<Recipient>> {
        if !headers.contains_key(OF_SCRAPERS) {
            return Arc::default();
        }
        let id = (address, headers.get(USER_AGENT).map(|agent| agent.as_bytes().to_vec()));
        let mut scrapers = self.0.lock();
        let known = scrapers.pop(&id).filter(|scraper| scraper.seen.elapsed() < MAX_PAUSE);
        let recipient = known.map(|scraper| scraper.recipient).unwrap_or_default();
        scrapers.put(id, Scraper { seen: Instant::now(), recipient: Arc::clone(&recipient) });
        recipient
    }
}
