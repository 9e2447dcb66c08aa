//! The gateways of the web UI. They serve the pages, and forward their gRPC-Web calls to a manager without decoding them.
//!
//! [`Gateway`] is behind `warren ui`. It listens on loopback, makes the calls with the identity of whoever runs it, and keeps
//! web sites and the machine's other users from using that. [`SharedGateway`] is in each node's ingress, and has no identity.

mod assets;
mod forward;
mod gateway;
mod guard;
mod peer;
mod sessions;
mod shared;
mod upstream;

pub use assets::Assets;
pub use gateway::{Gateway, Links, Options};
pub use shared::SharedGateway;
pub use upstream::Upstream;
