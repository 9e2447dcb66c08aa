//! `warren man`.

use std::path::Path;

use crate::error::Error;

pub(crate) fn run(directory: &Path, programs: [clap::Command; 3]) -> Result<(), Error> {
    let failed = |source| Error::File { path: directory.to_owned(), source };
    std::fs::create_dir_all(directory).map_err(failed)?;
    for program in programs {
        clap_mangen::generate_to(program, directory).map_err(failed)?;
    }
    Ok(())
}
