//! The Raft state machine.

use std::io;

use tokio::sync::watch;
use warren_raft::{Freeze, StateMachine};

use super::{OLDEST_WRITTEN_SCHEMA, Reply, SCHEMA, State, decode};

/// Applies transactions and publishes every new state to watchers.
#[derive(Debug)]
pub struct Machine {
    state: State,
    view: watch::Sender<State>,
    newest: u32,
}

impl Machine {
    /// Returns a machine with an empty state, and a receiver of every new state.
    #[must_use]
    pub fn new() -> (Self, watch::Receiver<State>) {
        Self::of_schema(SCHEMA)
    }

    /// Like [`Self::new`], but reads no schema later than `newest`, as an earlier version does.
    #[must_use]
    pub fn of_schema(newest: u32) -> (Self, watch::Receiver<State>) {
        let (view, receiver) = watch::channel(State::default());
        (Self { state: State::default(), view, newest: newest.min(SCHEMA) }, receiver)
    }
}

impl StateMachine for Machine {
    fn reads(&self) -> u32 {
        self.newest
    }

    fn required_version(&self) -> u32 {
        match self.state.schema() {
            OLDEST_WRITTEN_SCHEMA => 0,
            schema => schema,
        }
    }

    fn apply(&mut self, index: u64, command: &str) -> io::Result<String> {
        let transaction = decode(command, self.newest)?;
        let reply: Reply = self.state.apply(index, &transaction);
        self.view.send_replace(self.state.clone());
        serde_json::to_string(&reply).map_err(io::Error::other)
    }

    fn freeze(&self) -> Freeze {
        let state = self.state.clone();
        Box::new(move || state.to_bytes())
    }

    fn restore(&mut self, state: &[u8]) -> io::Result<()> {
        self.state = State::of_schema(state, self.newest)?;
        self.view.send_replace(self.state.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::state::{Change, Transaction, encode};

    #[test]
    fn the_old_schema_is_written_until_it_is_raised() {
        let (mut old, _) = Machine::of_schema(5);
        let (mut new, _) = Machine::new();
        assert_eq!((old.reads(), new.reads()), (5, SCHEMA));
        let any = encode(&Transaction::default(), State::default().schema()).expect("encodes");
        assert!(old.apply(1, &any).is_ok() && new.apply(1, &any).is_ok());
        assert_eq!(new.required_version(), 0, "managers of every version can join");
        let both = new.freeze()().expect("bytes");
        assert!(old.restore(&both).is_ok());
        let raise = Transaction { changes: vec![Change::RaiseSchema(SCHEMA)], ..Transaction::default() };
        let raise = encode(&raise, new.state.schema()).expect("encodes");
        assert!(raise.starts_with(&format!("{SCHEMA} ")), "{raise}");
        assert!(new.apply(2, &raise).is_ok());
        assert_eq!((new.state.schema(), new.required_version()), (SCHEMA, SCHEMA));
        let refused = old.apply(2, &raise).expect_err("is of a later version").to_string();
        assert!(refused.contains(&format!("schema {SCHEMA}, this manager reads 3 to 5")), "{refused}");
        let refused = old.restore(&new.freeze()().expect("bytes")).expect_err("is of a later version").to_string();
        assert!(refused.contains(&format!("schema {SCHEMA}, this manager reads 3 to 5")), "{refused}");
        // The schema is never lowered.
        let lower = Transaction { changes: vec![Change::RaiseSchema(5)], ..Transaction::default() };
        assert!(new.apply(3, &encode(&lower, new.state.schema()).expect("encodes")).is_ok());
        assert_eq!(new.state.schema(), SCHEMA);
    }
}
