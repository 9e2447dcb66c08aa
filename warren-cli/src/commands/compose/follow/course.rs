//! Decides what a follower does with the head of its branch. No I/O.

use warren_proto::v1::StackSource;

/// What a follower does in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Course {
    /// The stack does not have the commit: build it and apply it.
    Deploy,
    /// This follower has deployed the commit: apply it again if the stack differs from it.
    Repair,
    /// Another follower has. Its variables may differ, so only that one repairs the stack.
    StandBy,
    /// The commit is invalid or was rolled back: wait for the next one.
    Hold,
    /// The stack follows another branch.
    Refuse,
}

impl Course {
    /// `known` is the stack's source. Any other commit counts as new, also an older one after a force-push.
    pub(super) fn toward(head: &StackSource, known: Option<&StackSource>) -> Self {
        let id = |source: &StackSource| source.commit.as_ref().map(|commit| commit.id.clone());
        match known {
            None => Self::Deploy,
            Some(known) if known.branch != head.branch => Self::Refuse,
            Some(known) if id(known) != id(head) => Self::Deploy,
            Some(known) if known.will_retry => Self::Deploy,
            Some(known) if known.failure().is_some() => Self::Hold,
            Some(known) if known.follower != head.follower => Self::StandBy,
            // The images of its builds may have been replaced.
            Some(known) if known.overridden => Self::Deploy,
            Some(_) => Self::Repair,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn a_commit_is_deployed_once_and_repaired_only_by_its_follower() {
        let source = |differences: Value| {
            let mut fields = json!({"branch": {"name": "main"}, "commit": {"id": "b"}, "follower": "here"});
            fields.as_object_mut().expect("an object").extend(differences.as_object().cloned().expect("an object"));
            from_value::<StackSource>(fields).expect("a source")
        };
        let head = source(json!({}));
        assert_eq!(Course::toward(&head, None), Course::Deploy);
        for (known, course) in [
            (json!({}), Course::Repair),
            (json!({"follower": "there"}), Course::StandBy),
            (json!({"commit": {"id": "a"}, "follower": "there", "rollback": "it failed"}), Course::Deploy),
            (json!({"error": "bad key"}), Course::Hold),
            (json!({"rollback": "it failed"}), Course::Hold),
            (json!({"error": "no image", "willRetry": true}), Course::Deploy),
            (json!({"overridden": true}), Course::Deploy),
            (json!({"overridden": true, "rollback": "by hand"}), Course::Hold),
            (json!({"branch": {"name": "next"}, "commit": {"id": "a"}}), Course::Refuse),
        ] {
            assert_eq!(Course::toward(&head, Some(&source(known.clone()))), course, "{known}");
        }
    }
}
