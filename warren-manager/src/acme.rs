//! Certificates from an ACME server (RFC 8555). The leader requests and renews them. Every node answers HTTP-01 and
//! TLS-ALPN-01 challenges, because a host may resolve to any node. For DNS-01, a hook creates DNS records.

mod challenge;
mod client;
mod dns;
mod external_account;
mod failure;
mod order;
mod renewal;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use instant_acme::{Account, AccountBuilder, AccountCredentials, CertificateIdentifier, NewAccount};
use tokio::{sync::watch, time::Instant};
use warren_certificate::{Bundle, Certificate};
use warren_proto::v1::{CreateSecretRequest, SecretKind};
use warren_spec::Stack;
use zeroize::Zeroizing;

pub use self::{challenge::Challenge, dns::DnsHook, external_account::ExternalAccount};
use self::{
    client::{Client, RetryAfter},
    dns::Records,
    failure::Failure,
    renewal::{FIRST_RETRY, Suggestions},
};
use crate::{
    admission::{Admission, secrets::SecretRules},
    agents::Confirmations,
    clock::Timestamp,
    metrics::ManagerMetrics,
    state::{ACME_ACCOUNT, CertificateOwner, Certification, Change, Expected, Secret, State, Transaction},
};

/// Interval between checks if no ingress or certificate changes.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after a change, and the shortest interval between checks.
const QUIET: Duration = Duration::from_secs(1);
/// Timeout of a request for the time at which to renew a certificate.
const SUGGESTION_TIMEOUT: Duration = Duration::from_secs(10);
/// ACME error type of servers that require an external account.
const NO_EXTERNAL_ACCOUNT: &str = "urn:ietf:params:acme:error:externalAccountRequired";
/// Label of the secrets that this module writes. Its value is the URL of the server's directory.
const DIRECTORY: &str = Secret::ISSUER_LABEL;
/// Directory URL of the default ACME server.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Directory URL of its server for tests.
pub const STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";

/// The ACME server that issues certificates.
#[derive(Clone, Debug)]
pub struct Options {
    /// URL of the ACME server's directory.
    pub directory: String,
    /// PEM file with the only CA certificate to trust for the server; default: the system's CA certificates.
    pub root: Option<PathBuf>,
    /// The account at the certificate authority that the cluster's account belongs to, if the server requires one. Used
    /// when the cluster's account is created.
    pub external_account: Option<ExternalAccount>,
    /// Profile of the certificates, one of those that the server offers; default: the server's choice.
    pub profile: Option<String>,
    /// How the server checks the hosts, except wildcards, whose only challenge is DNS-01.
    pub challenge: Challenge,
    /// The service that creates the records for DNS-01.
    pub dns_hook: Option<DnsHook>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            directory: LETS_ENCRYPT.to_owned(),
            root: None,
            external_account: None,
            profile: None,
            challenge: Challenge::default(),
            dns_hook: None,
        }
    }
}

impl Options {
    /// Returns an error of the server as users read it.
    fn failure(&self, error: &instant_acme::Error) -> String {
        format!("{}: {}", self.directory, warren_telemetry::describe(error))
    }

    /// Returns how the server checks a host.
    fn challenge_for(&self, is_wildcard: bool) -> Challenge {
        if is_wildcard { Challenge::Dns01 } else { self.challenge }
    }
}

/// A certificate that comes from the server.
#[derive(Debug)]
struct Managed {
    owner: CertificateOwner,
    /// The current certificate.
    certificate: Option<Certificate>,
    /// Identifies the current certificate. `None` if it is from another server.
    id: Option<CertificateIdentifier<'static>>,
    /// Whether it is from a server that was configured earlier. It is then replaced at once: clients may not trust it.
    is_leftover: bool,
}

/// Whether an owner's certificate is from a server that was configured earlier. A trial of the staging server, which no
/// client trusts, replaces none.
fn is_leftover(options: &Options, state: &State, owner: &CertificateOwner) -> bool {
    let secret = state.secret_named(owner.stack(), SecretKind::Secret, owner.secret_name());
    let issued_by = secret.and_then(|secret| secret.labels.get(DIRECTORY));
    options.directory != STAGING && issued_by.is_some_and(|directory| *directory != options.directory)
}

