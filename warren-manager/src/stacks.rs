//! Plans the changes that give a stack the objects of a request, and commits them as one transaction.

pub(crate) mod applier;
pub(crate) mod effects;
pub(crate) mod planner;
pub(crate) mod repeated;
pub(crate) mod violations;
