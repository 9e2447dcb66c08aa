//! Finds problems of ingresses: pauses, missing services, and missing or invalid secrets and certificates.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Range,
    sync::Arc,
};

use opentelemetry::KeyValue;
use parking_lot::Mutex;
use time::OffsetDateTime;
use warren_certificate::{Bundle, Certificate};
use warren_manager_monitor::problems::ServingFaults;
use warren_proto::v1;
use warren_telemetry::Meters;

use crate::{
    clock::Timestamp,
    control::liveness::Liveness,
    ids::{NodeId, SecretId},
    messages::convert,
    state::{Certification, Ingress, Secret, State, TlsCertificate},
    store::Store,
    telemetry,
    trust::vault::Vault,
};

/// Maximum number of nodes whose problems are listed. Usually all have the same one.
const MAX_NODES: usize = 3;
/// A certificate is reported as expiring soon at most this many seconds before its expiry.
const EXPIRES_SOON_S: i64 = 7 * 24 * 3600;

/// Whether a certificate that is valid for `lifetime` seconds, of which `left` remain, should have been replaced. Those
/// from an ACME server are renewed earlier. The alert `WarrenCertificateExpires` has the same condition.
fn expires_soon(left: i64, lifetime: i64) -> bool {
    left < EXPIRES_SOON_S.min(lifetime / 4)
}

/// Reads the certificates in a secret. `None` if the vault is locked.
pub(crate) fn read(vault: &Vault, secret: &Secret) -> Option<Result<Bundle, warren_certificate::Error>> {
    let pem = vault.open_sealed(&secret.id, secret.sequence, &secret.sealed).ok()?;
    Some(Bundle::read(&pem))
}

/// Returns the certificate that expires first of those that these hosts are served.
pub(crate) fn first_to_expire<'a>(bundle: &'a Bundle, hosts: &BTreeSet<String>) -> &'a Certificate {
    hosts.iter().filter_map(|host| bundle.for_host(host)).min_by_key(|it| it.not_after).unwrap_or(&bundle.latest)
}

/// Returns a host of an ingress for which a certificate is not valid.
pub(crate) fn uncovered_host<'a>(certificate: &Certificate, spec: &'a v1::IngressSpec) -> Option<&'a str> {
    let mut hosts = spec.rules.iter().map(|rule| rule.host.as_str());
    hosts.find(|host| !host.is_empty() && !certificate.is_valid_for(host))
}

/// Returns when the certificates of an ingress's hosts expire. Empty if the vault is locked.
pub(crate) fn certificate_expiries(
    ingress: &Ingress,
    state: &State,
    vault: &Vault,
) -> BTreeMap<String, pbjson_types::Timestamp> {
    let secret =
        ingress.certificate().and_then(|name| state.secret_named(&ingress.stack, v1::SecretKind::Secret, name));
    let Some(Ok(bundle)) = secret.and_then(|secret| read(vault, secret)) else { return BTreeMap::new() };
    let expiry = |host: String| {
        let seconds = bundle.for_host(&host)?.not_after;
        Some((host, pbjson_types::Timestamp { seconds, nanos: 0 }))
    };
    ingress.hosts().into_iter().filter_map(expiry).collect()
}

/// Returns the request for the certificate that an ingress uses: a shared one, or its own.
pub(crate) fn certification<'a>(ingress: &'a Ingress, state: &'a State) -> &'a Certification {
    let shared = ingress.certificate().and_then(|name| state.certificate_named(&ingress.stack, name));
    shared.map_or(&ingress.certification, |certificate| &certificate.certification)
}

/// Says why the last request for the certificate in a secret failed, and when it is repeated.
fn failure(request: &Certification, secret: &str, now: Timestamp) -> Option<String> {
    let (at, problem) = (request.next_attempt()?, &request.problem);
    if at <= now {
        return Some(format!("{problem}; retrying now"));
    }
    let at = OffsetDateTime::from(at.to_system());
    let at = format!("{} {:02}:{:02} UTC", at.date(), at.hour(), at.minute());
    Some(format!("{problem}; next attempt at {at}, or run `warren certificate renew {secret}`"))
}

