//! Runs the containers that are assigned to this node: one worker per container, driven by a pure state machine.

mod alone;
mod board;
mod cache;

mod lifecycle;
mod stop_order;
mod supervisor;
mod timings;
mod worker;
mod writers;

pub use board::Board;
pub(crate) use board::RunningContainer;
pub use cache::{Cache, CachedContainer};
pub use lifecycle::{Action, Ending, Event, Lifecycle, Phase};
pub(crate) use stop_order::StopOrder;
pub(crate) use supervisor::seed;
pub use supervisor::{Actions, Options, OutOfSequence, Supervisor, handle_kernel_event};
pub use timings::{RuntimePhase, Timings};
pub use worker::NodeSettings;
pub(crate) use worker::{StopOptions, now};
