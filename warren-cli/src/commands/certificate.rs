//! `warren certificate ...`

use std::path::{Path, PathBuf};

use clap::Subcommand;
use warren_manifest::parse;
use warren_proto::v1::{self, renew_tls_certificate_response::Owner};

use crate::{
    client::{AllStacks, ClientArguments, qualified},
    error::Error,
    objects::{
        certificate::{get, list, update},
        request_id,
    },
    options::{complete, filter::ListArguments, flags, labels},
    output::{self, FormatArguments, say},
};

/// Shown instead of the generated usage of `create`, which would not say that one of these is required.
const USAGE: &str = "\
warren certificate create [OPTIONS] --host <HOST> <NAME>
       warren certificate create [OPTIONS] --cert <FILE> --key <FILE> <NAME>";

/// Shown below the help of `create`.
const EXAMPLES: &str = "\
Examples:
  warren certificate create example --host www.example.com --host shop.example.com
  warren certificate create shop --cert fullchain.pem --key privkey.pem";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a certificate: upload one, or request it from an ACME server, like Let's Encrypt.
    #[command(override_usage = USAGE, after_help = EXAMPLES)]
    Create {
        /// Name of the certificate, and of the secret that stores it.
        name: String,
        /// File with the certificate and its chain, in PEM.
        #[arg(long, value_name = "FILE", requires = "key")]
        cert: Option<PathBuf>,
        /// File with the private key, in PEM.
        #[arg(long, value_name = "FILE", requires = "cert")]
        key: Option<PathBuf>,
        /// Host name, like www.example.com or *.example.com: requests a certificate for it, and renews it; may be
        /// repeated.
        #[arg(long, conflicts_with = "cert")]
        host: Vec<String>,
        /// E-mail address for the ACME server, which may send warnings there. Used only when the cluster registers at
        /// the ACME server, with its first request for a certificate.
        #[arg(long, requires = "host", default_value = "", hide_default_value = true)]
        email: String,
        /// Label, as NAME=VALUE; may be repeated.
        #[arg(long, value_parser = parse::pair)]
        label: Vec<(String, String)>,
    },
    /// List certificates, except those that are issued for a single ingress (`warren ingress create --auto-issue`).
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListArguments,
        #[command(flatten)]
        stacks: AllStacks,
    },
    /// Show a certificate. Its private key is never shown.
    Inspect {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::certificates())]
        certificate: String,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Change settings of a certificate; the others stay as they are.
    Update {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::certificates())]
        certificate: String,
        /// File with a new certificate and its chain, in PEM.
        #[arg(long, value_name = "FILE", requires = "key")]
        cert: Option<PathBuf>,
        /// File with the private key, in PEM.
        #[arg(long, value_name = "FILE", requires = "cert")]
        key: Option<PathBuf>,
        /// HOST adds a host name and HOST- removes it: requests a new certificate; may be repeated.
        #[arg(long, conflicts_with = "cert")]
        host: Vec<String>,
        /// E-mail address for the ACME server, which may send warnings there. Used only when the cluster registers at
        /// the ACME server, with its first request for a certificate.
        #[arg(long, conflicts_with = "cert")]
        email: Option<String>,
        /// NAME=VALUE sets a label, NAME- removes it; may be repeated.
        #[arg(long, value_parser = labels::change)]
        label: Vec<labels::Change>,
    },
    /// Request a certificate from the ACME server now, for example after correcting DNS.
    Renew {
        /// Name, ID or unique ID prefix of a certificate, or the name of an ingress.
        #[arg(add = complete::certificates())]
        certificate: String,
    },
    /// Remove certificates and their secrets. Fails for those that an ingress uses.
    Rm {
        /// Names, IDs or unique ID prefixes.
        #[arg(required = true, add = complete::certificates())]
        certificates: Vec<String>,
    },
}

/// Reads a file; empty without a path.
fn read(path: Option<&Path>) -> Result<Vec<u8>, Error> {
    let Some(path) = path else { return Ok(Vec::new()) };
    warren_input::read_pem(path).map_err(|source| Error::File { path: path.to_owned(), source })
}

/// Adds hosts; removes those that are followed by `-`.
fn change_hosts(hosts: &mut Vec<String>, changes: Vec<String>) {
    for change in changes {
        let host = change.strip_suffix('-').unwrap_or(&change);
        hosts.retain(|known| known != host);
        if !change.ends_with('-') {
            hosts.push(change);
        }
    }
}

/// Returns the hosts for which it is valid, or for which it is requested.
fn hosts(certificate: &v1::TlsCertificate) -> String {
    let requested = certificate.spec.as_ref().map(|spec| spec.hosts.as_slice()).unwrap_or_default();
    let hosts = if requested.is_empty() { certificate.valid_hosts.as_slice() } else { requested };
    output::joined(hosts, ", ")
}

/// Returns the issuer, and whether the certificate is renewed automatically.
fn issuer(certificate: &v1::TlsCertificate) -> String {
    let is_requested = certificate.spec.as_ref().is_some_and(|spec| !spec.hosts.is_empty());
    match (certificate.issuer.as_str(), is_requested) {
        ("", true) => "automatic".to_owned(),
        ("", false) => "-".to_owned(),
        (issuer, true) => format!("{issuer} (automatic)"),
        (issuer, false) => issuer.to_owned(),
    }
}

