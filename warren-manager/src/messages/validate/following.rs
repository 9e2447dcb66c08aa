//! Validation of a service's `follow_image`, and of a stack's source.

use std::time::Duration;

use warren_proto::v1::{self, FailureAction, PullPolicy};
use warren_spec::{ImageName, Reference};

use super::{Invalid, invalid};
use crate::state::duration;

const FOLLOW_IMAGE: &str = "spec.follow_image";

const DEFAULT_EVERY: Duration = Duration::from_secs(5 * 60);
const MIN_EVERY: Duration = Duration::from_secs(5);
const MAX_DAYS: u64 = 30;
const MAX_TIME: Duration = Duration::from_secs(MAX_DAYS * 24 * 3600);

/// The largest source, in bytes. It is stored, and sent to notifiers.
const MAX_SOURCE: usize = 8192;

/// Validates it, and fills in its defaults.
pub(super) fn follow_image(spec: &mut v1::ServiceSpec) -> Result<(), Invalid> {
    let (Some(settings), Some(container), None) = (&mut spec.follow_image, &spec.container, &spec.job) else {
        return Ok(());
    };
    if container.image.parse::<ImageName>().is_ok_and(|image| matches!(image.reference(), Reference::Digest(_))) {
        return invalid(FOLLOW_IMAGE, "needs an image with a tag: a digest never changes, nor does a build");
    }
    if container.pull_policy() == PullPolicy::Never {
        return invalid(FOLLOW_IMAGE, "cannot be combined with the pull policy `never`");
    }
    within("spec.follow_image.every", settings.every.get_or_insert(DEFAULT_EVERY.into()), MIN_EVERY)?;
    if let Some(min_age) = &mut settings.min_age {
        within("spec.follow_image.min_age", min_age, Duration::ZERO)?;
    }

    // Nobody watches these updates.
    let update = spec.update_config.get_or_insert_default();
    if update.on_failure() == FailureAction::Unspecified {
        update.set_on_failure(FailureAction::Rollback);
    }
    Ok(())
}

/// Checks a time, and leaves it as it will be read back from the log.
fn within(field: &'static str, wire: &mut pbjson_types::Duration, least: Duration) -> Result<(), Invalid> {
    let time = duration(wire);
    if wire.seconds < 0 || wire.nanos < 0 || !(least..=MAX_TIME).contains(&time) {
        return invalid(field, format!("is not between {} s and {MAX_DAYS} days", least.as_secs()));
    }
    *wire = time.into();
    Ok(())
}

/// Returns the source to store.
pub(crate) fn stack_source(change: &v1::SourceChange) -> Result<v1::StackSource, Invalid> {
    match &change.source {
        Some(source) if prost::Message::encoded_len(source) > MAX_SOURCE => {
            invalid("source", format!("must not be longer than {MAX_SOURCE} bytes"))
        }
        Some(source) if source.branch.is_some() && source.commit.is_some() => {
            Ok(v1::StackSource { rollback: String::new(), overridden: false, ..source.clone() })
        }
        _ => invalid("source", "needs a branch and a commit"),
    }
}
