//! What is remembered so that nothing which was rolled back is deployed again unasked (ADR 78): the commit that each
//! followed stack is at, and the digests that services with `followImage` have left by a rollback.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_spec::Stack;

use super::{RecordedObject, RevisionSource, Service, State};
use crate::ids::ServiceId;

/// The most digests that are remembered of a service. Only the latest counts unless its tag moves backwards.
const KEPT_DIGESTS: usize = 8;

/// A stack's source, and the generations that its commit has given the stack's services.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct FollowedCommit {
    source: v1::StackSource,
    /// Empty if the commit could not be deployed, so that no rollback concerns it.
    generations: BTreeMap<ServiceId, u64>,
}

impl State {
    /// Returns the commit that a stack is at, if it is followed.
    #[must_use]
    pub fn stack_source(&self, stack: &Stack) -> Option<&v1::StackSource> {
        Some(&self.followed_commits.get(stack)?.source)
    }

    /// Returns the followed stacks, each with its source.
    pub fn stack_sources(&self) -> impl Iterator<Item = (&Stack, &v1::StackSource)> {
        self.followed_commits.iter().map(|(stack, followed)| (stack, &followed.source))
    }

    /// Returns the commit that has given a service a revision, as long as its stack's history has that.
    #[must_use]
    pub fn commit_of(&self, service: &Service, revision: u64) -> Option<&v1::Commit> {
        let is_wanted = |object: &RecordedObject| match object {
            RecordedObject::Service(recorded) => recorded.id == service.id && recorded.generation == revision,
            _ => false,
        };
        let revisions = self.stack_revisions(&service.stack);
        // The oldest kept revision has all objects, also those that it has not changed.
        let mut comparable = revisions.iter().skip(usize::from(revisions.first()?.number > 1));
        let first = comparable.find(|it| it.changes.iter().flat_map(|(.., object)| object).any(is_wanted))?;
        match &first.source {
            RevisionSource::Commit(_, commit) => Some(commit),
            _ => None,
        }
    }

    /// Whether a rollback has taken a service with `followImage` away from a digest.
    #[must_use]
    pub fn was_image_rolled_back(&self, service: &ServiceId, digest: &str) -> bool {
        self.rolled_back_images.get(service).is_some_and(|digests| digests.iter().any(|known| known == digest))
    }

    pub(super) fn set_stack_source(&mut self, stack: &Stack, source: &v1::StackSource) {
        let deployed = self.services().filter(|service| service.stack == *stack && source.error.is_empty());
        let generations = deployed.map(|service| (service.id.clone(), service.generation)).collect();
        self.followed_commits.insert(stack.clone(), FollowedCommit { source: source.clone(), generations });
        self.prune_following();
    }

    pub(super) fn set_fetch_error(&mut self, stack: &Stack, error: &str) {
        if let Some(followed) = self.followed_commits.get_mut(stack) {
            error.clone_into(&mut followed.source.fetch_error);
        }
    }

    /// Notes what a new revision of a stack means for its commit.
    pub(super) fn note_stack_revision(&mut self, stack: &Stack, made_by: &RevisionSource) {
        let Some(FollowedCommit { source, .. }) = self.followed_commits.get_mut(stack) else { return };
        match made_by {
            RevisionSource::Rollback(_, number) if source.error.is_empty() => {
                source.rollback = format!("the stack was rolled back to revision {number}");
            }
            RevisionSource::Apply(_) => source.overridden = true,
            _ => {}
        }
    }

    /// Notes that a service is about to return to an earlier `revision`, which is 0 if that is no longer kept.
    pub(super) fn note_rollback(&mut self, restored: &Service, revision: u64, verdict: Option<&v1::Verdict>) {
        self.note_rolled_back_image(restored);
        let Some(followed) = self.followed_commits.get_mut(&restored.stack) else { return };

        // A return to the commit's own generation, or to a later one, undoes something else: a new image, say.
        let undoes_commit = followed.generations.get(&restored.id).is_some_and(|of_commit| revision < *of_commit);
        if undoes_commit && followed.source.rollback.is_empty() {
            let why = verdict.map(|verdict| format!(": {}", verdict.message)).unwrap_or_default();
            followed.source.rollback = format!("service {} was rolled back{why}", restored.spec.name);
        }
    }

    fn note_rolled_back_image(&mut self, restored: &Service) {
        let Some(current) = self.service(&restored.id).filter(|it| it.spec.follow_image.is_some()) else { return };
        let left = current.spec.container.image_digest.clone();
        let returned_to = &restored.spec.container.image_digest;
        if left == *returned_to {
            return;
        }
        let digests = self.rolled_back_images.entry(restored.id.clone()).or_default();
        digests.retain(|known| *known != left && known != returned_to);
        digests.insert(0, left);
        digests.truncate(KEPT_DIGESTS);
    }

    /// Forgets the sources of stacks without services, and the digests of deleted services.
    pub(super) fn prune_following(&mut self) {
        for stack in self.followed_commits.clone().keys() {
            if self.services().all(|service| service.stack != *stack) {
                self.followed_commits.remove(stack);
            }
        }
        for service in self.rolled_back_images.clone().keys() {
            if self.service(service).is_none() {
                self.rolled_back_images.remove(service);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        Change, Rollback, SCHEMA_20, StackChange,
        clock::Timestamp,
        fixtures::{apply, founded, put, service},
    };

    /// Gives `web` a revision with another argument.
    fn update(state: &mut State) {
        let mut web = state.services().next().map_or_else(|| service("w", "web", 1), |known| Service::clone(known));
        web.generation += u64::from(web.version > 0);
        Arc::make_mut(&mut web.spec.container).args = vec![web.generation.to_string()];
        apply(state, [put(web)]);
    }

    /// A service at its second revision, with which a commit was recorded that has this error.
    fn at_commit(error: &str) -> State {
        let mut state = founded();
        apply(&mut state, [Change::RaiseSchema(SCHEMA_20)]);
        update(&mut state);
        update(&mut state);
        let source = v1::StackSource { error: error.to_owned(), ..Default::default() };
        apply(&mut state, [Change::Stack(Stack::DEFAULT, StackChange::SetSource(Box::new(source)))]);
        state
    }

    fn roll_back(state: &mut State, generation: u64, to: u64) {
        let rollback = Rollback { service: "w".into(), generation, to, verdict: None, at: Timestamp(3) };
        assert!(apply(state, [Change::RollBack(rollback)])[0].is_ok());
    }

    fn rollback(state: &State) -> &str {
        &state.stack_source(&Stack::DEFAULT).expect("a source").rollback
    }

    #[test]
    fn only_a_return_to_before_a_commit_undoes_it_and_that_is_not_forgotten() {
        let mut state = at_commit("");
        update(&mut state);
        roll_back(&mut state, 3, 2);
        assert_eq!(rollback(&state), "");

        roll_back(&mut state, 4, 1);
        (0..20).for_each(|_| update(&mut state));
        assert_eq!(rollback(&state), "service web was rolled back");
    }

    #[test]
    fn a_fix_that_waits_for_its_image_is_not_blamed_for_the_rollback_of_its_predecessor() {
        let mut state = at_commit("no image");
        roll_back(&mut state, 2, 1);
        assert_eq!(rollback(&state), "");
    }
}
