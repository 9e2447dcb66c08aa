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

/// A stack's source, and how far the stack had come with it. Any later return to before that point undoes the commit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct FollowedCommit {
    /// Without `rollback`, which is derived.
    source: v1::StackSource,
    /// The number of the stack's latest revision.
    stack_revision: u64,
    /// The generation of each of its services.
    generations: BTreeMap<ServiceId, u64>,
}

impl State {
    /// Returns the commit that a stack is at, if it is followed.
    #[must_use]
    pub fn stack_source(&self, stack: &Stack) -> Option<v1::StackSource> {
        let followed = self.followed_commits.get(stack)?;
        let rollback = self.rollback_of(stack, followed).unwrap_or_default();
        Some(v1::StackSource { rollback, ..followed.source.clone() })
    }

    /// Returns the followed stacks that nobody has applied other files to since their commit.
    pub fn stacks_at_their_source(&self) -> impl Iterator<Item = &Stack> {
        self.followed_commits.iter().filter_map(|(stack, followed)| {
            let mut later = self.sources_after(stack, followed.stack_revision);
            (!later.any(|source| matches!(source, RevisionSource::Apply(_)))).then_some(stack)
        })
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
        let services = self.services().filter(|service| service.stack == *stack);
        let followed = FollowedCommit {
            source: source.clone(),
            stack_revision: self.stack_revisions(stack).last().map_or(0, |latest| latest.number),
            generations: services.map(|service| (service.id.clone(), service.generation)).collect(),
        };
        if !followed.generations.is_empty() {
            self.followed_commits.insert(stack.clone(), followed);
        }
    }

    /// Remembers the digest that a service is about to leave by a rollback to `restored`.
    pub(super) fn note_rolled_back_image(&mut self, restored: &Service) {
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

    fn sources_after(&self, stack: &Stack, number: u64) -> impl Iterator<Item = &RevisionSource> {
        let later = self.stack_revisions(stack).iter().filter(move |revision| revision.number > number);
        later.map(|revision| &revision.source)
    }

    /// Describes the rollback that has undone a commit, or a part of it.
    fn rollback_of(&self, stack: &Stack, followed: &FollowedCommit) -> Option<String> {
        for source in self.sources_after(stack, followed.stack_revision) {
            if let RevisionSource::Rollback(_, number) = source {
                return Some(format!("the stack was rolled back to revision {number}"));
            }
        }
        followed.generations.iter().find_map(|(id, &generation)| {
            // A rollback that returns to this generation, or to a later one, undoes something else: a new image, say.
            let mut later = self.deployments_of(id).filter(|deployment| deployment.to > generation);
            let rollback =
                later.find(|deployment| deployment.restores.is_some_and(|restored| restored < generation))?;

            let undone = self.deployments_of(id).rfind(|deployment| deployment.to < rollback.to);
            let why = undone.and_then(|undone| undone.failure()).map(|verdict| format!(": {}", verdict.message));
            Some(format!("service {} was rolled back{}", self.service(id)?.spec.name, why.unwrap_or_default()))
        })
    }
}
