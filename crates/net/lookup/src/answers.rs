//! The lookups in progress, and the previous answer for each name.

use std::{
    collections::HashMap,
    io,
    net::IpAddr,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

/// How long a lookup may take before the previous answer stands in for it.
const PATIENCE: Duration = Duration::from_secs(1);
/// Older addresses may belong to somebody else.
const MAX_AGE: Duration = Duration::from_secs(3600);
/// Number of names that are remembered. Registries choose some of them, with their redirects.
const MAX_NAMES: usize = 1024;

/// The result of a lookup, for all who wait for it.
type Outcome = Result<Vec<IpAddr>, Arc<io::Error>>;

#[derive(Clone, Debug)]
struct Lookup {
    began: Instant,
    outcome: watch::Receiver<Option<Outcome>>,
}

#[derive(Debug, Default)]
struct KnownName {
    /// The last answer, and when it came.
    previous: Option<(Vec<IpAddr>, Instant)>,
    pending: Option<Lookup>,
}

#[derive(Clone, Debug)]
pub(crate) struct Answers {
    /// Blocks until it has an answer.
    resolve: fn(&str) -> io::Result<Vec<IpAddr>>,
    names: Arc<Mutex<HashMap<String, KnownName>>>,
}

impl Answers {
    pub(crate) fn new(resolve: fn(&str) -> io::Result<Vec<IpAddr>>) -> Self {
        Self { resolve, names: Arc::default() }
    }

    fn names(&self) -> MutexGuard<'_, HashMap<String, KnownName>> {
        self.names.lock()
    }

    pub(crate) async fn get(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        let (Lookup { began, mut outcome }, previous) = self.join(name)?;
        let answer = async {
            let outcome = outcome.wait_for(Option::is_some).await.map_err(io::Error::other)?;
            outcome.clone().unwrap_or(Ok(Vec::new())).map_err(|error| io::Error::new(error.kind(), error))
        };
        match previous {
            Some(previous) => {
                tokio::time::timeout(PATIENCE.saturating_sub(began.elapsed()), answer).await.unwrap_or(Ok(previous))
            }
            None => answer.await,
        }
    }

    /// Returns the lookup of a name, which is begun if there is none, and the previous answer if that is still usable.
    fn join(&self, name: &str) -> io::Result<(Lookup, Option<Vec<IpAddr>>)> {
        let mut names = self.names();
        if names.len() >= MAX_NAMES {
            names.retain(|_, known| known.pending.is_some());
        }
        let known = names.entry(name.to_owned()).or_default();
        let lookup = match known.pending.clone() {
            Some(lookup) => lookup,
            None => known.pending.insert(self.begin(name.to_owned())?).clone(),
        };
        let previous = known.previous.as_ref().filter(|(_, at)| at.elapsed() < MAX_AGE);
        Ok((lookup, previous.map(|(addresses, _)| addresses.clone())))
    }

    fn begin(&self, name: String) -> io::Result<Lookup> {
        let (sender, outcome) = watch::channel(None);
        let answers = self.clone();
        let began = Instant::now();
        // Not one of tokio's threads, for which a program would wait at its exit.
        thread::Builder::new().name("lookup".to_owned()).spawn(move || {
            let outcome = (answers.resolve)(&name).map_err(Arc::new);
            let mut names = answers.names();
            let known = names.entry(name).or_default();
            known.pending = None;
            match &outcome {
                Ok(addresses) => known.previous = Some((addresses.clone(), Instant::now())),
                // A name server has said that the name is gone. A slow failure is one of the name servers.
                Err(_) if began.elapsed() < PATIENCE => known.previous = None,
                Err(_) => {}
            }
            drop(names);
            sender.send_replace(Some(outcome));
        })?;
        Ok(Lookup { began, outcome })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::*;

    #[tokio::test]
    async fn the_previous_answer_stands_in_only_while_a_lookup_is_slow() {
        static LOOKUPS: AtomicU8 = AtomicU8::new(0);
        static SLOW: Mutex<()> = Mutex::new(());
        let answers = Answers::new(|_| {
            let number = LOOKUPS.fetch_add(1, Ordering::SeqCst) + 1;
            drop(SLOW.lock());
            if number < 4 { Ok(vec![[192, 0, 2, number].into()]) } else { Err(io::ErrorKind::NotFound.into()) }
        });
        let get = async || answers.get("registry").await.map(|addresses| addresses[0].to_string()).ok();
        assert_eq!(get().await.as_deref(), Some("192.0.2.1"));
        assert_eq!(get().await.as_deref(), Some("192.0.2.2"));

        let (release, released) = std::sync::mpsc::channel::<()>();
        let (has_locked, locked) = std::sync::mpsc::channel();
        thread::spawn(move || {
            let _slow = SLOW.lock();
            has_locked.send(()).expect("the test waits");
            let _ = released.recv();
        });
        locked.recv().expect("locked");
        for _ in 0..3 {
            assert_eq!(get().await.as_deref(), Some("192.0.2.2"));
        }
        assert_eq!(LOOKUPS.load(Ordering::SeqCst), 3, "one at a time");

        drop(release);
        while get().await.is_some() {}
        assert_eq!(get().await, None, "a name that is gone is forgotten");
    }
}
