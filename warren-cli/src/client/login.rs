//! An operator's login: its files, connections with its certificate, and the renewal of that certificate.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use rand::seq::SliceRandom as _;
use tonic::transport::Channel;
use warren_pki::{Credentials, Dialer, Request, Token};
use warren_proto::{
    pages::SESSION_PREFIX,
    v1::{self, cluster_client::ClusterClient},
};

use crate::error::Error;

/// File with the addresses of the cluster's managers, in the certificate's directory.
pub(crate) const MANAGERS: &str = "managers.json";
/// Interval for refreshing the list of managers and checking for a CA rotation.
const ASK_AGAIN: Duration = Duration::from_secs(60);
/// How long one address is tried before the next is too. The order is random, and this lets it decide: otherwise the
/// nearest manager would always answer first, even while it is cut off from the others.
const HEAD_START: Duration = Duration::from_millis(20);

/// The port on 127.0.0.1 to which an identity provider sends a browser back.
pub(crate) const CALLBACK_PORT: u16 = 7481;

/// A failed renewal is only reported if the certificate expires within this time.
const SOON: Duration = Duration::from_secs(14 * 24 * 3600);

/// An operator's login, loaded from its files.
pub(crate) struct Login {
    directory: PathBuf,
    pub(crate) credentials: Credentials,
    pub(crate) managers: Vec<String>,
}

pub(crate) fn failed(path: &Path) -> impl Fn(io::Error) -> Error {
    let path = path.to_owned();
    move |source| Error::File { path: path.clone(), source }
}

fn write_managers(directory: &Path, managers: &[String]) -> Result<(), Error> {
    let path = directory.join(MANAGERS);
    warren_durable::replace(&path, &serde_json::to_vec(managers)?).map_err(failed(&path))
}

/// Exchanges an operator's token for a certificate, and stores that. Returns the id of the cluster.
pub(crate) async fn log_in(manager: &str, token: &Token, directory: &Path) -> Result<String, Error> {
    let request = Request::new()?;
    let channel = Dialer::newcomer(manager, token)?.connect().await;
    let channel =
        channel.map_err(|error| Error::NotJoined { manager: manager.to_owned(), why: warren_pki::reason(&error) })?;
    let asked = v1::JoinClusterRequest {
        secret: token.secret(),
        certificate_request: request.pem().to_owned(),
        taken: vec![v1::Role::Manager.into(), v1::Role::Worker.into()],
        ..Default::default()
    };
    let joined = match ClusterClient::new(channel).join_cluster(asked).await {
        Err(refused) if refused.code() == tonic::Code::FailedPrecondition => {
            return Err(Error::Usage(format!("{}: use `warren cluster join`", refused.message())));
        }
        joined => joined?.into_inner(),
    };
    store(directory, &request, &joined.certificate, &joined.authorities, joined.managers, manager)?;
    Ok(joined.cluster_id)
}

/// Stores a login: the key of `request`, and what the manager at `address` has answered to it.
pub(crate) fn store(
    directory: &Path,
    request: &Request,
    certificate: &str,
    authorities: &str,
    managers: Vec<String>,
    address: &str,
) -> Result<(), Error> {
    fs::create_dir_all(directory).map_err(failed(directory))?;
    write_managers(directory, &addresses_to_save(managers.into_iter(), address))?;
    // Written last: the login exists once the certificate does.
    Credentials::create(directory, &request.key_pem(), certificate, authorities)?;
    Ok(())
}

impl Login {
    /// Loads the login in a directory; `None` if there is none.
    ///
    /// # Errors
    ///
    /// When the files cannot be used.
    pub(crate) fn load(directory: &Path) -> Result<Option<Self>, Error> {
        let Some(credentials) = Credentials::load(directory)? else { return Ok(None) };
        let path = directory.join(MANAGERS);
        let bytes = fs::read(&path).map_err(failed(&path))?;
        let managers = serde_json::from_slice(&bytes).map_err(|error| failed(&path)(error.into()))?;
        Ok(Some(Self { directory: directory.to_owned(), credentials, managers }))
    }

    /// Whether it is from `warren login --sso`.
    pub(crate) fn is_session(&self) -> bool {
        self.credentials.identity().id.starts_with(SESSION_PREFIX)
    }

    pub(crate) fn is_expired(&self) -> bool {
        self.credentials.validity().1 < SystemTime::now()
    }

