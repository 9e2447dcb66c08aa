//! Decides when the tags of services with `followImage` are checked, and when a service gets a new digest (ADR 78).
//!
//! What registries have answered is only in the leader's memory, so a check that finds nothing writes nothing. A new
//! leader checks at once, and counts the age of a digest from then. Times are those of the leader's uptime.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use warren_manager_state::{Service, State, duration};
use warren_spec::{ImageName, Stack};

/// Failed checks in a row after which a service has a problem. Registries fail now and then.
const FAILURES_TOLERATED: u32 = 2;
/// The pause after a registry has refused a request without saying for how long. It doubles with each refusal.
const FIRST_PAUSE: Duration = Duration::from_secs(60);
/// The longest pause, whatever a registry asks for. Docker Hub counts requests over six hours.
const MAX_PAUSE: Duration = Duration::from_secs(6 * 3600);

/// A tag, with the login by which it is checked. Services that have both in common share the checks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FollowedTag {
    /// The image's name, with its tag.
    pub image: ImageName,
    /// The stack and the name of the secret for its registry.
    pub login: Option<(Stack, String)>,
}

/// The outcome of a check.
#[derive(Clone, Debug)]
pub enum TagCheck {
    /// The tag names this digest.
    Found(String),
    /// The registry wants no requests for this long; zero if it has not said so.
    Limited(Duration),
    /// Why there is no answer.
    Failed(String),
}

/// A digest that a service is to be updated to.
#[derive(Debug)]
pub struct ImageUpdate<'a> {
    /// The service.
    pub service: &'a Arc<Service>,
    /// The digest.
    pub digest: String,
    /// Whether the image was pushed to the cluster.
    pub is_pushed: bool,
}

/// What the leader knows about followed tags.
#[derive(Debug, Default)]
pub struct TagWatch {
    tags: BTreeMap<FollowedTag, TagHistory>,
    /// By the registry's host.
    pauses: BTreeMap<String, RegistryPause>,
}

#[derive(Debug, Default)]
struct TagHistory {
    checked_at: Option<Duration>,
    latest: Option<Sighting>,
    failures: u32,
    last_error: String,
}

/// A digest that all successful checks since some time have found.
#[derive(Debug)]
struct Sighting {
    digest: String,
    first_at: Duration,
    last_at: Duration,
}

#[derive(Debug, Default)]
struct RegistryPause {
    until: Duration,
    refusals: u32,
}

impl FollowedTag {
    fn of(service: &Service) -> Option<Self> {
        let container = &service.spec.container;
        let has_login = !container.registry_secret.is_empty();
        let login = has_login.then(|| (service.stack.clone(), container.registry_secret.clone()));
        Some(Self { image: container.image.parse().ok()?, login })
    }
}

/// A service that follows its tag.
struct Subscriber<'a> {
    service: &'a Arc<Service>,
    tag: FollowedTag,
    every: Duration,
    min_age: Duration,
}

/// Leaves out stopped services: without containers, an update could not be judged.
fn subscribers(state: &State) -> impl Iterator<Item = Subscriber<'_>> {
    state.services().filter_map(|service| {
        let settings = service.spec.follow_image.filter(|_| !service.spec.is_idle())?;
        let [every, min_age] = [settings.every, settings.min_age].map(|wire| duration(&wire.unwrap_or_default()));
        Some(Subscriber { service, tag: FollowedTag::of(service)?, every, min_age })
    })
}

