//! Waits until ingresses have their certificates. Until then, their hosts serve nobody.

use std::time::{Duration, Instant};

use warren_proto::v1;

use super::{WaitArguments, display::Display};
use crate::{
    client::ClientArguments,
    error::Error,
    objects::{
        follower::{REFETCH_INTERVAL, is_over, retry_while_unavailable},
        ingress,
    },
    output,
};

/// The default timeout. A request waits its turn, and a DNS challenge alone may take 90 s.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Waits until each host of the ingresses with these ids has a certificate, unless it also serves HTTP.
pub(crate) async fn issued(client: &ClientArguments, ids: &[String], wait: WaitArguments) -> Result<(), Error> {
    let timeout = if wait.timeout.is_default { TIMEOUT } else { wait.timeout.value };
    let deadline = Some(Instant::now() + timeout);
    let display = Display::new();
    let mut outcomes = Vec::new();
    for id in ids {
        outcomes.push(one_issued(client, id, deadline, &display).await);
    }
    drop(display);
    Error::all(outcomes)
}

async fn one_issued(
    client: &ClientArguments,
    id: &str,
    deadline: Option<Instant>,
    display: &Display,
) -> Result<(), Error> {
    loop {
        let known = retry_while_unavailable(deadline, async || ingress::get(client, id.to_owned()).await).await?;
        let name = format!("ingress {}", known.spec.as_ref().map_or(id, |spec| &spec.name));
        let Some(host) = host_without_https(&known) else {
            display.finish(&name);
            return Ok(());
        };

        // After a failure, the next attempt comes a quarter of an hour later.
        let has_failed = output::left(known.certificate_retry_at.as_ref()).is_some_and(|left| !left.is_zero());
        if has_failed || is_over(deadline) {
            let why = match &known.problems[..] {
                [] => "its certificate has not been issued yet".to_owned(),
                problems => problems.join("; "),
            };
            return Err(Error::NoHttps { host: host.to_owned(), why });
        }
        display.show(&name, format!("waiting for the certificate of {host}"));
        tokio::time::sleep(REFETCH_INTERVAL).await;
    }
}

/// Returns a host that is redirected to HTTPS, but has no certificate.
fn host_without_https(known: &v1::Ingress) -> Option<&str> {
    let spec = known.spec.as_ref()?;
    let tls = spec.tls.as_ref()?;
    if tls.passthrough || tls.allow_http {
        return None;
    }
    let mut hosts = spec.rules.iter().map(|rule| rule.host.as_str()).filter(|host| !host.is_empty());
    hosts.find(|host| ingress::certificate_expiry(known, host).is_none())
}
