//! The leader's loop that checks the tags of services with `followImage`, and updates these services.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::{sync::watch, time::Instant};
use warren_manager_planner::tags::{FollowedTag, ImageUpdate, TagCheck};
use warren_registry::{Credentials, Polled};

use crate::{
    admission::{Admission, changes, images},
    error::Error,
    problems::ProblemMemory,
    state::{Actor, State},
};

/// The pause between two rounds, and so between two requests to one registry.
const TICK: Duration = Duration::from_secs(1);

/// Follows tags while this manager leads.
#[derive(Debug)]
pub(crate) struct TagLoop {
    pub(crate) admission: Admission,
    /// Has what is known of the tags, for as long as this manager leads.
    pub(crate) memory: ProblemMemory,
}

impl TagLoop {
    /// Runs until the manager stops.
    pub(crate) async fn run(self, mut leads: watch::Receiver<bool>) -> Result<(), watch::error::RecvError> {
        let began = Instant::now();
        loop {
            leads.wait_for(|leads| *leads).await?;
            let state = self.admission.store.view();
            let due = self.memory.tags(|watch| watch.due(&state, began.elapsed()));
            join_all(due.into_iter().map(|tag| self.follow(&state, tag, began))).await;
            tokio::time::sleep(TICK).await;
        }
    }

    /// `state` is from before the check, so that an update fails if an operator changes its service meanwhile.
    async fn follow(&self, state: &State, tag: FollowedTag, began: Instant) {
        let check = self.check(state, &tag).await.unwrap_or_else(TagCheck::Failed);
        if !matches!(check, TagCheck::Found(_)) {
            tracing::warn!(image = %tag.image, ?check, "could not check a followed tag; retrying");
        }
        let updates = self.memory.tags(|watch| {
            watch.record(tag.clone(), check, began.elapsed());
            watch.updates(state, &tag)
        });
        for update in updates {
            let (service, digest) = (update.service.qualified_name(), &update.digest);
            match self.update(&update).await {
                Ok(()) => tracing::info!(service, digest, "followed tag has moved; service updated"),
                Err(error) => tracing::warn!(service, %error, "could not update a service to its tag; retrying"),
            }
        }
    }

    async fn check(&self, state: &State, tag: &FollowedTag) -> Result<TagCheck, String> {
        // As in every deployment, a pushed name hides that of a registry.
        if let Some(digest) = state.pushed_digest(&tag.image) {
            return Ok(TagCheck::Found(digest.to_string()));
        }
        let credentials = match &tag.login {
            None => Credentials::Anonymous,
            Some((stack, secret)) => {
                let login = images::stored_login(&self.admission, state, stack, secret);
                Credentials::parse(&login.map_err(|error| error.to_string())?, &tag.image)
                    .map_err(|error| error.to_string())?
            }
        };
        match self.admission.registries.poll(&tag.image, &credentials).await {
            Ok(Polled::Digest(digest)) => Ok(TagCheck::Found(digest)),
            Ok(Polled::Busy { retry_after }) => Ok(TagCheck::Limited(retry_after)),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn update(&self, ImageUpdate { service, digest, is_pushed }: &ImageUpdate<'_>) -> Result<(), Error> {
        let mut spec = service.spec.clone();
        let container = Arc::make_mut(&mut spec.container);
        container.image_digest.clone_from(digest);
        container.image_pushed = *is_pushed;

        let changes = vec![changes::update(&self.admission, service, spec, service.version, false)];
        images::require_blobs(&self.admission, &changes).await?;
        self.admission.store.transact_as(Actor::default(), changes).await?;
        Ok(())
    }
}