fn valid_until(certificate: &v1::TlsCertificate) -> String {
    certificate.not_after.as_ref().map_or_else(|| "-".to_owned(), output::time)
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    let mut api = client.certificates().await?;
    match command {
        Command::Create { name, cert, key, host, email, label } => {
            let spec = v1::TlsCertificateSpec {
                name,
                labels: label.into_iter().collect(),
                certificate: read(cert.as_deref())?,
                private_key: read(key.as_deref())?,
                hosts: host,
                email,
            };
            let stack = client.stack().to_proto();
            let request = v1::CreateTlsCertificateRequest { stack, spec: Some(spec), request_id: request_id() };
            let created = api.create_tls_certificate(request).await.map_err(flags::named)?.into_inner().certificate;
            say!("{}", created.unwrap_or_default().id);
        }
        Command::Ls { list: wanted, stacks } => {
            let certificates = wanted.apply(list(&client.across(stacks)).await?)?;
            if output::print_structured(wanted.format(), &certificates)? {
                return Ok(());
            }
            let row = |certificate: &v1::TlsCertificate| {
                [
                    output::short(&certificate.id),
                    certificate.spec.clone().unwrap_or_default().name,
                    hosts(certificate),
                    valid_until(certificate),
                    issuer(certificate),
                    output::joined(&certificate.used_by, ", "),
                    output::joined(&certificate.problems, "; "),
                ]
            };
            let header = ["ID", "NAME", "HOSTS", "VALID UNTIL", "ISSUER", "USED BY", "PROBLEMS"];
            let rows = certificates.iter().map(|certificate| (certificate.stack.as_str(), row(certificate)));
            output::table_by_stack(stacks.all_stacks, header, rows);
        }
        Command::Inspect { certificate, format } => {
            let certificate = get(client, certificate).await?;
            if output::print_structured(format.format, &certificate)? {
                return Ok(());
            }
            let spec = certificate.spec.clone().unwrap_or_default();
            output::fields(&[
                ("id", certificate.id.clone()),
                ("name", qualified(&certificate.stack, &spec.name)),
                ("hosts", hosts(&certificate)),
                ("valid from", certificate.not_before.as_ref().map_or_else(|| "-".to_owned(), output::time)),
                ("valid until", valid_until(&certificate)),
                ("issuer", issuer(&certificate)),
                ("used by", output::joined(&certificate.used_by, ", ")),
                ("problems", output::joined(&certificate.problems, "; ")),
                ("labels", output::pairs(&spec.labels)),
                ("created", output::ago(certificate.created_at.as_ref())),
                ("updated", output::ago(certificate.updated_at.as_ref())),
            ]);
        }
        Command::Update { certificate, cert, key, host, email, label } => {
            let mut known = get(client, certificate).await?;
            let spec = known.spec.get_or_insert_default();
            labels::apply(&mut spec.labels, label);
            if cert.is_some() {
                spec.certificate = read(cert.as_deref())?;
                spec.private_key = read(key.as_deref())?;
                spec.hosts.clear();
                spec.email.clear();
            } else if spec.hosts.is_empty() && host.is_empty() {
                return Err(Error::Usage(
                    "an update of an uploaded certificate, even of its labels, needs --cert and --key, or --host to switch to automatic issuance".to_owned(),
                ));
            }
            change_hosts(&mut spec.hosts, host);
            if let Some(email) = email {
                spec.email = email;
            }
            let name = spec.name.clone();
            let outcome = update(&mut api, known).await.map_err(flags::named)?;
            say!("{name} {outcome}");
        }
        Command::Renew { certificate } => {
            let request =
                v1::RenewTlsCertificateRequest { certificate: client.qualify(&certificate), request_id: request_id() };
            let (stack, _) = client.stack().resolve(&certificate);
            let (kind, name) = match api.renew_tls_certificate(request).await?.into_inner().owner {
                Some(Owner::Ingress(name)) => ("ingress", name),
                Some(Owner::Certificate(name)) => ("certificate", name),
                None => ("certificate", certificate),
            };
            let name = client.in_stack(stack).qualify(&name);
            say!("renewal requested; `warren {kind} inspect {name}` shows the result");
        }
        Command::Rm { certificates } => {
            let mut outcome = Ok(());
            for certificate in certificates {
                let request = v1::DeleteTlsCertificateRequest {
                    certificate: client.qualify(&certificate),
                    request_id: request_id(),
                };
                match api.delete_tls_certificate(request).await {
                    Ok(_) => say!("{certificate} removed"),
                    Err(status) => outcome = outcome.and(Err(status.into())),
                }
            }
            return outcome;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_added_and_removed() {
        let owned = |hosts: &[&str]| hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>();
        let mut hosts = owned(&["a.example", "b.example"]);
        change_hosts(&mut hosts, owned(&["c.example", "a.example-", "b.example", "none.example-"]));
        assert_eq!(hosts, ["c.example", "b.example"]);
    }
}