/// Checks that a secret is a certificate for the hosts of an ingress, and valid at `now`. Returns whether it expires
/// soon; `false` if the vault is locked.
///
/// # Errors
///
/// If it is unreadable, expired, not valid yet, or for other hosts.
pub(crate) fn certificate(
    vault: &Vault,
    secret: &Secret,
    spec: &v1::IngressSpec,
    now: Timestamp,
) -> Result<bool, String> {
    let Some(bundle) = read(vault, secret) else { return Ok(false) };
    let bundle = bundle.map_err(|error| error.to_string())?;
    let mut expires_soon = validity(&bundle.latest, now).map_err(|why| format!("its certificate {why}"))?;
    for v1::IngressRule { host, .. } in &spec.rules {
        let certificate = bundle.for_host(host).ok_or_else(|| format!("its certificate is not for {host}"))?;
        expires_soon |= validity(certificate, now).map_err(|why| format!("its certificate for {host} {why}"))?;
    }
    Ok(expires_soon)
}

/// Checks that a certificate is valid at `now`. Returns whether it expires soon.
///
/// # Errors
///
/// If it has expired, or is not valid yet.
pub(crate) fn validity(certificate: &Certificate, now: Timestamp) -> Result<bool, &'static str> {
    let now = i64::try_from(now.0 / 1000).unwrap_or(i64::MAX);
    match certificate.not_after - now {
        ..=0 => Err("has expired"),
        _ if certificate.not_before > now => Err("is not valid yet"),
        left => Ok(expires_soon(left, certificate.not_after - certificate.not_before)),
    }
}

/// Returns the reasons why a certificate cannot be used, or soon cannot.
pub(crate) fn of_certificate(
    certificate: &TlsCertificate,
    state: &State,
    vault: &Vault,
    now: Timestamp,
) -> Vec<String> {
    let mut problems = Vec::new();
    let secret = state.secret(&certificate.secret());
    if let Some(failed) = failure(&certificate.certification, &certificate.qualified_name(), now) {
        let what = if secret.is_some() { "cannot be renewed" } else { "has not been issued" };
        problems.push(format!("it {what}: {failed}"));
    }
    match secret.and_then(|secret| read(vault, secret)) {
        Some(Err(error)) => problems.push(error.to_string()),
        Some(Ok(current)) => match validity(first_to_expire(&current, &certificate.hosts), now) {
            Err(why) => problems.push(format!("it {why}")),
            Ok(true) if !certificate.is_from_acme() => problems.push("it expires within a week".to_owned()),
            Ok(_) => {}
        },
        None => {}
    }
    problems
}

/// Checks that each line is `USER:HASH` with a bcrypt hash, a comment, or empty.
///
/// # Errors
///
/// The number of the first invalid line.
pub(crate) fn users(text: &[u8]) -> Result<(), String> {
    /// Length of a bcrypt hash with its parameters.
    const HASH: usize = 60;
    let text = String::from_utf8_lossy(text);
    let is_hash = |hash: &str| {
        let is_in_hash = |byte: u8| byte.is_ascii_alphanumeric() || b"$./".contains(&byte);
        hash.starts_with("$2") && hash.len() == HASH && hash.bytes().all(is_in_hash)
    };
    let is_valid = |line: &str| {
        let is_user = line.split_once(':').is_some_and(|(name, hash)| !name.is_empty() && is_hash(hash));
        line.is_empty() || line.starts_with('#') || is_user
    };
    let wrong = text.trim_start_matches('\u{feff}').lines().position(|line| !is_valid(line.trim()));
    wrong.map_or(Ok(()), |at| {
        Err(format!("line {} is not USER:HASH with a bcrypt hash: create it with `htpasswd -nB USER`", at + 1))
    })
}

/// Like [`users`], for a secret.
pub(crate) fn users_in(vault: &Vault, secret: &Secret) -> Result<(), String> {
    match vault.open_sealed(&secret.id, secret.sequence, &secret.sealed) {
        Ok(text) => users(&text),
        // The vault is locked.
        Err(_) => Ok(()),
    }
}

/// Checks that a secret has the CA certificates for client certificates.
///
/// # Errors
///
/// If it has none, or one of them is damaged.
pub(crate) fn client_ca_in(vault: &Vault, secret: &Secret) -> Result<(), String> {
    match vault.open_sealed(&secret.id, secret.sequence, &secret.sealed) {
        Ok(pem) => warren_certificate::client_verifier(&pem).map(drop).map_err(|error| error.to_string()),
        // The vault is locked.
        Err(_) => Ok(()),
    }
}

/// Period of validity of a certificate, in seconds since 1970.
type Period = Range<i64>;
/// A secret, the sequence number of its value, and the hosts that it serves.
type ServedSecret = (SecretId, u32, BTreeSet<String>);

