//! Addresses, service names, the overlay and firewalls.

mod answers;
mod connectivity;
mod drift;
mod firewalls;
mod names;
mod nat;
mod neighbours;
mod overlays;
mod peers;
mod shared_network;
pub(crate) mod shortcut;
