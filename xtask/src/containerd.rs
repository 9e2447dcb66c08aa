//! The versions of containerd that Warren is tested with, from Debian's releases.

use std::{env, ffi::OsString};

use anyhow::Result;

use crate::{node, run::tool_directory};

/// A series of containerd's releases.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Version {
    #[value(name = "1.6")]
    V1_6,
    #[value(name = "1.7")]
    V1_7,
    #[value(name = "2", aliases = ["2.x", "2.1"])]
    V2,
}

impl Version {
    pub(crate) const ALL: [Self; 3] = [Self::V1_6, Self::V1_7, Self::V2];

    /// Returns the Debian release that has it, and the name of its directory among the tools, which tests know too.
    pub(crate) fn source(self) -> (&'static str, &'static str) {
        match self {
            Self::V1_6 => ("bookworm", "containerd-1.6"),
            Self::V1_7 => ("trixie", "containerd-1.7"),
            Self::V2 => ("forky", "containerd-2"),
        }
    }

    /// Returns a `PATH` for tests on which its daemon, shim and `ctr` come first.
    pub(crate) fn path(self) -> Result<OsString> {
        let rest = node::path()?;
        let own = tool_directory(self.source().1).join("usr/bin");
        Ok(env::join_paths([own].into_iter().chain(env::split_paths(&rest)))?)
    }
}
