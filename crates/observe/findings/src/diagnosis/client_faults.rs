//! Tells whether a client is to blame for its own failing calls. Otherwise a chain goes on to the peer.
//!
//! | the client | while the peer |
//! |---|---|
//! | cannot resolve the peer's name | has been ready all along |
//! | has all its connections refused since it was deployed | is well, and has been running for longer |
//! | gets errors like "unknown table" since it was deployed | has been running for longer, and serves its other clients |
//!
//! Only a leader knows what is ready and what was deployed.

use warren_measurements::{
    limits::{COINCIDENT, LASTING},
    topic::{REFUSED, WRONG_REQUESTS},
};

use super::{
    culprit,
    harm::Harm,
    suspects::{Edge, edges},
    view::{Service, View},
};
use crate::{
    clock::{STEP, Seconds},
    evidence::Evidence,
    signals::{Departure, Measure},
};

/// The seconds from the start of a deployment within which its first container usually gets requests.
const ROLLOUT: i64 = 120;

/// The seconds for which refused connections are put down to a peer that restarts, if they began with a deployment of the
/// client. Then a wrong port is far more likely than at other times.
const RESTART_AFTER_DEPLOYMENT: Seconds = LASTING / 2;

/// The factor by which a server's failures must exceed those of one client to show that others fail too. The two are
/// counted on different nodes, a step apart, so they differ even with a single client.
const OTHERS_FAIL: f32 = 1.5;

/// Returns the calls to a server that account for its errors, if their client is to blame for them.
pub(super) fn wrong_requests_to<'a>(view: View<'a>, server: Service<'a>, harm: Harm) -> Option<Edge<'a>> {
    let mut of_all_clients = view.services().filter(|client| client.name != server.name).flat_map(edges);
    of_all_clients.find(|edge| edge.target(view) == Some(server.name) && edge.has_wrong_requests(view, harm))
}

impl<'a> Edge<'a> {
    pub(super) fn is_fault_of_client(self, view: View<'a>, harm: Harm) -> bool {
        match self.measure {
            Measure::Name => self.was_peer_ready(view, harm),
            Measure::Connects => self.has_wrong_port(view, harm) && self.is_down_since_deployment(view),
            _ => self.has_wrong_requests(view, harm),
        }
    }

    /// Whether its peer has been ready since before the onset, and has no trouble of its own.
    pub(super) fn is_peer_well(self, view: View<'a>, harm: Harm) -> bool {
        self.was_peer_ready(view, harm)
            && self.peer(view).is_some_and(|peer| culprit::condition(view, peer, harm).is_none())
    }

    /// Whether its peer refuses all connections although it is well. Then that listens, but not where the client connects.
    pub(super) fn has_wrong_port(self, view: View<'a>, harm: Harm) -> bool {
        if self.measure != Measure::Connects || self.track.failure != REFUSED {
            return false;
        }
        let wait = if self.is_down_since_deployment(view) { RESTART_AFTER_DEPLOYMENT } else { LASTING };
        let is_total = |outage: Departure| outage.lasts(wait) && !self.track.since(outage.onset + STEP).has_success();
        self.outage(view).is_some_and(is_total) && self.is_peer_well(view, harm)
    }

    /// Whether its peer counts no failures besides its own.
    pub(super) fn fails_alone(self, view: View<'a>, harm: Harm) -> bool {
        let served = self.peer(view).and_then(|peer| peer.signals.get(Measure::Served, ""));
        served.is_none_or(|served| served.since(harm.from).failed <= OTHERS_FAIL * self.track.since(harm.from).failed)
    }

    fn has_wrong_requests(self, view: View<'a>, harm: Harm) -> bool {
        let Some(onset) = self.first_wrong_request(view, harm) else { return false };

        // A table can also be dropped a minute after a good release. While old containers remain, the time at which the
        // first new one became ready is not known.
        let Evidence { deployed_at, ready_since, .. } = view.evidence;
        let began = deployed_at.get(self.client.name).max(ready_since.get(self.client.name));
        let is_prompt = began.is_some_and(|began| view.evidence.unix_time(onset) <= began + i64::from(COINCIDENT));
        is_prompt && self.follows_deployment(view, onset) && self.fails_alone(view, harm)
    }

    /// Returns since when its calls fail, if their errors are such as a client can bring about.
    fn first_wrong_request(self, view: View<'a>, harm: Harm) -> Option<Seconds> {
        let Self { client, measure, subject, track } = self;
        if measure != Measure::Calls {
            return None;
        }
        let (reason, errors) = client.signals.reason_with_track(subject, harm.from)?;
        WRONG_REQUESTS.iter().find(|wrong| reason.starts_with(*wrong))?;

        // The onset is that of the latest level, and so moves with each container of a rollout.
        Some(view.failing_during(track, harm.departure())?.onset.min(errors.steady_since))
    }

    fn was_peer_ready(self, view: View<'a>, harm: Harm) -> bool {
        self.peer_ready_since(view).is_some_and(|since| since < view.evidence.unix_time(harm.onset))
    }

    fn is_down_since_deployment(self, view: View<'a>) -> bool {
        self.outage(view).is_some_and(|outage| self.follows_deployment(view, outage.onset))
    }

    /// Whether an onset is soon after a deployment of its client, and its peer has been running for longer.
    fn follows_deployment(self, view: View<'a>, onset: Seconds) -> bool {
        let Some(&deployed_at) = view.evidence.deployed_at.get(self.client.name) else { return false };
        let delay = view.evidence.unix_time(onset + STEP) - deployed_at;
        (0..=ROLLOUT).contains(&delay) && self.peer_ready_since(view).is_some_and(|since| since < deployed_at)
    }

    fn peer_ready_since(self, view: View<'a>) -> Option<i64> {
        view.evidence.ready_since.get(self.peer(view)?.name).copied()
    }
}
