//! Decides which digest a service's image has, and when its registry is asked; checks that its blobs were pushed.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    slice,
    sync::Arc,
    time::Duration,
};

use warren_proto::v1;
use warren_registry::Credentials;
use warren_spec::{ImageName, Stack};
use zeroize::Zeroizing;

use crate::{
    admission::Admission,
    blobs::BlobError,
    confinement,
    control::controller::BlobCheck,
    error::Error,
    messages::{convert, validate::Invalid},
    state::{Change, Container, Digest, Record as _, Rollback, Service, ServiceSpec, State},
};

const IMAGE: &str = "spec.container.image";
const REGISTRY_SECRET: &str = "spec.container.registry_secret";
/// How long the control loop waits to learn which blobs the managers have.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// The value of a secret with a registry's credentials.
type Login = Zeroizing<Vec<u8>>;
type Query = (ImageName, Credentials);

/// The registries' answers during one call, so that each image is resolved once.
///
/// [`Self::pin`] does no I/O, and notes the answers that it lacks. Unless [`Self::is_complete`], its callers
/// [`Self::resolve`] them and start over.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    answers: HashMap<Query, Result<Option<String>, warren_registry::Error>>,
    /// The missing answers, and whether each is required, or may be left to the nodes.
    missing: HashMap<Query, bool>,
}

impl Digests {
    /// Sets the digest of a spec's image, and whether it was pushed: a pushed name comes before a registry's. Those of
    /// `before` are kept for the same image, except by a restart and, with the pull policy `Always`, by a change that
    /// replaces the containers. `login` opens a secret by name.
    pub(crate) fn pin(
        &mut self,
        state: &State,
        spec: &mut ServiceSpec,
        before: Option<&ServiceSpec>,
        restart: bool,
        login: impl FnOnce(&str) -> Result<Login, Error>,
    ) -> Result<(), Error> {
        let image = |spec: &ServiceSpec| spec.container.image.parse::<ImageName>();
        let before = before.filter(|before| image(before) == image(spec));
        let current = before.map(|before| (before.container.image_digest.clone(), before.container.image_pushed));
        set_image(spec, current.unwrap_or_default());
        let always = spec.container.pull_policy() == v1::PullPolicy::Always;
        if before.is_some_and(|before| !(restart || (always && before.must_replace_containers(spec)))) {
            return Ok(());
        }
        if let Some(digest) = image(spec).ok().and_then(|image| state.pushed_digest(&image)) {
            set_image(spec, (digest.to_string(), true));
            return Ok(());
        }
        match self.digest(spec, before.is_some(), login) {
            // Its pushed name was deleted. Unless a registry has that name, the service keeps its image.
            Ok(None) | Err(_) if spec.container.image_pushed => {}
            digest => set_image(spec, (digest?.unwrap_or_default(), false)),
        }
        Ok(())
    }

    /// Whether [`Self::pin`] has had all the answers that it needed.
    pub(crate) fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// Asks the registries for the missing answers, concurrently, so that delays do not add up.
    pub(crate) async fn resolve(&mut self, admission: &Admission) {
        let asked = self.missing.drain().map(|((image, credentials), is_required)| async move {
            let answer = if is_required {
                admission.registries.required_digest(&image, &credentials).await.map(Some)
            } else {
                admission.registries.digest(&image, &credentials).await
            };
            ((image, credentials), answer)
        });
        self.answers.extend(futures::future::join_all(asked).await);
    }

    /// Returns the digest of a service's tag; `None` leaves that to the nodes. A failed look-up does not take away the
    /// digest that the service has: nodes may know an older build under its tag.
    fn digest(
        &mut self,
        spec: &ServiceSpec,
        is_redeployed: bool,
        login: impl FnOnce(&str) -> Result<Login, Error>,
    ) -> Result<Option<String>, Error> {
        let container = &spec.container;
        if container.pull_policy() == v1::PullPolicy::Never {
            return Ok(None);
        }
        let image = container.image.parse::<ImageName>().map_err(|error| Invalid::new(IMAGE, error.to_string()))?;
        let credentials = match container.registry_secret.as_str() {
            "" => Credentials::Anonymous,
            name => Credentials::parse(&login(name)?, &image)
                .map_err(|error| Invalid::new(REGISTRY_SECRET, error.to_string()))?,
        };
        let has_digest = !container.image_digest.is_empty();
        // Imported images have `localhost` as their registry.
        let is_required = has_digest || (is_redeployed && image.registry() != "localhost");
        let query = (image.clone(), credentials);
        match self.answers.get(&query) {
            Some(Ok(digest)) if digest.is_some() || !is_required => Ok(digest.clone()),
            None | Some(Ok(_)) => {
                *self.missing.entry(query).or_default() |= is_required;
                Ok(None)
            }
            Some(Err(error)) if !error.is_transient() => Err(Invalid::new(IMAGE, error.to_string()).into()),
            Some(Err(error)) if has_digest => {
                let name = &spec.name;
                Err(Error::Precondition(format!("{image} cannot be resolved, so service {name} is unchanged: {error}")))
            }
            Some(Err(error)) => {
                tracing::warn!(%image, %error, "could not resolve a tag to a digest; nodes resolve it");
                Ok(None)
            }
        }
    }
}

