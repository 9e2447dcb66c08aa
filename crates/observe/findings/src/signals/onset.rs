//! Finds the step at which a signal has left the usual: Page's CUSUM, run backwards from now.
//!
//! The input is one [`Mark`] for each step: its operations, and how many of them were bad.
//!
//! 1. The latest bad operations give the current *level*, a share.
//! 2. Going back in time, each bad operation adds to a score, and each operation takes away the midpoint between that
//!    level and the usual share. The score rises within the fault, and falls in the healthy time before it.
//! 3. The onset is where the score is highest. The search stops at a healthy stretch, so an earlier fault stays apart.
//! 4. The departure is over once so many good operations have followed that the level would have had bad ones among them.
//!    Bad ones that are too few for a departure of their own do not bring it back.
//!
//! For example, with 10 operations a step and these bad ones, oldest first, the level is 100 % and the midpoint 50 %:
//!
//! ```text
//! bad     0   1   0   6  10  10
//! score  -3   2   6  11  10   5     the highest is at the step with 6
//! ```

use serde::{Deserialize, Serialize};
use warren_measurements::limits::SEVERAL;

use crate::clock::{Moment, STEP, Seconds};

/// The seconds that give the current level, if they have [`SEVERAL`] bad operations: five steps.
const LEVEL_WINDOW: Seconds = 10;

/// The seconds to which that window grows on a quiet signal. A departure also ends this long after its last bad operation,
/// if no operation has followed. A minute holds three requests of a site that gets one every 20 s.
const MAX_AGE: Seconds = 60;

/// The number of bad operations that must be missing from a stretch for it to be healthy. By the Poisson distribution,
/// chance leaves out 5 of 5 once in 150 times.
const MISSING: f32 = 5.0;

/// The seconds by which such a stretch must be longer than the interval of reports: only one node may have the fault.
const MIN_STRETCH: Seconds = STEP;

/// The operations of a step, and how many have failed or were slow.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    pub(crate) at: Seconds,
    pub(crate) bad: f32,
    pub(crate) all: f32,
}

/// The first and the latest step at an unusual level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Departure {
    pub(crate) onset: Seconds,
    pub(crate) last: Seconds,
}

/// The sums of the marks from a step until the last bad one.
#[derive(Clone, Copy, Debug, Default)]
struct Stretch {
    begin: Seconds,
    bad: f32,
    all: f32,
    bad_steps: u32,
}

impl Departure {
    pub(crate) fn lasts(self, seconds: Seconds) -> bool {
        self.last >= self.onset + seconds
    }
}

impl Stretch {
    fn share(self) -> f32 {
        self.bad / self.all
    }
}

/// Returns when the current level of bad operations began, unless it is over. The latest mark comes first. A departure
/// needs [`SEVERAL`] bad operations, in `min_steps` steps.
pub(crate) fn find_departure(
    marks: impl Iterator<Item = Mark> + Clone,
    usual_share: f32,
    min_steps: u32,
    Moment { now, interval }: Moment,
) -> Option<Departure> {
    let is_enough = |stretch: Stretch| stretch.bad >= SEVERAL as f32 && stretch.bad_steps >= min_steps;
    let last = marks.clone().take_while(|mark| mark.at + MAX_AGE >= now).find(|mark| mark.bad > 0.0)?.at;
    let until_last = marks.clone().skip_while(|mark| mark.at > last);

    let mut level = Stretch::default();
    for longer in stretches(until_last.clone().take_while(|mark| mark.at + MAX_AGE >= last)) {
        if is_enough(level) && longer.begin + LEVEL_WINDOW < last {
            break;
        }
        level = longer;
    }

    // A few bad operations make a low level, which may reach back into an earlier fault. At the level of both, the
    // healthy time between them shows.
    let mut best = best_stretch(until_last.clone(), usual_share, level, interval)?;
    if best.share() > level.share() {
        best = best_stretch(until_last.clone(), usual_share, best, interval)?;
    }

    let good_since: f32 = marks.take_while(|mark| mark.at > last).map(|mark| mark.all).sum();
    let is_over = now > last + interval + MIN_STRETCH && good_since * best.share() >= MISSING;
    let too_few = stretches(until_last).take_while(|latest| !is_enough(*latest));
    (is_enough(best) && !is_over && !was_over(best, too_few, interval)).then_some(Departure { onset: best.begin, last })
}

/// Whether a stretch had ended before one of its latest bad operations. These are in the sums up to its `latest` marks.
fn was_over(whole: Stretch, latest: impl Iterator<Item = Stretch>, interval: Seconds) -> bool {
    let mut after_pause = Stretch::default();
    latest.take_while(|latest| latest.begin > whole.begin).any(|latest| {
        if latest.bad > after_pause.bad {
            after_pause = latest;
        }
        let earlier_share = (whole.bad - latest.bad) / (whole.all - latest.all);
        let is_long_enough = after_pause.begin > latest.begin + interval + MIN_STRETCH;
        is_long_enough && (latest.all - after_pause.all) * earlier_share >= MISSING
    })
}

/// Returns the stretch that is most like `level`, and has no healthy part.
fn best_stretch(
    marks: impl Iterator<Item = Mark>,
    usual_share: f32,
    level: Stretch,
    interval: Seconds,
) -> Option<Stretch> {
    // Each operation speaks for the share that it is nearer to.
    let midpoint = usual_share.midpoint(level.share());
    let score = |stretch: Stretch| stretch.bad - midpoint * stretch.all;

    let mut stretches = stretches(marks);
    let mut best = stretches.next()?;

    // A time without any operation ends the search too, if bad ones would have been due in it.
    let seconds_per_bad_operation = (best.begin - level.begin) as f32 / level.bad;
    let max_pause = LEVEL_WINDOW + interval + (MISSING * seconds_per_bad_operation) as Seconds;

    let mut previous_begin = best.begin;
    for stretch in stretches {
        let is_long_enough = best.begin - stretch.begin > interval + MIN_STRETCH;
        let has_healthy_part = is_long_enough && score(best) - score(stretch) >= MISSING;
        if has_healthy_part || previous_begin - stretch.begin > max_pause {
            break;
        }
        previous_begin = stretch.begin;
        if score(stretch) > score(best) {
            best = stretch;
        }
    }
    Some(best)
}

/// Returns the sums up to each mark.
fn stretches(marks: impl Iterator<Item = Mark>) -> impl Iterator<Item = Stretch> {
    marks.scan(Stretch::default(), |sum, Mark { at, bad, all }| {
        *sum = Stretch {
            begin: at,
            bad: sum.bad + bad,
            all: sum.all + all,
            bad_steps: sum.bad_steps + u32::from(bad > 0.0),
        };
        Some(*sum)
    })
}
