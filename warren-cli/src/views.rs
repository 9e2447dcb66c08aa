//! What several commands fetch and show in the same way.

pub(crate) mod container;
pub(crate) mod elsewhere;
pub(crate) mod logs;
pub(crate) mod routes;
pub(crate) mod stats;
