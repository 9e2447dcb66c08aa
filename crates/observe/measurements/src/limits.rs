//! The one table of limits: from when operations are failing or slow, and how bad that is (ADR 76).
//!
//! `warren_findings::judge` applies them to every signal, and all views show its result. A verdict asks another
//! question, whether new containers do worse than old ones, and takes its meanings of "several", "noticeable" and "slow"
//! from here. docs/guides/diagnosis.md shows the same table to users.
//!
//! There are two levels. What is *unusual* is a fault, and may explain other faults. What is *noticeable* also matters by
//! itself: it begins an incident.
//!
//! | | failing | slow |
//! |---|---|---|
//! | unusual | [`SEVERAL`] failures, and a share of [`UNUSUAL_FACTOR`] × usual + [`UNUSUAL_SHARE`] | a mean of [`UNUSUAL_FACTOR`] × usual, and usual + [`UNUSUAL_DELAY`]; without a past, [`ALWAYS_SLOW`] |
//! | noticeable | [`BEYOND_CHANCE`] failures, and usual + [`NOTICEABLE_SHARE`]; or usual + [`MOST`] | usual + [`NOTICEABLE_DELAY`], for [`LASTING`] |
//!
//! No standard gives these numbers. `cargo xtask bench healthy` checks that they raise no false incident, and
//! `cargo xtask bench diagnosis` that they miss no fault. Run both after changing one.

/// The number of failed or slow operations that is more than a mishap. One client's request and its retry make two.
pub const SEVERAL: u32 = 3;

/// The factor by which a share of failures or a time must exceed its usual value to be unusual. Healthy signals vary by
/// less than that from one half-minute to the next.
pub const UNUSUAL_FACTOR: f32 = 2.0;

/// The share of failures, from 0 to 1, that must come on top of that. Most usual shares are 0, and twice 0 is no limit.
pub const UNUSUAL_SHARE: f32 = 0.02;

/// The seconds by which a mean time must also have risen. A busy machine doubles the times of calls that take a
/// millisecond, by delaying them for a few time slices.
pub const UNUSUAL_DELAY: f32 = 0.02;

/// The mean time in seconds that is slow whatever is usual. People begin to lose their train of thought at a second.
pub const ALWAYS_SLOW: f32 = 1.0;

/// The seconds above which a request is long. A route that usually takes so long is no page, but a poll or an export.
pub const LONG: f32 = 2.0;

/// The share of failures, from 0 to 1, that users notice: one request in twenty. The shipped alerts have the same.
pub const NOTICEABLE_SHARE: f32 = 0.05;

/// The number of failures from which such a share is taken at its word. On a quiet site, [`SEVERAL`] failures that fall
/// together by chance make a large share.
pub const BEYOND_CHANCE: f32 = 5.0;

/// The rise of a mean time, in seconds, that users notice. Below a tenth of a second, a response feels immediate.
pub const NOTICEABLE_DELAY: f32 = 0.1;

/// The share, from 0 to 1, from which "most" operations fail. That is an outage, and never becomes usual.
pub const MOST: f32 = 0.5;

/// The seconds for which anything but failed requests must last to begin an incident. Caches fill and pools reconnect
/// within that time after a good deployment.
pub const LASTING: u32 = 20;

/// The seconds within which two onsets are those of one outage. A call that hangs counts only after 10 s, and is reported
/// a step later.
pub const COINCIDENT: u32 = 15;

/// The seconds by which a single request must exceed the usual time to be slow in a verdict. It takes the place of
/// [`UNUSUAL_DELAY`], which is for means: single requests scatter more.
pub const UNUSUAL_REQUEST_DELAY: f64 = 0.05;