    /// Connects to the manager at an address, or to any manager of the cluster.
    ///
    /// # Errors
    ///
    /// When the certificate has expired, or no manager answers.
    pub(crate) async fn connect(&self, address: Option<&str>) -> Result<Channel, Error> {
        if self.is_expired() {
            return Err(if self.is_session() { Error::SessionExpired } else { Error::LoginExpired });
        }
        let mut addresses = match address {
            Some(address) => vec![address],
            None => self.managers.iter().map(String::as_str).collect(),
        };
        addresses.shuffle(&mut rand::rng());
        let mut attempts = FuturesUnordered::new();
        for (address, turn) in addresses.into_iter().zip(0..) {
            let dialer = Dialer::new(address, &self.credentials)?;
            attempts.push(async move {
                if turn > 0 {
                    tokio::time::sleep(HEAD_START * turn).await;
                }
                (address, dialer.connect().await)
            });
        }

        // The first failure says the most: later ones are the timeouts of addresses that were never within reach.
        let mut first_failure = None;
        while let Some((address, attempt)) = attempts.next().await {
            match attempt {
                Ok(channel) => {
                    self.refresh(address, &channel).await;
                    return Ok(channel);
                }
                Err(error) => {
                    let (address, why) = (address.to_owned(), warren_pki::reason(&error));
                    first_failure.get_or_insert(match warren_pki::is_about_certificates(&error) {
                        true => Error::CertificateNotTrusted { address, why },
                        false => Error::Unreachable { address, why },
                    });
                }
            }
        }
        Err(first_failure.unwrap_or(Error::NoManagerKnown))
    }

    /// Refreshes the list of managers and renews the certificate, at most once per [`ASK_AGAIN`] except during a CA
    /// rotation. Nothing else renews the certificate, so it expires if the operator runs no commands.
    async fn refresh(&self, address: &str, channel: &Channel) {
        let age = |path: PathBuf| fs::metadata(path).ok()?.modified().ok()?.elapsed().ok();
        if age(self.directory.join(MANAGERS)).is_some_and(|age| age < ASK_AGAIN) {
            return;
        }
        if let Err(error) = self.ask(address, ClusterClient::new(channel.clone())).await {
            let left = self.credentials.validity().1.duration_since(SystemTime::now()).unwrap_or_default();
            if left < SOON && !self.is_session() {
                eprintln!(
                    "warning: your certificate expires in {} and could not be renewed: {error}",
                    warren_spec::coarse(left)
                );
            }
        }
    }

    async fn ask(&self, address: &str, mut cluster: ClusterClient<Channel>) -> Result<(), Error> {
        let info = cluster.get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner();
        let (from, to) = self.credentials.validity();
        let half = from + to.duration_since(from).unwrap_or_default() / 2;
        if let Some(rotation) = info.rotation {
            // The rotation waits for every operator, so every command checks until it is complete.
            if self.credentials.digest() != rotation.digest {
                self.renew(&mut cluster).await?;
            }
            if self.credentials.digest() == rotation.digest {
                cluster
                    .confirm_authorities(v1::ConfirmAuthoritiesRequest {
                        digest: rotation.digest,
                        ..Default::default()
                    })
                    .await?;
            }
            return Ok(());
        }
        if half < SystemTime::now() && !self.is_session() {
            self.renew(&mut cluster).await?;
        }
        let managers = info.managers.into_iter().map(|manager| manager.address);
        write_managers(&self.directory, &addresses_to_save(managers, address))
    }

    async fn renew(&self, cluster: &mut ClusterClient<Channel>) -> Result<(), Error> {
        let request = Request::new()?;
        let asked =
            v1::RequestCertificateRequest { certificate_request: request.pem().to_owned(), ..Default::default() };
        let signed = cluster.request_certificate(asked).await?.into_inner();
        self.credentials.replace(&self.directory, &request.key_pem(), &signed.certificate, &signed.authorities)?;
        Ok(())
    }
}

/// Returns the managers' addresses and the one that worked, which may differ from them on this machine's network.
fn addresses_to_save(managers: impl Iterator<Item = String>, address: &str) -> Vec<String> {
    let mut all: Vec<_> = managers.chain([address.to_owned()]).collect();
    all.sort();
    all.dedup();
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_that_worked_is_stored() {
        let managers = || ["b:1".to_owned(), "a:1".to_owned()].into_iter();
        assert_eq!(addresses_to_save(managers(), "c:1"), ["a:1", "b:1", "c:1"]);
        assert_eq!(addresses_to_save(managers(), "a:1"), ["a:1", "b:1"]);
    }
}
