//! The cluster's state, and the Raft state machine that holds it.

mod machine;

pub use machine::Machine;
pub use warren_manager_state::*;
