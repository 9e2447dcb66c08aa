//! Keeps a reduced copy of the objects of one kind, and backs off while the API fails.

use std::{collections::HashMap, fmt::Debug, mem, time::Duration};

use futures::StreamExt as _;
use kube::{
    Api,
    runtime::watcher::{Config, Event, watcher},
};
use serde::de::DeserializeOwned;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use warren_backoff::{Backoff, with_jitter};

use super::inventory::ObjectKey;
use crate::probes::describe;

/// Objects in one answer. A whole page is in memory at once.
const PAGE: u32 = 100;
/// Timeout of one page, for which kube has none. The API server's own is a minute.
const PAGE_TIMEOUT: Duration = Duration::from_secs(70);
/// kube's own backoff begins again at every event, and each attempt to list starts with one.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// Time without a failure after which the backoff begins again, as in client-go.
const RECOVERED: Duration = Duration::from_secs(120);

pub(super) struct Mirror<K, T> {
    pub(super) api: Api<K>,
    pub(super) selection: Config,
    /// Returns what is kept of an object.
    pub(super) reduce: fn(K) -> T,
    /// What does not work without these objects, for the log.
    pub(super) loss: &'static str,
}

impl<K, T> Mirror<K, T>
where
    K: kube::Resource + Clone + Debug + DeserializeOwned + Send + 'static,
    T: PartialEq,
{
    /// Keeps `all` current, from the first complete list on.
    pub(super) async fn run(self, all: watch::Sender<Option<HashMap<ObjectKey, T>>>) {
        let watch = || watcher(self.api.clone(), self.selection.clone().page_size(PAGE)).boxed();
        let mut events = watch();
        // The objects of a list that is not complete yet.
        let mut listed: Option<HashMap<ObjectKey, T>> = None;
        let mut backoff = BACKOFF;
        let mut retried_at: Option<Instant> = None;
        loop {
            // A watch may be silent for any time.
            let patience = if listed.is_some() { PAGE_TIMEOUT } else { Duration::MAX };
            let error: Box<dyn std::error::Error + Send> = match timeout(patience, events.next()).await {
                Ok(Some(Ok(event))) => {
                    self.apply(event, &mut listed, &all);
                    continue;
                }
                Ok(Some(Err(error))) => Box::new(error),
                Ok(None) => return,
                Err(late) => {
                    events = watch();
                    Box::new(late)
                }
            };
            if retried_at.is_none_or(|at| at.elapsed() >= RECOVERED) {
                warn(&*error, self.loss);
                backoff = BACKOFF;
            }
            sleep(with_jitter(backoff.next_delay(), rand::random())).await;
            retried_at = Some(Instant::now());
        }
    }

    fn apply(
        &self,
        event: Event<K>,
        listed: &mut Option<HashMap<ObjectKey, T>>,
        all: &watch::Sender<Option<HashMap<ObjectKey, T>>>,
    ) {
        match event {
            Event::Init => *listed = Some(HashMap::new()),
            Event::InitApply(object) => _ = listed.get_or_insert_default().insert(key(&object), (self.reduce)(object)),
            Event::InitDone => _ = all.send_replace(mem::take(listed)),
            Event::Apply(object) => {
                let key = key(&object);
                let reduced = (self.reduce)(object);
                if all.borrow().as_ref().and_then(|all| all.get(&key)) != Some(&reduced) {
                    all.send_modify(|all| _ = all.get_or_insert_default().insert(key, reduced));
                }
            }
            Event::Delete(object) => all.send_modify(|all| _ = all.get_or_insert_default().remove(&key(&object))),
        }
    }
}

pub(super) fn warn(error: &dyn std::error::Error, loss: &str) {
    tracing::warn!(error = describe(error), "the Kubernetes API cannot be watched: {loss}");
}

fn key(object: &impl kube::Resource) -> ObjectKey {
    let metadata = object.meta();
    format!("{}/{}", metadata.namespace.as_deref().unwrap_or_default(), metadata.name.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        sync::{
            Arc,
            atomic::{AtomicU32, Ordering},
        },
    };

    use hyper::{Request, Response};
    use k8s_openapi::api::core::v1::Pod;
    use kube::{Client, client::Body};

    use super::*;

    const EMPTY_LIST: &str = r#"{"metadata": {"resourceVersion": "1"}, "items": []}"#;
    const EXPIRED: &str = r#"{"type": "ERROR", "object": {"status": "Failure", "reason": "Expired", "code": 410}}"#;

    /// Returns the number of lists in ten minutes. `answer` is told whether it is asked for a watch.
    async fn lists(answer: fn(bool) -> Option<(u16, &'static str)>) -> u32 {
        let lists = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&lists);
        let server = tower::service_fn(move |request: Request<Body>| {
            let is_watch = request.uri().to_string().contains("watch=true");
            counted.fetch_add(u32::from(!is_watch), Ordering::SeqCst);
            async move {
                let Some((status, body)) = answer(is_watch) else { return std::future::pending().await };
                let response = Response::builder().status(status).body(Body::from(body.as_bytes().to_vec()));
                Ok::<_, Infallible>(response.expect("a response"))
            }
        });
        let api = Api::<Pod>::all(Client::new(server, "default"));
        let mirror = Mirror { api, selection: Config::default(), reduce: drop, loss: "" };
        let _ = timeout(Duration::from_secs(600), mirror.run(watch::channel(None).0)).await;
        lists.load(Ordering::SeqCst)
    }

    #[tokio::test(start_paused = true)]
    async fn an_api_that_fails_or_hangs_is_asked_again_less_and_less_often() {
        let failing = lists(|_| Some((500, "{}"))).await;
        let expiring = lists(|is_watch| Some((200, if is_watch { EXPIRED } else { EMPTY_LIST }))).await;
        let silent = lists(|_| None).await;
        assert!(
            [failing, expiring, silent].iter().all(|lists| (5..30).contains(lists)),
            "{failing} {expiring} {silent}"
        );
    }
}
