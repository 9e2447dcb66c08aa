//! The gateway behind `warren ui`: serves the pages on loopback, and forwards their gRPC-Web calls to a manager.
//!
//! Calls are made with the identity of whoever runs the gateway, and the manager decides what that permits. The gateway
//! keeps web sites and the machine's other users from using this identity. It never decodes a message.

mod assets;
mod forward;
mod gateway;
mod guard;
mod peer;
mod sessions;
mod upstream;

pub use assets::Assets;
pub use gateway::{Gateway, Links, Options};
pub use upstream::Upstream;
