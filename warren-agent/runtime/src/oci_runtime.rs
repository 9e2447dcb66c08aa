//! Selects the program that containerd's shim runs containers with.

use std::{
    env,
    os::unix::fs::PermissionsExt as _,
    path::{self, Path},
    str::FromStr,
};

use prost::Message as _;
use prost_types::Any;

/// A program with the command line of runc, by its absolute path: containerd may have another search path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OciRuntime(String);

/// The part of `containerd.runc.v1.Options` that Warren sets. containerd's client has no type for it.
#[derive(prost::Message)]
struct ShimOptions {
    #[prost(string, tag = "6")]
    binary_name: String,
}

impl OciRuntime {
    /// Returns the options for a container's record, so the container keeps this runtime if the setting changes.
    pub(super) fn shim_options(&self) -> Any {
        let options = ShimOptions { binary_name: self.0.clone() };
        Any { type_url: "containerd.runc.v1.Options".to_owned(), value: options.encode_to_vec() }
    }
}

impl FromStr for OciRuntime {
    type Err = &'static str;

    /// Finds a program as a shell does.
    fn from_str(program: &str) -> Result<Self, Self::Err> {
        let found = if program.contains('/') {
            path::absolute(program).ok().filter(|path| is_executable(path)).ok_or("it is not an executable file")
        } else {
            env::split_paths(&env::var_os("PATH").unwrap_or_default())
                .map(|directory| directory.join(program))
                .find(|path| path.is_absolute() && is_executable(path))
                .ok_or("no such program is on PATH: install it, or give its path")
        };
        found?.to_str().map(|path| Self(path.to_owned())).ok_or("its path is not UTF-8")
    }
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}
