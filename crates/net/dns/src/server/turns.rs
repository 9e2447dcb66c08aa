//! Limits on concurrent requests, in total and per client.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use parking_lot::{Mutex, MutexGuard};

use super::MAX_LOCAL_ONLY;

/// Maximum number of concurrent requests that may be forwarded to the node's resolvers.
const MAX_FORWARDED: usize = 4096;

/// The same limit for one client.
const FORWARDED_PER_CLIENT: usize = MAX_FORWARDED / 8;

/// Counts of the requests in progress. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Answering(Arc<Mutex<Counts>>);

#[derive(Default)]
struct Counts {
    waiting: usize,
    of_client: HashMap<IpAddr, usize>,
    local: usize,
}

/// Permit for one request, released on drop.
pub(super) struct RequestPermit {
    among: Answering,
    client: IpAddr,
    /// Whether the request may be forwarded to the node's resolvers.
    pub(super) may_forward: bool,
}

impl Answering {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock()
    }

    /// Returns a permit for a client's request, or `None` if the server is overloaded.
    ///
    /// Requests above the global or the client's own limit get a permit without `may_forward`: they are still answered
    /// from the zone and the cache. So slow upstream resolvers do not block local names, and one client does not block
    /// others.
    pub(super) fn turn(&self, client: IpAddr) -> Option<RequestPermit> {
        let mut counts = self.counts();
        let own = counts.of_client.get(&client).copied().unwrap_or(0);
        let may_forward = counts.waiting < MAX_FORWARDED && own < FORWARDED_PER_CLIENT;
        if may_forward {
            counts.waiting += 1;
            counts.of_client.insert(client, own + 1);
        } else if counts.local < MAX_LOCAL_ONLY {
            counts.local += 1;
        } else {
            return None;
        }
        Some(RequestPermit { among: self.clone(), client, may_forward })
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        let mut counts = self.among.counts();
        if !self.may_forward {
            counts.local -= 1;
            return;
        }
        counts.waiting -= 1;
        if let Some(own) = counts.of_client.get_mut(&self.client) {
            *own -= 1;
            if *own == 0 {
                counts.of_client.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clients_pending_queries_do_not_block_others() {
        let answering = Answering::default();
        let [greedy, other] = ["192.0.2.1", "192.0.2.2"].map(|text| text.parse().expect("an address"));
        let mut turns: Vec<_> = (0..FORWARDED_PER_CLIENT).filter_map(|_| answering.turn(greedy)).collect();
        assert!(turns.iter().all(|turn| turn.may_forward));
        let one_more = answering.turn(greedy).expect("what is known here is still answered");
        assert!(!one_more.may_forward);
        assert!(answering.turn(other).is_some_and(|turn| turn.may_forward));
        turns.pop();
        assert!(answering.turn(greedy).is_some_and(|turn| turn.may_forward));
        drop((turns, one_more));
        let counts = answering.counts();
        assert_eq!((counts.waiting, counts.local, counts.of_client.len()), (0, 0, 0));
    }
}
