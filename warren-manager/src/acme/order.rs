//! Orders one certificate: has the server validate its hosts, and stores the result (RFC 8555, section 7.4).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use instant_acme::{AuthorizationStatus, CertificateIdentifier, Identifier, NewOrder, Order, OrderStatus, RetryPolicy};
use tokio::time::{Instant, timeout};
use zeroize::Zeroizing;

use super::{
    Challenge, Issuer, Managed, Options,
    dns::{self, Records},
    failure::{self, Failure},
    is_problem,
};
use crate::state::{Certification, is_in_wildcard};

/// How long to wait for nodes to confirm that they serve a challenge.
const CONFIRMED: Duration = Duration::from_secs(15);
/// How long the server may take to check a host, and to issue a certificate.
const MAX_WAIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_secs(2);
/// ACME error type for an unknown account.
const NO_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";
/// ACME error type for too many requests.
const RATE_LIMITED: &str = "urn:ietf:params:acme:error:rateLimited";
/// ACME error type for a request whose nonce the server does not know, for example behind a load balancer.
const BAD_NONCE: &str = "urn:ietf:params:acme:error:badNonce";
/// Maximum number of orders in a row that fail with [`BAD_NONCE`]. instant-acme tries each request three times.
const ORDERS: usize = 3;
/// Timeout for obtaining one certificate, all requests to the server included.
const LONGEST: Duration = Duration::from_secs(300);

/// Checks that the server offers a profile.
///
/// # Errors
///
/// If it does not. The error lists those that it offers.
fn check_profile<'a>(server: &str, wanted: &str, offered: impl Iterator<Item = &'a str>) -> Result<(), String> {
    let offered: BTreeSet<_> = offered.collect();
    if offered.contains(wanted) {
        return Ok(());
    }
    let offered = Vec::from_iter(offered).join(", ");
    Err(match offered.is_empty() {
        true => format!("--acme-profile: {server} offers no profiles: remove the option"),
        false => format!("--acme-profile: {server} does not offer {wanted:?}: choose one of {offered}"),
    })
}

/// Returns the names of a certificate for these hosts. Servers refuse a host that a wildcard includes.
fn requested_names(hosts: &BTreeSet<String>) -> impl Iterator<Item = String> {
    hosts.iter().filter(|host| host.starts_with('*') || !is_in_wildcard(hosts, host)).cloned()
}

impl Issuer {
    /// Obtains and stores a certificate for these hosts. Leaves in `records` the DNS records that it could not remove.
    pub(super) async fn order(
        &self,
        options: &Options,
        managed: &Managed,
        hosts: &BTreeSet<String>,
        records: &mut Records,
    ) -> Result<(), Failure> {
        let (began, mut orders) = (Instant::now(), 1);
        // The hook is called for one host after the other, and has a timeout of its own.
        let hook_calls = if options.dns_hook.is_some() { hosts.len() as u32 } else { 0 };
        let time_limit = LONGEST + super::dns::REQUEST_TIMEOUT * hook_calls;
        let issued = loop {
            let issued = timeout(time_limit, self.issue(options, managed, hosts, records)).await;
            // The next order may need the same records, which the hook must not create twice.
            if let Some(hook) = &options.dns_hook {
                *records = hook.clean_up(records.clone()).await;
            }
            match issued {
                // Nothing is wrong then that waiting would change.
                Ok(Err(Failure::Order(problem))) if problem.contains(BAD_NONCE) && orders < ORDERS => {
                    tracing::debug!(problem, "repeating a certificate order");
                    orders += 1;
                }
                Ok(issued) => break issued,
                Err(_) => break Err(format!("{} does not answer", options.directory).into()),
            }
        };
        let result = if issued.is_ok() { "success" } else { "failure" };
        self.metrics.certificate_requested(result, began.elapsed());
        issued
    }

