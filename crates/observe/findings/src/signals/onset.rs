//! Finds the step at which a signal has left the usual: Page's CUSUM, run backwards from now.

use super::Seconds;

/// The current level is that of this time, or of as much more as it takes to have [`MIN_BAD`], up to [`MAX_AGE`].
const RECENT: Seconds = 10;
const MAX_AGE: Seconds = 60;
const MIN_BAD: f32 = 3.0;
/// A stretch is healthy if this many bad operations are missing from it, which chance does once in 150 times.
const MISSING: f32 = 5.0;
/// It must also be this much longer than the interval of reports: only one node may have the fault.
const MIN_STRETCH: Seconds = 2;

/// The operations of a step, and how many have failed or were slow.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Mark {
    pub(super) at: Seconds,
    pub(super) bad: f32,
    pub(super) all: f32,
}

/// The first and the latest step at an unusual level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Departure {
    pub(crate) onset: Seconds,
    pub(crate) last: Seconds,
}

/// Consecutive marks, from now backwards.
#[derive(Clone, Copy, Debug, Default)]
struct Stretch {
    begin: Seconds,
    bad: f32,
    all: f32,
    bad_steps: u32,
}

impl Stretch {
    fn share(self) -> f32 {
        self.bad / self.all
    }
}

/// Returns when the current level of bad operations began, unless it is over. The latest mark comes first.
pub(super) fn find(
    marks: impl Iterator<Item = Mark> + Clone,
    usual_share: f32,
    min_steps: u32,
    now: Seconds,
    interval: Seconds,
) -> Option<Departure> {
    let is_enough = |stretch: &Stretch| stretch.bad >= MIN_BAD && stretch.bad_steps >= min_steps;
    let last = marks.clone().take_while(|mark| mark.at + MAX_AGE >= now).find(|mark| mark.bad > 0.0)?.at;
    let earlier = marks.clone().skip_while(|mark| mark.at > last);
    let recent = stretches(earlier.clone().take_while(|mark| mark.at + MAX_AGE >= last));
    let recent = recent
        .reduce(|shorter, longer| if is_enough(&shorter) && longer.begin + RECENT < last { shorter } else { longer })?;

    // A few bad operations make a low level, which may reach back into an earlier fault. At the level of both, the
    // healthy time between them shows.
    let rough = best_stretch(earlier.clone(), usual_share, recent, interval)?;
    let best =
        if rough.share() > recent.share() { best_stretch(earlier, usual_share, rough, interval)? } else { rough };

    let good: f32 = marks.take_while(|mark| mark.at > last).map(|mark| mark.all).sum();
    let is_over = now > last + interval + MIN_STRETCH && good * best.share() >= MISSING;
    (is_enough(&best) && !is_over).then_some(Departure { onset: best.begin, last })
}

/// Returns the stretch that is most like `level`, and has no healthy part.
fn best_stretch(
    marks: impl Iterator<Item = Mark>,
    usual_share: f32,
    level: Stretch,
    interval: Seconds,
) -> Option<Stretch> {
    // Each operation speaks for the share that it is nearer to.
    let threshold = usual_share.midpoint(level.share());
    let score = |stretch: &Stretch| stretch.bad - threshold * stretch.all;
    let mut stretches = stretches(marks);
    let mut best = stretches.next()?;
    let max_pause = RECENT + interval + (MISSING * (best.begin - level.begin) as f32 / level.bad) as Seconds;
    let mut previous = best.begin;
    for stretch in stretches {
        let is_healthy =
            best.begin - stretch.begin > interval + MIN_STRETCH && score(&best) - score(&stretch) >= MISSING;
        if is_healthy || std::mem::replace(&mut previous, stretch.begin) - stretch.begin > max_pause {
            break;
        }
        if score(&stretch) > score(&best) {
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
