//! `warren ingress update`: changes only the settings that are given.

use clap::Args;
use warren_proto::v1;

use super::{NO_TLS, named, secret_name};
use crate::{
    client::{ClientArguments, stack_of},
    error::Error,
    objects::ingress,
    options::{complete, labels},
    output::say,
};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Name, ID or unique ID prefix.
    #[arg(add = complete::ingresses())]
    ingress: String,
    #[command(flatten)]
    changes: Changes,
}

/// The options of `warren ingress create`.
#[derive(Args, Debug, Default)]
struct Changes {
    /// Host name, like www.example.com or *.example.com; '' is all hosts.
    #[arg(long)]
    host: Option<String>,
    /// Path; includes the paths below it, unless --exact is set.
    #[arg(long)]
    path: Option<String>,
    /// Match only this path, not the paths below it.
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    exact: Option<bool>,
    /// Service that receives the requests.
    #[arg(long, add = complete::services())]
    service: Option<String>,
    /// Port on which the service's containers listen.
    #[arg(long)]
    port: Option<u32>,
    /// Name, ID or unique ID prefix of an existing certificate (`warren certificate`); enables HTTPS.
    #[arg(long, conflicts_with = "tls_secret", add = complete::certificates())]
    certificate: Option<String>,
    /// Name of a secret with a certificate, its chain and the private key, in PEM; enables HTTPS. '' disables HTTPS.
    #[arg(long, value_name = "SECRET")]
    tls_secret: Option<String>,
    /// Request a certificate for the host from an ACME server, like Let's Encrypt, and renew it; enables HTTPS. With
    /// false, the current certificate is kept, but not renewed.
    #[arg(
        long,
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        conflicts_with_all = ["certificate", "tls_secret"]
    )]
    auto_issue: Option<bool>,
    /// E-mail address for the ACME server, which may send warnings there. Used only when the cluster registers at the
    /// ACME server, with its first request for a certificate.
    #[arg(long)]
    email: Option<String>,
    /// Serve HTTP too, instead of redirecting it to HTTPS.
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_http: Option<bool>,
    /// Port of the nodes, for an ingress that forwards TCP connections.
    #[arg(long, value_name = "PORT")]
    tcp_port: Option<u32>,
    /// NAME=VALUE sets a label, NAME- removes it; may be repeated.
    #[arg(long, value_parser = labels::change)]
    label: Vec<labels::Change>,
}

/// Returns the only rule of an ingress, or the only path of a rule.
fn only<T>(list: &mut [T]) -> Result<&mut T, Error> {
    match list {
        [one] => Ok(one),
        [] => Err(Error::Usage("the ingress forwards TCP connections, which have no host or path".to_owned())),
        _ => Err(needs_manifest("the ingress has several rules")),
    }
}

/// Error for a change that needs a manifest.
fn needs_manifest(why: &str) -> Error {
    Error::Usage(format!(
        "{why}: save the output of `warren ingress inspect NAME --format yaml` to a file, edit it, and apply it"
    ))
}

impl Changes {
    fn apply(self, spec: &mut v1::IngressSpec) -> Result<(), Error> {
        if let Some(host) = self.host {
            only(&mut spec.rules)?.host = host;
        }
        if let Some(path) = self.path {
            only(&mut only(&mut spec.rules)?.paths)?.path = path;
        }
        if let Some(exact) = self.exact {
            let path_type = if exact { v1::PathType::Exact } else { v1::PathType::Prefix };
            only(&mut only(&mut spec.rules)?.paths)?.set_path_type(path_type);
        }
        if self.service.is_some() || self.port.is_some() {
            let backend = match &mut spec.tcp {
                Some(tcp) => only(&mut tcp.backends).ok(),
                None => only(&mut only(&mut spec.rules)?.paths)?.backend.as_mut(),
            };
            let backend = backend.ok_or_else(|| {
                needs_manifest("--service and --port need an ingress that forwards to exactly one service")
            })?;
            if let Some(service) = self.service {
                backend.service_name = service;
            }
            if let Some(port) = self.port {
                backend.port = port;
            }
        }
        if let Some(port) = self.tcp_port {
            let is_http =
                || Error::Usage("--tcp-port: the ingress forwards HTTP requests; create another one".to_owned());
            spec.tcp.as_mut().ok_or_else(is_http)?.port = port;
        }
        match self.tls_secret {
            Some(none) if none.is_empty() => {
                // No options exist for these settings, which would be lost.
                match &spec.tls {
                    Some(tls) if !tls.client_ca_secret.is_empty() => {
                        return Err(needs_manifest("the ingress requires client certificates"));
                    }
                    Some(tls) if tls.passthrough => return Err(needs_manifest("the containers terminate TLS")),
                    _ => spec.tls = None,
                }
            }
            Some(secret_name) => {
                let tls = spec.tls.get_or_insert_default();
                tls.secret_name = secret_name;
                tls.auto_issue = false;
                tls.email.clear();
            }
            None => {}
        }
        match self.auto_issue {
            Some(true) => {
                let tls = spec.tls.get_or_insert_default();
                if !tls.auto_issue {
                    // The manager names the new secret: it never overwrites one that a user has created.
                    tls.secret_name.clear();
                    tls.auto_issue = true;
                }
            }
            Some(false) => {
                if let Some(tls) = &mut spec.tls {
                    tls.auto_issue = false;
                    tls.email.clear();
                }
            }
            None => {}
        }
        if let Some(email) = self.email {
            let tls = spec.tls.as_mut().filter(|tls| tls.auto_issue);
            tls.ok_or_else(|| Error::Usage("--email needs --auto-issue".to_owned()))?.email = email;
        }
        if let Some(allow_http) = self.allow_http {
            spec.tls.as_mut().ok_or_else(|| Error::Usage(NO_TLS.to_owned()))?.allow_http = allow_http;
        }
        labels::apply(&mut spec.labels, self.label);
        Ok(())
    }
}

