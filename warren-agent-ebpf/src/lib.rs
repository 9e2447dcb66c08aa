//! What the kernel programs and the agent share: the layout of all map values and ring buffer records.
//!
//! Everything in [`abi`] is plain old data without implicit padding, because it is exchanged with the kernel as bytes. It
//! does not use `std`, which the programs do not have. The programs themselves are the binary `warren-probes` of this
//! package; their rules for requests are in [`conversation`], where unit tests can run them.
#![no_std]

#[cfg(test)]
extern crate std;

pub mod abi;
pub mod conversation;