/// The outcome of the orders for one owner.
#[derive(Debug)]
struct Attempt {
    /// Why some or all hosts got no certificate.
    problems: Vec<String>,
    /// Whether some hosts have a certificate that is not due.
    has_certificate: bool,
}

/// Requests and renews certificates.
#[derive(Clone, Debug)]
pub(crate) struct Issuer {
    admission: Admission,
    confirmations: Confirmations,
    metrics: Arc<ManagerMetrics>,
    leads: watch::Receiver<bool>,
    retry_after: RetryAfter,
}

/// Whether the server answered with an error of this type.
fn is_problem(error: &instant_acme::Error, of_type: &str) -> bool {
    matches!(error, instant_acme::Error::Api(problem) if problem.r#type.as_deref() == Some(of_type))
}

/// Whether a certificate is for these hosts, and need not be renewed yet.
fn is_good(certificate: &Certificate, hosts: &BTreeSet<String>, suggested: Option<Timestamp>, now: Timestamp) -> bool {
    hosts.iter().all(|host| certificate.is_valid_for(host)) && now < renewal::due_at(certificate, suggested)
}

impl Managed {
    fn is_due(&self, suggestions: &Suggestions, now: Timestamp) -> bool {
        self.is_due_for(&self.owner.hosts(), suggestions, now)
    }

    /// Whether one of these hosts needs a new certificate.
    fn is_due_for(&self, hosts: &BTreeSet<String>, suggestions: &Suggestions, now: Timestamp) -> bool {
        let suggested = self.id.as_ref().and_then(|id| suggestions.renew_at(&id.to_string()));
        let is_good = |current| is_good(current, hosts, suggested, now);
        self.is_leftover || self.owner.certification().is_forced || !self.certificate.as_ref().is_some_and(is_good)
    }

    /// Whether others can use the certificate for these hosts too, instead of requesting another one.
    fn is_shared_with(&self, hosts: &BTreeSet<String>, suggestions: &Suggestions, now: Timestamp) -> bool {
        self.id.is_some() && !self.is_due_for(hosts, suggestions, now)
    }
}

impl Issuer {
    pub(crate) fn new(
        admission: Admission,
        confirmations: Confirmations,
        metrics: Arc<ManagerMetrics>,
        leads: watch::Receiver<bool>,
    ) -> Self {
        Self { admission, confirmations, metrics, leads, retry_after: RetryAfter::default() }
    }

    /// Keeps all certificates valid while this manager leads. Never ends.
    pub(crate) async fn run(self, options: Options) {
        let mut checked = None::<(State, Instant)>;
        let mut suggestions = Suggestions::default();
        let mut views = self.admission.store.watch();
        loop {
            let state = views.borrow_and_update().clone();
            let is_same = checked
                .as_ref()
                .is_some_and(|(known, at)| known.has_ingresses_of(&state) && at.elapsed() < POLL_INTERVAL);
            if *self.leads.borrow() && !is_same {
                let state =
                    if self.remove_records(&options, &state).await { self.admission.store.view() } else { state };
                let mut managed = self.managed(&options, &state);
                checked = Some((state, Instant::now()));
                self.ask_when_to_renew(&options, &managed, &mut suggestions).await;
                let now = self.admission.environment.now();
                // A failure may have been resolved by another owner of the same secret.
                managed.retain(|it| it.is_due(&suggestions, now) || !it.owner.certification().problem.is_empty());
                for due in &managed {
                    self.renew(&options, due, &suggestions).await;
                }
            }
            let _ = tokio::time::timeout(POLL_INTERVAL, views.changed()).await;
            tokio::time::sleep(QUIET).await;
        }
    }

    /// Returns the certificates that come from the server, except those that have to wait after a request.
    fn managed(&self, options: &Options, state: &State) -> Vec<Managed> {
        let now = self.admission.environment.now();
        let is_ready = |owner: &CertificateOwner| {
            let request = owner.certification();
            // The pause after a success spares the former server, not this one.
            request.retry_at <= now || (request.failures == 0 && is_leftover(options, state, owner))
        };
        CertificateOwner::all(state)
            .filter(is_ready)
            .map(|owner| self.with_certificate(options, state, owner))
            .collect()
    }

    /// Reads the current certificate of an owner.
    fn with_certificate(&self, options: &Options, state: &State, owner: CertificateOwner) -> Managed {
        let secret = state.secret_named(owner.stack(), SecretKind::Secret, owner.secret_name());
        let pem = secret.and_then(|it| self.admission.vault.open_sealed(&it.id, it.sequence, &it.sealed).ok());
        let certificate = pem.and_then(|pem| Certificate::read(&pem).ok());
        let issued_by = secret.and_then(|it| it.labels.get(DIRECTORY));
        let is_from_server = issued_by == Some(&options.directory);
        let is_leftover = is_leftover(options, state, &owner);
        let own = certificate.as_ref().filter(|_| is_from_server).and_then(|it| it.key.cert.first());
        let id = own.and_then(|own| CertificateIdentifier::try_from(own).ok());
        Managed { owner, certificate, id, is_leftover }
    }

    /// Returns the name of the secret with a certificate for `hosts` that the server has already issued to an owner
    /// with the same stack and hosts, like another ingress. Servers limit the number of certificates for the same hosts.
    fn shared_secret(
        &self,
        options: &Options,
        owner: &CertificateOwner,
        hosts: &BTreeSet<String>,
        suggestions: &Suggestions,
    ) -> Option<String> {
        if owner.certification().is_forced {
            return None;
        }
        let (state, own, now) = (self.admission.store.view(), owner.hosts(), self.admission.environment.now());
        let mut same =
            CertificateOwner::all(&state).filter(|other| other.stack() == owner.stack() && other.hosts() == own);
        same.find_map(|other| {
            let other = self.with_certificate(options, &state, other);
            other.is_shared_with(hosts, suggestions, now).then(|| other.owner.secret_name().to_owned())
        })
    }

    /// Asks the server when to renew the certificates, as often as it wants to be asked (RFC 9773).
    async fn ask_when_to_renew(&self, options: &Options, managed: &[Managed], suggestions: &mut Suggestions) {
        let now = self.admission.environment.now();
        let ids = managed.iter().filter_map(|managed| managed.id.as_ref());
        let mut asked: BTreeMap<_, _> = ids.map(|id| (id.to_string(), id)).collect();
        suggestions.start_requests(&mut asked, now);
        if asked.is_empty() {
            return;
        }
        let account = tokio::time::timeout(SUGGESTION_TIMEOUT, self.known_account(options)).await;
        let Ok(Ok(Some(account))) = account else { return };
        for (id, certificate) in asked {
            match tokio::time::timeout(SUGGESTION_TIMEOUT, account.renewal_info(certificate)).await {
                Ok(Ok((info, retry_after))) => {
                    let window = info.suggested_window;
                    let [start, end] = [window.start, window.end].map(|at| renewal::time(at.unix_timestamp()));
                    suggestions.record(&id, &(start..end), retry_after, now);
                    if let Some(explanation) = info.explanation_url {
                        tracing::info!(certificate = id, explanation, "ACME server suggested a renewal window");
                    }
                }
                // The server does not support renewal information, or the request timed out.
                Ok(Err(instant_acme::Error::Unsupported(_))) | Err(_) => return,
                Ok(Err(error)) => {
                    let error = options.failure(&error);
                    tracing::debug!(certificate = id, error, "ACME server does not say when to renew");
                }
            }
        }
    }

    /// Removes the DNS records of requests that a previous leader did not finish, and those that could not be removed
    /// earlier. Returns whether the state has changed.
    async fn remove_records(&self, options: &Options, state: &State) -> bool {
        let Some(hook) = &options.dns_hook else { return false };
        let mut is_changed = false;
        let owners: Vec<_> = CertificateOwner::with_records(state).collect();
        for owner in owners {
            let known = owner.certification();
            let dns_records = hook.clean_up(known.dns_records.clone()).await;
            if dns_records != known.dns_records {
                let recorded = self.record(&owner, Certification { dns_records, ..known.clone() }).await;
                is_changed |= recorded.is_ok();
            }
        }
        is_changed
    }

    /// Requests a certificate, and records the outcome.
    async fn renew(&self, options: &Options, managed: &Managed, suggestions: &Suggestions) {
        let (owner, before) = (&managed.owner, managed.owner.certification());
        // Discards the `Retry-After` time of an earlier request.
        let _ = self.retry_after.take();
        let mut dns_records = before.dns_records.clone();
        let Attempt { problems, has_certificate } = self.attempt(options, managed, suggestions, &mut dns_records).await;
        let (state, now) = (self.admission.store.view(), self.admission.environment.now());
        let bundle =
            self.open(owner.stack(), owner.secret_name()).ok().flatten().and_then(|pem| Bundle::read(&pem).ok());
        let current = bundle.as_ref().map(|bundle| &bundle.latest);
        let meanwhile = owner.certification_in(&state);
        let mut outcome = Certification { dns_records, ..Certification::default() };
        if !owner.is_current(&state) {
            tracing::debug!(%owner, "changed during the request for its certificate");
        } else if problems.is_empty() {
            // Wait before the next request after a success too, in case the secret is overwritten: servers limit the
            // number of certificates.
            outcome.retry_at = renewal::until_due(now.after(FIRST_RETRY), current, now);
        } else {
            outcome.problem = problems.join("; ");
            outcome.failures = meanwhile.failures + 1;
            outcome.is_forced = before.is_forced && !has_certificate;
            let served = |host: &String| bundle.as_ref()?.for_host(host);
            let delay = owner.hosts().iter().map(|host| renewal::delay(outcome.failures, served(host), now)).min();
            let delay = delay.unwrap_or(FIRST_RETRY);
            let requested = self.retry_after.take().max(client::retry_time(&outcome.problem));
            outcome.retry_at = if meanwhile.retry_at == before.retry_at {
                renewal::until_due(renewal::retry_at(delay, requested, now), current, now)
            } else {
                // An operator has asked for another attempt since this one began.
                now
            };
            let retry_s = outcome.retry_at.since(now).as_secs();
            tracing::warn!(%owner, problem = outcome.problem, retry_s, "no certificate could be obtained");
        }
        if let Err(error) = self.record(owner, outcome).await {
            tracing::warn!(%owner, error, "the state of its certificate could not be recorded");
        }
    }

    /// Obtains a certificate for as many hosts of an owner as possible: those that fail are left out of the next order.
    async fn attempt(
        &self,
        options: &Options,
        managed: &Managed,
        suggestions: &Suggestions,
        records: &mut Records,
    ) -> Attempt {
        let (mut hosts, mut problems) = (managed.owner.hosts(), Vec::new());
        let has_certificate = loop {
            if !managed.is_due_for(&hosts, suggestions, self.admission.environment.now()) {
                break true;
            }
            let obtained = match self.shared_secret(options, &managed.owner, &hosts, suggestions) {
                Some(shared) => self.copy(options, &shared, &managed.owner).await.map_err(Failure::Order),
                None => self.order(options, managed, &hosts, records).await,
            };
            let ordered = hosts.len();
            match obtained {
                Ok(()) => break true,
                Err(Failure::Order(why)) => problems.push(why),
                Err(Failure::Hosts(failed)) => {
                    hosts.retain(|host| !failed.contains_key(host));
                    problems.extend(failed.iter().map(|(host, why)| format!("{host}: {why}")));
                }
            }
            if hosts.is_empty() || hosts.len() == ordered {
                break false;
            }
        };
        Attempt { problems, has_certificate }
    }

    /// Stores the certificate and key of this secret for an owner with the same hosts.
    async fn copy(&self, options: &Options, secret: &str, owner: &CertificateOwner) -> Result<(), String> {
        if secret == owner.secret_name() {
            // Several ingresses have the same secret.
            return Ok(());
        }
        let pem = self.open(owner.stack(), secret)?.ok_or_else(|| format!("secret {secret} was removed meanwhile"))?;
        self.store_certificate(options, owner, &pem).await
    }

    /// Stores an owner's new certificate and key. Hosts that it is not for keep the one that they have.
    async fn store_certificate(&self, options: &Options, owner: &CertificateOwner, pem: &[u8]) -> Result<(), String> {
        if !owner.accepts(&self.admission.store.view()) {
            return Err(format!("{owner} was changed meanwhile"));
        }
        let before = self.open(owner.stack(), owner.secret_name())?.unwrap_or_default();
        let merged =
            Bundle::merge(pem, &before, owner.hosts()).map_err(|error| format!("the new certificate: {error}"))?;
        self.store(options, owner.stack(), owner.secret_name(), merged).await?;
        tracing::info!(%owner, "a certificate was stored");
        Ok(())
    }

    /// Returns the value of a secret, if it exists.
    fn open(&self, stack: &Stack, name: &str) -> Result<Option<Zeroizing<Vec<u8>>>, String> {
        let state = self.admission.store.view();
        let secret = state.secret_named(stack, SecretKind::Secret, name);
        let opened = secret.map(|it| self.admission.vault.open_sealed(&it.id, it.sequence, &it.sealed));
        opened.transpose().map_err(|error| error.to_string())
    }

    /// Stores the progress of a request. Returns the state's revision.
    async fn record(&self, owner: &CertificateOwner, certification: Certification) -> Result<u64, String> {
        let transaction = Transaction { changes: vec![owner.certified(certification)], ..Transaction::default() };
        self.admission.store.transact(&transaction).await.map_err(|error| error.to_string())
    }

    /// Connects to the server.
    fn client(&self, options: &Options) -> Result<AccountBuilder, String> {
        let environment = Arc::clone(&self.admission.environment);
        let client = Client::new(&options.directory, options.root.as_deref(), environment, self.retry_after.clone());
        client.map(|client| Account::builder_with_http(Box::new(client))).map_err(|error| options.failure(&error))
    }

    /// Returns the cluster's account on this server, if there is one.
    async fn known_account(&self, options: &Options) -> Result<Option<Account>, String> {
        let state = self.admission.store.view();
        let known = state.secret_named(&Stack::DEFAULT, SecretKind::Secret, ACME_ACCOUNT);
        let Some(known) = known.filter(|known| known.labels.get(DIRECTORY) == Some(&options.directory)) else {
            return Ok(None);
        };
        let opened = self.admission.vault.open_sealed(&known.id, known.sequence, &known.sealed);
        let credentials = opened.map_err(|error| error.to_string())?;
        let credentials: AccountCredentials =
            serde_json::from_slice(&credentials).map_err(|error| error.to_string())?;
        let account = self.client(options)?.from_credentials(credentials).await;
        account.map(Some).map_err(|error| options.failure(&error))
    }

    /// Returns the cluster's account, which is created if there is none on this server, or if `is_new`.
    async fn account(&self, options: &Options, email: &str, is_new: bool) -> Result<Account, String> {
        if !is_new && let Some(known) = self.known_account(options).await? {
            return Ok(known);
        }
        // Before the account is created: often, the key of an external account can only be used once.
        self.check_own(&Stack::DEFAULT, ACME_ACCOUNT)?;
        let contact = format!("mailto:{email}");
        let new = NewAccount {
            contact: if email.is_empty() { &[] } else { &[&contact] },
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let external = options.external_account.as_ref().map(ExternalAccount::read).transpose()?;
        let created = self.client(options)?.create(&new, options.directory.clone(), external.as_ref()).await;
        let (account, credentials) = created.map_err(|error| match external {
            None if is_problem(&error, NO_EXTERNAL_ACCOUNT) => format!(
                "{} requires an external account: set --acme-eab-key-id and --acme-eab-key-file",
                options.directory
            ),
            _ => options.failure(&error),
        })?;
        let credentials = serde_json::to_vec(&credentials).map_err(|error| error.to_string())?;
        self.store(options, &Stack::DEFAULT, ACME_ACCOUNT, Zeroizing::new(credentials)).await?;
        Ok(account)
    }

    /// Checks that a secret does not exist, or was written by this module: a user's must not be overwritten.
    fn check_own(&self, stack: &Stack, name: &str) -> Result<(), String> {
        let state = self.admission.store.view();
        match state.secret_named(stack, SecretKind::Secret, name) {
            // The secret belongs to a certificate object, not to a user, so it may be overwritten.
            Some(_) if name != ACME_ACCOUNT && state.certificate_named(stack, name).is_some() => Ok(()),
            Some(known) if !known.labels.contains_key(DIRECTORY) => Err(match name {
                ACME_ACCOUNT => {
                    format!("secret {name} exists, but the cluster's ACME account needs this name: remove it")
                }
                _ => format!("secret {name} exists, and has no valid certificate for these hosts: choose another name"),
            }),
            _ => Ok(()),
        }
    }

    /// Creates or updates a secret.
    async fn store(
        &self,
        options: &Options,
        stack: &Stack,
        name: &str,
        data: Zeroizing<Vec<u8>>,
    ) -> Result<(), String> {
        self.check_own(stack, name)?;
        let labels = BTreeMap::from([(DIRECTORY.to_owned(), options.directory.clone())]);
        let (secrets, state) = (SecretRules(&self.admission), self.admission.store.view());
        let secret = match state.secret_named(stack, SecretKind::Secret, name) {
            Some(known) => secrets.next(&state, known, &data).map(|secret| Secret { labels, ..secret }),
            None => {
                let request = CreateSecretRequest {
                    kind: SecretKind::Secret.into(),
                    name: name.to_owned(),
                    labels,
                    data: data.to_vec(),
                    request_id: String::new(),
                    stack: stack.to_proto(),
                };
                match state.certificate_named(stack, name) {
                    Some(certificate) => secrets.first_with(certificate.secret(), request),
                    None => secrets.first(request),
                }
            }
        };
        let secret = secret.map_err(|error| error.to_string())?;
        let changes = vec![Change::PutSecret { secret: Box::new(secret), expected: Expected::Any }];
        let stored = self.admission.store.commit(changes).await;
        stored.map(drop).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::v1;

    use super::*;
    use crate::state::Ingress;

    #[test]
    fn ingresses_share_a_certificate_for_the_same_hosts_until_it_is_renewed() {
        let day = |day: u64| Timestamp((1000 + day) * 24 * 3600 * 1000);
        let rules = vec![v1::IngressRule { host: "a.example".to_owned(), paths: Vec::new() }];
        let ingress = Ingress {
            id: "i".into(),
            stack: Stack::DEFAULT,
            version: 0,
            created_at: day(0),
            updated_at: day(0),
            spec: v1::IngressSpec { name: "site".to_owned(), rules, ..Default::default() },
            is_paused_by_operator: false,
            certification: Certification::default(),
        };
        let id = CertificateIdentifier { authority_key_identifier: "authority".into(), serial: "1".into() };
        let certificate = Some(renewal::tests::certificate(90));
        let mut managed = Managed {
            owner: CertificateOwner::Ingress(Arc::new(ingress)),
            certificate,
            id: Some(id),
            is_leftover: false,
        };
        let is_shared = |managed: &Managed, host: &str, at| {
            managed.is_shared_with(&BTreeSet::from([host.to_owned()]), &Suggestions::default(), at)
        };
        assert!(is_shared(&managed, "a.example", day(1)) && !is_shared(&managed, "b.example", day(1)));
        assert!(!is_shared(&managed, "a.example", day(61)));
        managed.id = None;
        assert!(!is_shared(&managed, "a.example", day(1)), "it is from another server");
        assert!(!managed.is_due(&Suggestions::default(), day(1)));
        managed.is_leftover = true;
        assert!(managed.is_due(&Suggestions::default(), day(1)), "one from a former server is replaced at once");
    }

    #[test]
    fn a_certificate_is_renewed_when_it_is_time_or_a_host_is_missing() {
        let certificate = renewal::tests::certificate(90);
        let good = |host: &str, suggested: Option<u64>, day: u64| {
            let time = |day: u64| Timestamp((1000 + day) * 24 * 3600 * 1000);
            is_good(&certificate, &BTreeSet::from([host.to_owned()]), suggested.map(time), time(day))
        };
        assert!(good("a.example", None, 0) && good("a.example", None, 59));
        assert!(!good("a.example", None, 61) && !good("b.example", None, 0));
        assert!(good("a.example", Some(70), 69) && !good("a.example", Some(3), 4));
    }
}
