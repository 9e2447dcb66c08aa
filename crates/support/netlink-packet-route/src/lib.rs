//! Gives defguard_wireguard_rs the version of this large crate that rtnetlink uses, so that it is compiled once.
//! Remove it when both ask for the same.

pub use current::*;