/// Returns the services that get copies of a spec's requests.
fn mirrors(spec: &v1::IngressSpec) -> impl Iterator<Item = &v1::IngressMirror> {
    spec.rules.iter().flat_map(|rule| &rule.paths).filter_map(|path| path.mirror.as_ref())
}

/// Periods of validity of the certificates for HTTPS.
struct Periods {
    store: Store,
    vault: Vault,
    /// Cached, because decrypting and parsing thousands of certificates would slow down every scrape.
    known: Mutex<HashMap<ServedSecret, Option<Period>>>,
}

impl Periods {
    /// Calls `observe` with the name of each certificate's secret, and its period. Does nothing on followers.
    fn for_each(&self, observe: impl Fn(&str, &Period)) {
        let Some(state) = telemetry::led(&self.store) else { return };
        let mut known = self.known.lock();
        let of_ingresses = state.ingresses().filter_map(|it| Some(((&it.stack, it.certificate()?), it.hosts())));
        let of_certificates = state.certificates().map(|it| ((&it.stack, it.name.as_str()), it.hosts.clone()));
        let mut hosts = BTreeMap::<_, BTreeSet<_>>::new();
        for (secret, own) in of_ingresses.chain(of_certificates) {
            hosts.entry(secret).or_default().extend(own);
        }
        let secrets = hosts.into_iter().filter_map(|((stack, name), hosts)| {
            let secret = state.secret_named(stack, v1::SecretKind::Secret, name)?;
            Some(((secret.id.clone(), secret.sequence, hosts), secret))
        });
        let secrets: BTreeMap<_, _> = secrets.collect();
        known.retain(|key, _| secrets.contains_key(key));
        for (key, secret) in secrets {
            let read = |(.., hosts): &ServedSecret| {
                let bundle = read(&self.vault, secret)?.ok()?;
                let certificate = first_to_expire(&bundle, hosts);
                Some(certificate.not_before..certificate.not_after)
            };
            if let Some(period) = known.entry(key).or_insert_with_key(read) {
                observe(&secret.qualified_name(), period);
            }
        }
    }
}

/// Registers the metrics for the expiry times and lifetimes of certificates.
pub(crate) fn export(meters: &Meters, store: Store, vault: Vault) {
    let periods = Arc::new(Periods { store, vault, known: Mutex::default() });
    let export = |metric, seconds: fn(&Period) -> i64| {
        let periods = Arc::clone(&periods);
        meters.gauge(metric, move |gauge| {
            periods.for_each(|name, period| {
                gauge.observe(seconds(period) as f64, &[KeyValue::new("name", name.to_owned())]);
            });
        });
    };
    export("warren_certificate_expiry_timestamp_seconds", |period| period.end);
    export("warren_certificate_lifetime_seconds", |period| period.end - period.start);
}

/// Returns why nodes do not listen on the port of an ingress.
fn of_nodes(ingress: &Ingress, state: &State, liveness: &Liveness) -> Vec<String> {
    // Only TCP ingresses have a port of their own.
    let Some(port) = ingress.spec.tcp.as_ref().map(|tcp| tcp.port) else { return Vec::new() };
    // Two ingresses with the same port can both pass validation if they are created at the same time.
    let mut others = state.ingresses().filter(|other| other.id != ingress.id);
    if let Some(other) = others.find(|other| other.spec.tcp.as_ref().is_some_and(|tcp| tcp.port == port)) {
        let name = other.qualified_name();
        return vec![format!("ingress {name} has the same port: only the older one gets connections")];
    }
    let own = format!("ingress {}: ", ingress.qualified_name());
    let failed = state.nodes().filter_map(|node| {
        let condition = liveness.conditions(&node.id).into_iter().find(|it| it.kind == "ingress_failed")?;
        let why = condition.message.split("; ").find_map(|problem| problem.strip_prefix(&own))?;
        Some(format!("node {}: {why}", node.description.hostname))
    });
    failed.take(MAX_NODES).collect()
}