pub(super) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let Arguments { ingress, mut changes } = arguments;
    let mut known = ingress::get(client, ingress).await?;
    let client = &client.in_stack(stack_of(&known.stack));
    let has_certificate = changes.certificate.is_some();
    changes.tls_secret = secret_name(client, changes.certificate.take(), changes.tls_secret.take()).await?;
    let spec = known.spec.get_or_insert_default();
    changes.apply(spec)?;
    let name = spec.name.clone();
    let updated = ingress::update(&mut client.ingresses().await?, known).await;
    let outcome = updated.map_err(|status| named(status, has_certificate))?;
    say!("{name} {outcome}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> v1::IngressSpec {
        let backend = Some(v1::IngressBackend { service_name: "web".to_owned(), port: 80, weight: None });
        let path = v1::IngressPath { path: "/".to_owned(), backend, ..Default::default() };
        let rule = v1::IngressRule { host: "a.example".to_owned(), paths: vec![path] };
        let tls = v1::IngressTls {
            secret_name: "site-certificate".to_owned(),
            auto_issue: true,
            email: "admin@a.example".to_owned(),
            client_ca_secret: "partners".to_owned(),
            ..Default::default()
        };
        v1::IngressSpec { rules: vec![rule], tls: Some(tls), max_body_bytes: 10, compress: true, ..Default::default() }
    }

    fn changed(changes: Changes) -> v1::IngressSpec {
        let mut spec = spec();
        changes.apply(&mut spec).expect("possible");
        spec
    }

    #[test]
    fn only_the_given_settings_change() {
        assert_eq!(changed(Changes::default()), spec());
        let mut expected = spec();
        expected.rules[0].paths[0].backend.as_mut().expect("a service").port = 8080;
        assert_eq!(changed(Changes { port: Some(8080), ..Default::default() }), expected);
        let changes = Changes { host: Some(String::new()), exact: Some(true), ..Default::default() };
        let rule = changed(changes).rules.remove(0);
        assert_eq!((rule.host.as_str(), rule.paths[0].path_type()), ("", v1::PathType::Exact));
    }

    #[test]
    fn the_certificate_is_replaced_or_issued_automatically() {
        let tls = |changes: Changes| changed(changes).tls;
        let known = spec().tls.expect("it has TLS");
        let own =
            v1::IngressTls { secret_name: "own".to_owned(), auto_issue: false, email: String::new(), ..known.clone() };
        assert_eq!(tls(Changes { tls_secret: Some("own".to_owned()), ..Default::default() }), Some(own.clone()));
        assert_eq!(tls(Changes { auto_issue: Some(true), ..Default::default() }), Some(known.clone()));
        let kept = v1::IngressTls { secret_name: known.secret_name, ..own.clone() };
        assert_eq!(tls(Changes { auto_issue: Some(false), ..Default::default() }), Some(kept));

        let mut spec = v1::IngressSpec { tls: Some(own), ..spec() };
        Changes { auto_issue: Some(true), ..Default::default() }.apply(&mut spec).expect("possible");
        let issued = spec.tls.expect("it has TLS");
        assert_eq!((issued.secret_name.as_str(), issued.auto_issue), ("", true));
    }

    #[test]
    fn https_is_disabled_only_if_no_other_setting_is_lost() {
        let disable = |tls: v1::IngressTls| {
            let mut spec = v1::IngressSpec { tls: Some(tls), ..spec() };
            let changes = Changes { tls_secret: Some(String::new()), ..Default::default() };
            changes.apply(&mut spec).map(|()| spec.tls)
        };
        let issued = v1::IngressTls { client_ca_secret: String::new(), ..spec().tls.expect("it has TLS") };
        assert_eq!(disable(issued).expect("possible"), None);
        let refused = |tls| disable(tls).expect_err("it is refused").to_string();
        assert!(refused(spec().tls.expect("it has TLS")).contains("client certificates"));
        assert!(refused(v1::IngressTls { passthrough: true, ..Default::default() }).contains("terminate TLS"));
    }

    #[test]
    fn changes_that_fit_no_single_rule_are_refused() {
        let mut several = spec();
        several.rules[0].paths.push(v1::IngressPath::default());
        let change = |changes: Changes, spec: &v1::IngressSpec| changes.apply(&mut spec.clone());
        let port = || Changes { port: Some(1), ..Default::default() };
        assert!(change(port(), &several).is_err_and(|error| error.to_string().contains("several rules")));
        assert!(change(Changes { host: Some("b.example".to_owned()), ..Default::default() }, &several).is_ok());
        let mut redirected = spec();
        redirected.rules[0].paths[0].backend = None;
        assert!(change(port(), &redirected).is_err_and(|error| error.to_string().contains("exactly one service")));
        let plain = v1::IngressSpec { tls: None, ..spec() };
        assert!(change(Changes { allow_http: Some(true), ..Default::default() }, &plain).is_err());
        assert!(change(Changes { email: Some("a@b".to_owned()), ..Default::default() }, &plain).is_err());
    }
}
