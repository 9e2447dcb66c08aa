//! Runs the programs that are attached to nothing, with `BPF_PROG_TEST_RUN`.

use std::io::ErrorKind;

use aya::{
    TestRun as _, TestRunOptions,
    programs::{ProgramError, SchedClassifier},
};

use super::{Error, Maps};

/// A program that reads its arguments from a packet.
pub(super) struct Invoker {
    name: &'static str,
    program: SchedClassifier,
}

impl Invoker {
    /// Opens a pinned program; `None` if its probe is disabled or has failed.
    pub(super) fn open(maps: &Maps, name: &'static str) -> Result<Option<Self>, Error> {
        let opened = maps.program(name).map(SchedClassifier::from_pin).transpose();
        let program = opened.map_err(|source| Error::Program { program: name, source: Box::new(source) })?;
        Ok(program.map(|program| Self { name, program }))
    }

    /// Runs it once. There are always two arguments, because a packet is at least as long as an Ethernet header.
    pub(super) fn run(&self, arguments: [u64; 2]) -> Result<(), Error> {
        self.ask(arguments).map(drop)
    }

    /// Like [`Self::run`], and returns whether it has answered with anything but 0.
    pub(super) fn ask(&self, arguments: [u64; 2]) -> Result<bool, Error> {
        let packet = arguments.map(u64::to_ne_bytes);
        let options = TestRunOptions { data_in: Some(packet.as_flattened()), ..TestRunOptions::default() };
        match self.program.test_run(options) {
            // Older kernels report a pending signal after the program has run.
            Err(ProgramError::SyscallError(error)) if error.io_error.kind() == ErrorKind::Interrupted => Ok(false),
            Err(source) => Err(Error::Program { program: self.name, source: Box::new(source) }),
            Ok(result) => Ok(result.return_value != 0),
        }
    }
}