/// Returns the faults of an ingress.
pub(crate) fn of(
    ingress: &Ingress,
    state: &State,
    liveness: &Liveness,
    vault: &Vault,
    now: Timestamp,
) -> ServingFaults {
    let spec = &ingress.spec;
    let health = |node: &NodeId| liveness.health(node);
    let backends = spec.all_backends().filter(|to| to.weight != Some(0));
    let auth = spec.forward_auth.iter().map(|auth| (auth.service_name.as_str(), auth.port));
    let mirrors = mirrors(spec).filter(|mirror| mirror.percent != Some(0));
    let mirrors = mirrors.map(|mirror| (mirror.service_name.as_str(), mirror.port));
    let backends = backends.map(|to| (to.service_name.as_str(), to.port));
    let needed: BTreeSet<_> = backends.chain(auth).collect();
    let services: BTreeSet<_> = needed.iter().copied().chain(mirrors).collect();
    let mut faults = ServingFaults::default();
    let mut serves = state.nodes().map(|node| warren_spec::serves_ingresses(&node.description.labels)).peekable();
    if serves.peek().is_some() && !serves.any(|serves| serves) {
        faults.add_outage("no node serves ingresses: all agents run with --no-ingress".to_owned());
    } else {
        faults.messages = of_nodes(ingress, state, liveness);
    }
    if let Some(pause) = &spec.pause {
        let (longest, name) = (convert::duration(pause), ingress.qualified_name());
        faults.add(format!("it is paused: requests wait up to {longest:?}, until `warren ingress resume {name}`"));
    }
    for (name, port) in services {
        let Some(service) = state.service_named(&ingress.stack, name) else {
            faults.is_outage |= needed.contains(&(name, port));
            faults.add(format!("service {name} does not exist"));
            continue;
        };
        let mut declared = service.spec.ports.iter().filter(|port| port.protocol() != v1::Protocol::Udp).peekable();
        if declared.peek().is_some() && !declared.any(|known| known.container_port == port) {
            faults.add(format!("service {name} does not declare port {port}"));
        } else if state.phase_of(&service.id) == v1::ScalingPhase::Awake
            && matches!(convert::status(service, state, health), v1::ServiceStatus { ready: 0, unknown: 0, .. })
        {
            faults.add(format!("service {name} has no ready container"));
            faults.unready.push(name.to_owned());
        }
    }
    if !spec.basic_auth_secret.is_empty() {
        let secret = state.secret_named(&ingress.stack, v1::SecretKind::Secret, &spec.basic_auth_secret);
        let checked = secret.map_or_else(|| Err("it does not exist".to_owned()), |secret| users_in(vault, secret));
        if let Err(why) = checked {
            faults.add_outage(format!("secret {}: {why}", spec.basic_auth_secret));
        }
    }
    if let Some(name) = Ingress::client_ca(spec) {
        let secret = state.secret_named(&ingress.stack, v1::SecretKind::Secret, name);
        let checked = secret.map_or_else(|| Err("it does not exist".to_owned()), |secret| client_ca_in(vault, secret));
        if let Err(why) = checked {
            faults.add_outage(format!("secret {name}: {why}"));
        }
    }
    let Some(tls) = spec.tls.as_ref().filter(|tls| !tls.passthrough) else { return faults };
    let secret = state.secret_named(&ingress.stack, v1::SecretKind::Secret, &tls.secret_name);
    let requested =
        state.certificate_named(&ingress.stack, &tls.secret_name).filter(|certificate| certificate.is_from_acme());
    let is_from_acme = tls.auto_issue || requested.is_some();
    let failed = failure(certification(ingress, state), &ingress.stack.qualify(&tls.secret_name), now);
    // As after a host was added: the next certificate is on its way.
    let is_being_issued = is_from_acme && failed.is_none();
    if let Some(failed) = failed {
        faults.is_outage |= secret.is_none();
        let what = if secret.is_some() { "cannot renew" } else { "has not obtained" };
        faults.add(format!("it {what} its certificate: {failed}"));
    }
    match secret {
        None if !is_from_acme => faults.add_outage(format!("secret {} does not exist", tls.secret_name)),
        None => {}
        Some(secret) => match certificate(vault, secret, spec, now) {
            Err(why) => {
                faults.is_outage |= !is_being_issued;
                faults.add(format!("secret {}: {why}", tls.secret_name));
            }
            Ok(true) if !is_from_acme => {
                faults.add(format!("secret {}: its certificate expires within a week", tls.secret_name));
            }
            Ok(_) => {}
        },
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_expire_soon_in_their_last_week_or_quarter() {
        const DAY: i64 = 24 * 3600;
        for (lifetime, left, is_soon) in [(90, 8, false), (90, 6, true), (6, 5, false), (6, 2, false), (6, 1, true)] {
            assert_eq!(expires_soon(left * DAY, lifetime * DAY), is_soon, "{left} of {lifetime} days");
        }
    }
}
