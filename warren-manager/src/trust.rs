//! Encryption of secrets, autolock, and the parameters of a new cluster.

pub(crate) mod backup_keys;
pub(crate) mod founding;
pub(crate) mod lock;
pub(crate) mod vault;
