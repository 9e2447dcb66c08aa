//! What a notifier is told, when, and in which words (ADR 56).
//!
//! A notifier has a *ledger* in the state: the problems whose beginning it knows, the last event that was considered, and
//! an outbox. For each new list of problems:
//!
//! 1. A [`NotificationPlanner`] compares the list with the ledger, and adds the news to the outbox.
//! 2. [`Pacing`] says whether a message may be sent now. What has to wait goes into the next one.
//! 3. [`payload`] words the outbox for the notifier's type.
//!
//! The manager sends it, and stores the ledger. So a new leader repeats no beginning, and forgets no end.

mod format;
mod news;
mod pacing;
mod planner;

pub use self::{
    format::{HttpPayload, payload},
    pacing::Pacing,
    planner::NotificationPlanner,
};
