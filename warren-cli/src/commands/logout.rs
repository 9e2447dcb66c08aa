//! `warren logout`.

use std::{fs, path::Path};

use warren_pki::Credentials;

use crate::{
    client::login::{Login, MANAGERS, failed},
    error::Error,
    output::say,
};

pub(crate) fn logout(directory: &Path) -> Result<(), Error> {
    let Some(known) = Login::load(directory)? else { return Err(Error::NotLoggedIn) };
    Credentials::remove(directory)?;
    let path = directory.join(MANAGERS);
    fs::remove_file(&path).map_err(failed(&path))?;
    say!("logged out of cluster {}", known.credentials.identity().cluster);
    Ok(())
}