fn set_image(spec: &mut ServiceSpec, digest_and_is_pushed: (String, bool)) {
    let container = Arc::make_mut(&mut spec.container);
    (container.image_digest, container.image_pushed) = digest_and_is_pushed;
}

/// Opens the secret that a service names for its registry.
pub(crate) fn stored_login(admission: &Admission, state: &State, stack: &Stack, name: &str) -> Result<Login, Error> {
    // The value is sent to a registry before any change is checked.
    if confinement::current().is_some() {
        confinement::check_own_secret(stack, v1::SecretKind::Secret, name)?;
    }
    let secret = state.secret_named(stack, v1::SecretKind::Secret, name).ok_or_else(|| {
        let why = format!("there is no secret {:?}", stack.qualify(name));
        Invalid::new(REGISTRY_SECRET, why).with_cause(v1::Cause::UnknownReference)
    })?;
    Ok(admission.vault.open_sealed(&secret.id, secret.sequence, &secret.sealed)?)
}

/// Returns the spec of a single service with its image's digest: see [`Digests::pin`].
pub(crate) async fn pinned(
    admission: &Admission,
    stack: &Stack,
    mut spec: ServiceSpec,
    before: Option<&ServiceSpec>,
    restart: bool,
) -> Result<ServiceSpec, Error> {
    // A new leader may not have applied the latest push yet. The caller of an update has read the state already.
    let state = if before.is_some() { admission.store.view() } else { admission.store.read().await? };
    let mut digests = Digests::default();
    loop {
        digests.pin(&state, &mut spec, before, restart, |name| stored_login(admission, &state, stack, name))?;
        if digests.is_complete() {
            return Ok(spec);
        }
        digests.resolve(admission).await;
    }
}

/// Returns when a majority of the managers holds the blobs that these changes add to services, or bring back. A service
/// whose blobs were lost can still be scaled or changed otherwise.
pub(crate) async fn require_blobs(admission: &Admission, changes: &[Change]) -> Result<(), Error> {
    let Some(blobs) = &admission.blobs else { return Ok(()) };
    let users = added_blobs(&admission.store.view(), changes);
    let added = users.keys().cloned().collect();
    blobs.confirm(&added).await.map_err(|error| match &error {
        BlobError::Missing(blob) if users.contains_key(blob) => {
            Error::Precondition(format!("{}: {error}", users[blob]))
        }
        _ => error.into(),
    })
}

#[tonic::async_trait]
impl BlobCheck for Admission {
    async fn lost_blob(&self, change: &Change) -> Option<String> {
        let users = added_blobs(&self.store.view(), slice::from_ref(change));
        let needed = users.keys().cloned().collect();
        // A manager that is slow to answer may have them.
        let copies = tokio::time::timeout(SURVEY_TIMEOUT, self.blobs.as_ref()?.survey(&needed)).await.ok()?;
        let (blob, user) =
            users.into_iter().find(|(blob, _)| !copies.values().any(|found| found.contains_key(blob)))?;
        Some(format!("{user}: {}", BlobError::Missing(blob)))
    }
}

/// Returns the blobs that changes add to services or bring back, each with what it is to its service.
fn added_blobs(state: &State, changes: &[Change]) -> BTreeMap<Digest, String> {
    let mut users = BTreeMap::new();
    for (service, spec) in changes.iter().filter_map(|change| spec_to_start(state, change)) {
        let known = state.service(&service.id).into_iter().flat_map(|known| state.blobs_of(&known.spec.container));
        let known: BTreeSet<_> = known.map(|(blob, _)| blob).collect();
        let added = state.blobs_of(spec).filter(|(blob, _)| !known.contains(blob));
        users.extend(added.map(|(blob, source)| (blob, format!("{source} of {}", service.label()))));
    }
    users
}

/// Returns the service that a change writes, with the spec of the containers that it must then start.
fn spec_to_start<'a>(state: &'a State, change: &'a Change) -> Option<(&'a Service, &'a v1::ContainerSpec)> {
    let (service, earlier): (&Service, _) = match change {
        Change::PutService { service, .. } => return Some((service, &service.spec.container)),
        Change::RestoreService { service } => (service, &service.spec.container),
        Change::RollBack(Rollback { service, to, .. }) => {
            (state.service(service)?, &state.kept_revision(service, *to)?.spec)
        }
        _ => return None,
    };
    // It must stay possible to abort a deployment whose old containers all still run.
    let runs_it = |container: &&Arc<Container>| {
        container.is_live() && container.status.serves() && container.revision.spec == *earlier
    };
    let running = state.containers_of(&service.id).filter(runs_it).count();
    (running < convert::desired(service, state).max(1) as usize).then_some((service, earlier))
}