impl TagWatch {
    /// Returns the tags to check now, and forgets those that no service follows. Of each registry it returns only the one
    /// that has waited longest, so that a refusal comes before the next request.
    pub fn due(&mut self, state: &State, now: Duration) -> Vec<FollowedTag> {
        let mut intervals = BTreeMap::new();
        for Subscriber { tag, every, .. } in subscribers(state) {
            let shortest = intervals.entry(tag).or_insert(every);
            *shortest = every.min(*shortest);
        }
        self.tags.retain(|tag, _| intervals.contains_key(tag));

        let mut due = Vec::new();
        for (tag, every) in intervals {
            let checked_at = self.tags.get(&tag).and_then(|history| history.checked_at);
            let is_paused = self.pauses.get(tag.image.registry()).is_some_and(|pause| now < pause.until);
            if !is_paused && checked_at.is_none_or(|at| at + every <= now) {
                due.push((checked_at, tag));
            }
        }
        due.sort_by_cached_key(|(checked_at, tag)| (tag.image.registry().to_owned(), *checked_at));
        due.dedup_by(|(_, later), (_, first)| later.image.registry() == first.image.registry());
        due.into_iter().map(|(_, tag)| tag).collect()
    }

    /// Records the outcome of a check.
    pub fn record(&mut self, tag: FollowedTag, check: TagCheck, now: Duration) {
        let registry = tag.image.registry().to_owned();
        let history = self.tags.entry(tag).or_default();
        history.checked_at = Some(now);
        history.last_error = match check {
            TagCheck::Found(digest) => {
                let known = history.latest.take().filter(|known| known.digest == digest);
                let first_at = known.map_or(now, |known| known.first_at);
                history.latest = Some(Sighting { digest, first_at, last_at: now });
                history.failures = 0;
                self.pauses.remove(&registry);
                return;
            }
            TagCheck::Limited(requested) => {
                let why = format!("{registry} is busy, or its rate limit is reached");
                let pause = self.pauses.entry(registry).or_default();
                let own_choice = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(pause.refusals));
                pause.until = now + if requested.is_zero() { own_choice } else { requested }.min(MAX_PAUSE);
                pause.refusals += 1;
                why
            }
            TagCheck::Failed(why) => why,
        };
        history.failures += 1;
    }

    /// Returns the updates for the services with a tag that has just been checked. An older answer is never acted on: an
    /// operator may have deployed a newer digest since.
    pub fn updates<'a>(&self, state: &'a State, checked: &FollowedTag) -> Vec<ImageUpdate<'a>> {
        let history = self.tags.get(checked).filter(|history| history.failures == 0);
        let Some(Sighting { digest, first_at, last_at }) = history.and_then(|history| history.latest.as_ref()) else {
            return Vec::new();
        };
        let is_pushed = state.pushed_digest(&checked.image).is_some();

        let mut updates = Vec::new();
        for Subscriber { service, min_age, .. } in subscribers(state).filter(|it| it.tag == *checked) {
            let is_new = service.spec.container.image_digest != *digest;
            // A deployment gets its verdict first. One that has failed waits for just such a fix.
            let is_deploying = state.active_deployment(&service.id).is_some_and(|it| it.failure().is_none());
            // A container that is starting may be in the middle of a migration.
            let is_starting = state.containers_of(&service.id).any(|it| it.is_starting());
            if is_new
                && *first_at + min_age <= *last_at
                && !is_deploying
                && !is_starting
                && !state.was_image_rolled_back(&service.id, digest)
            {
                updates.push(ImageUpdate { service, digest: digest.clone(), is_pushed });
            }
        }
        updates
    }

    /// Says why a service does not get what its tag names, if waiting will not help.
    #[must_use]
    pub fn obstacle(&self, state: &State, service: &Service) -> Option<String> {
        service.spec.follow_image.filter(|_| !service.spec.is_idle())?;
        let tag = FollowedTag::of(service)?;
        let history = self.tags.get(&tag)?;
        if history.failures > FAILURES_TOLERATED {
            return Some(format!("{} cannot be checked: {}", tag.image, history.last_error));
        }
        let digest = &history.latest.as_ref()?.digest;
        let is_withheld =
            service.spec.container.image_digest != *digest && state.was_image_rolled_back(&service.id, digest);
        is_withheld.then(|| format!("{} names {digest}, which was rolled back and is not tried again", tag.image))
    }
}