    /// Obtains a certificate and stores it with its key. Adds to `records` the DNS records that it creates, which the
    /// caller removes.
    async fn issue(
        &self,
        options: &Options,
        managed: &Managed,
        hosts: &BTreeSet<String>,
        records: &mut Records,
    ) -> Result<(), Failure> {
        let to_failure = |error: instant_acme::Error| match &error {
            instant_acme::Error::Api(problem) => Failure::of(failure::named(problem, hosts), options.failure(&error)),
            _ => Failure::Order(options.failure(&error)),
        };
        let owner = &managed.owner;
        // Checked before ordering: a certificate that cannot be stored would still count against the server's rate
        // limit.
        self.check_own(owner.stack(), owner.secret_name())?;
        let mut account = self.account(options, owner.email(), false).await?;
        if let Some(profile) = &options.profile {
            check_profile(&options.directory, profile, account.profiles().map(|offered| offered.name))?;
        }
        let identifiers: Vec<_> = requested_names(hosts).map(Identifier::Dns).collect();
        let new = |replaced: Option<CertificateIdentifier<'static>>| {
            let mut new = NewOrder::new(&identifiers);
            if let Some(profile) = &options.profile {
                new = new.profile(profile);
            }
            if let Some(replaced) = replaced {
                new = new.replaces(replaced);
            }
            new
        };
        let mut order = account.new_order(&new(managed.id.clone())).await;
        if order.as_ref().is_err_and(|error| is_problem(error, NO_ACCOUNT)) {
            account = self.account(options, owner.email(), true).await?;
            order = account.new_order(&new(None)).await;
        } else if managed.id.is_some() && order.as_ref().is_err_and(|error| !is_problem(error, RATE_LIMITED)) {
            // The server may not support replacements, or not know the certificate, or have replaced it already.
            order = account.new_order(&new(None)).await;
        }
        let mut order = order.map_err(to_failure)?;
        let (mut challenges, mut new_records) = (BTreeMap::new(), Records::new());
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization.map_err(to_failure)?;
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let host = authorization.identifier().to_string();
            let kind = options.challenge_for(authorization.wildcard);
            if kind == Challenge::Dns01 && options.dns_hook.is_none() {
                let why = "it needs the DNS-01 challenge: set --acme-dns-hook on all managers";
                return Err(Failure::of([&host], why.to_owned()));
            }
            let Some(challenge) = authorization.challenge(kind.into()) else {
                return Err(Failure::of([&host], format!("{} does not offer the {kind} challenge", options.directory)));
            };
            let response = challenge.key_authorization();
            match kind {
                Challenge::Http01 => challenges.insert(challenge.token.clone(), response.as_str().to_owned()),
                Challenge::TlsAlpn01 => challenges.insert(host, response.as_str().to_owned()),
                Challenge::Dns01 => new_records.insert(response.dns_value(), dns::record_name(&host)),
            };
        }
        records.extend(new_records.clone());
        let is_answered_by_nodes = !challenges.is_empty();
        // Before the records are created: another leader may have to remove them.
        let known = owner.certification_in(&self.admission.store.view());
        let waiting = Certification { challenges, dns_records: records.clone(), ..known };
        let revision = self.record(owner, waiting).await?;
        if is_answered_by_nodes {
            self.confirmations.applied(&self.admission.store, revision, CONFIRMED).await;
        }
        if let Some(hook) = &options.dns_hook {
            hook.present(&new_records).await.map_err(|(name, why)| {
                let needs_record = |host: &&String| {
                    options.challenge_for(host.starts_with('*')) == Challenge::Dns01 && dns::record_name(host) == name
                };
                Failure::of(hosts.iter().filter(needs_record), why)
            })?;
        }
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization.map_err(to_failure)?;
            let kind = options.challenge_for(authorization.wildcard);
            if authorization.status != AuthorizationStatus::Valid
                && let Some(mut challenge) = authorization.challenge(kind.into())
            {
                challenge.set_ready().await.map_err(to_failure)?;
            }
        }
        let retry_policy = RetryPolicy::new().initial_delay(POLL).backoff(1.0).timeout(MAX_WAIT);
        let failure = match order.poll_ready(&retry_policy).await {
            Ok(OrderStatus::Ready) => None,
            Ok(status) => Some(format!("{}: the order is {status:?}", options.directory).into()),
            Err(error) if is_problem(&error, BAD_NONCE) => return Err(to_failure(error)),
            Err(error) => Some(to_failure(error)),
        };
        if let Some(failure) = failure {
            let failed = unvalidated(&mut order).await.map_err(to_failure)?;
            return Err(if failed.is_empty() { failure } else { Failure::Hosts(failed) });
        }
        let key = Zeroizing::new(order.finalize().await.map_err(to_failure)?);
        let chain = order.poll_certificate(&retry_policy).await.map_err(to_failure)?;
        Ok(self.store_certificate(options, owner, Zeroizing::new(chain + key.as_str()).as_bytes()).await?)
    }
}

/// Returns the hosts of a failed order that the server has refused, or else those that it has not finished validating.
async fn unvalidated(order: &mut Order) -> Result<BTreeMap<String, String>, instant_acme::Error> {
    let (mut refused, mut pending) = (BTreeMap::new(), BTreeMap::new());
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let state = authorization.refresh().await?;
        let host = state.identifier().to_string();
        match (state.status, state.challenges.iter().find_map(|challenge| challenge.error.as_ref())) {
            (AuthorizationStatus::Valid, _) => continue,
            (_, Some(problem)) => refused.insert(host, problem.to_string()),
            (AuthorizationStatus::Pending, None) => pending.insert(host, "it was not validated in time".to_owned()),
            (status, None) => refused.insert(host, format!("its authorization is {status:?}")),
        };
    }
    Ok(if refused.is_empty() { pending } else { refused })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_that_a_wildcard_includes_are_not_requested() {
        let hosts = ["*.a.example", "a.example", "b.a.example", "c.b.a.example"].map(str::to_owned);
        let requested: Vec<_> = requested_names(&hosts.into()).collect();
        assert_eq!(requested, ["*.a.example", "a.example", "c.b.a.example"]);
    }

    #[test]
    fn an_unknown_profile_is_refused_with_those_on_offer() {
        let check = |offered: &[&'static str]| check_profile("https://ca", "short", offered.iter().copied());
        assert_eq!(check(&["long", "short"]), Ok(()));
        let other = "--acme-profile: https://ca does not offer \"short\": choose one of classic, tlsserver";
        assert_eq!(check(&["tlsserver", "classic"]), Err(other.to_owned()));
        assert_eq!(check(&[]), Err("--acme-profile: https://ca offers no profiles: remove the option".to_owned()));
    }
}
