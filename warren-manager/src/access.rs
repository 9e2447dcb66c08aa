//! Access control: authenticates and authorises calls, forwards them to the leader, and issues members' certificates.

pub(crate) mod disclosure;
pub(crate) mod front;
pub(crate) mod signing;
