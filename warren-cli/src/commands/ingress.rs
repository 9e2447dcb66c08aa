//! `warren ingress ...`

mod hosts;
mod pause;
mod settings;
mod test;
mod update;

use clap::Subcommand;
use tonic::Status;
use warren_manifest::{manifest_of_ingress, parse};
use warren_proto::v1;

use crate::{
    client::{AllStacks, ClientArguments, qualified, stack_of},
    error::Error,
    objects::{certificate, ingress::list, request_id},
    options::{complete, filter::ListArguments, flags},
    output::{self, Format, FormatArguments, say},
};

/// Shown below the help of `create`.
const EXAMPLES: &str = "\
Examples:
  warren ingress create web --host www.example.com --service web --port 80 --auto-issue
  warren ingress create api --host api.example.com --path /v1 --service api --port 8000 --certificate example
  warren ingress create internal --service dashboard --port 3000
  warren ingress create db --tcp-port 5432 --service postgres --port 5432";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create an ingress with one rule. For more rules, apply a manifest.
    #[command(after_help = EXAMPLES)]
    Create {
        /// Name of the ingress; must be a DNS label.
        name: String,
        /// Host name, like www.example.com or *.example.com [default: all hosts]
        #[arg(long, default_value = "", hide_default_value = true)]
        host: String,
        /// Path; includes the paths below it.
        #[arg(long, default_value = "/")]
        path: String,
        /// Match only this path, not the paths below it.
        #[arg(long)]
        exact: bool,
        /// Service that receives the requests.
        #[arg(long, add = complete::services())]
        service: String,
        /// Port on which the service's containers listen.
        #[arg(long)]
        port: u32,
        /// Name, ID or unique ID prefix of an existing certificate (`warren certificate`); enables HTTPS.
        #[arg(long, conflicts_with = "tls_secret", add = complete::certificates())]
        certificate: Option<String>,
        /// Name of a secret with a certificate, its chain and the private key, in PEM; enables HTTPS. It can be created
        /// later.
        #[arg(long, value_name = "SECRET")]
        tls_secret: Option<String>,
        /// Request a certificate for the host from an ACME server, like Let's Encrypt, and renew it; enables HTTPS
        #[arg(long, conflicts_with_all = ["certificate", "tls_secret"], requires = "host")]
        auto_issue: bool,
        /// E-mail address for the ACME server, which may send warnings there. Used only when the cluster registers at
        /// the ACME server, with its first request for a certificate.
        #[arg(long, requires = "auto_issue", default_value = "", hide_default_value = true)]
        email: String,
        /// Serve HTTP too, instead of redirecting it to HTTPS.
        #[arg(long)]
        allow_http: bool,
        /// Listen on this port of the nodes, and forward TCP connections instead of HTTP requests.
        #[arg(
            long,
            value_name = "PORT",
            conflicts_with_all = ["host", "path", "exact", "certificate", "tls_secret", "auto_issue", "email", "allow_http"]
        )]
        tcp_port: Option<u32>,
        /// Label, as NAME=VALUE; may be repeated.
        #[arg(long, value_parser = parse::pair)]
        label: Vec<(String, String)>,
    },
    /// List ingresses.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListArguments,
        #[command(flatten)]
        stacks: AllStacks,
    },
    /// Show an ingress; --format yaml prints a manifest for `warren apply`.
    Inspect {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::ingresses())]
        ingress: String,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Change settings of an ingress; the others stay as they are.
    Update(update::Arguments),
    /// Pause an ingress for maintenance: new requests wait until `warren ingress resume`.
    Pause {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::ingresses())]
        ingress: String,
        /// Longest time that a request waits before it gets status 503; up to 10m.
        #[arg(long = "for", value_name = "DURATION", default_value = "30s", value_parser = parse::duration)]
        longest: pbjson_types::Duration,
    },
    /// Resume a paused ingress: forward the waiting requests.
    Resume {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::ingresses())]
        ingress: String,
    },
    /// Show which rule a URL matches, and where its requests go; exits 3 if none does.
    Test {
        /// URL, like www.example.com/shop or tcp://example.com:5432
        url: String,
        /// Method of the request.
        #[arg(long, default_value = "GET")]
        method: http::Method,
        /// Header of the request, like x-canary:1; may be repeated.
        #[arg(long, value_name = "NAME:VALUE", value_parser = test::header)]
        header: Vec<(http::HeaderName, http::HeaderValue)>,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Remove ingresses.
    Rm {
        /// Names, IDs or unique ID prefixes.
        #[arg(required = true, add = complete::ingresses())]
        ingresses: Vec<String>,
    },
}

/// Error for `--allow-http` without HTTPS.
const NO_TLS: &str = "--allow-http needs --certificate, --tls-secret or --auto-issue";

/// Returns the name of the secret for HTTPS: that of an existing certificate, or the given one.
async fn secret_name(
    client: &ClientArguments,
    certificate: Option<String>,
    tls_secret: Option<String>,
) -> Result<Option<String>, Error> {
    let Some(certificate) = certificate else { return Ok(tls_secret) };
    let found = certificate::get(client, certificate).await?;
    let (name, stack, own) = (found.spec.unwrap_or_default().name, stack_of(&found.stack), client.stack());
    if stack != own {
        return Err(Error::Usage(format!("--certificate: {name} is in the stack {stack}, and the ingress in {own}")));
    }
    Ok(Some(name))
}

/// Converts a manager's error. An error about the secret for HTTPS names --certificate instead of --tls-secret if that
/// option was used: both set the same field.
fn named(status: Status, has_certificate: bool) -> Error {
    match flags::named(status) {
        Error::Usage(why) if has_certificate => Error::Usage(why.replace("--tls-secret", "--certificate")),
        error => error,
    }
}

/// Formats what a rule matches: `www.example.com/api`, or with conditions, `GET www.example.com/api [x-canary=1 ?v=2]`.
fn rule_name(host: &str, path: &v1::IngressPath) -> String {
    let methods = if path.methods.is_empty() { String::new() } else { format!("{} ", path.methods.join(",")) };
    let kind = match path.path_type() {
        v1::PathType::Unspecified | v1::PathType::Prefix => "",
        v1::PathType::Exact => " (exact)",
        v1::PathType::RegularExpression => " (regular expression)",
    };
    let headers = path.headers.iter().map(|(name, value)| format!("{name}={value}"));
    let query = path.query.iter().map(|(name, value)| format!("?{name}={value}"));
    let conditions = headers.chain(query).collect::<Vec<_>>().join(" ");
    let conditions = if conditions.is_empty() { conditions } else { format!(" [{conditions}]") };
    format!("{methods}{}{}{kind}{conditions}", if host.is_empty() { "*" } else { host }, path.path)
}

/// Formats where the requests of a rule go: `api:8000`, `web:80 (weight 9) + web-next:80 (weight 1)`, or `status 410`.
fn target(host: &str, path: &v1::IngressPath) -> String {
    if path.web_ui {
        return "web UI".to_owned();
    }
    if let Some(response) = &path.respond {
        return format!("status {}", response.status);
    }
    match (&path.backend, &path.redirect) {
        (Some(backend), _) => format!("{}:{}", backend.service_name, backend.port),
        (None, Some(to)) => {
            let scheme = if to.scheme.is_empty() { String::new() } else { format!("{}://", to.scheme) };
            format!("redirect to {scheme}{}", if to.host.is_empty() { host } else { &to.host })
        }
        (None, None) => shares(&path.backends),
    }
}

/// Formats services that share requests or connections.
fn shares(backends: &[v1::IngressBackend]) -> String {
    let share = |to: &v1::IngressBackend| match backends {
        [_] => format!("{}:{}", to.service_name, to.port),
        _ => format!("{}:{} (weight {})", to.service_name, to.port, to.weight.unwrap_or(1)),
    };
    backends.iter().map(share).collect::<Vec<_>>().join(" + ")
}

/// Formats the rules and where their requests go: `www.example.com/api -> api:8000`, or `5432/tcp -> db:5432`.
fn rules(spec: &v1::IngressSpec) -> Vec<String> {
    let of_rule = |rule: &v1::IngressRule| {
        let path = |path: &v1::IngressPath| format!("{} -> {}", rule_name(&rule.host, path), target(&rule.host, path));
        rule.paths.iter().map(path).collect::<Vec<_>>()
    };
    let tcp = spec.tcp.as_ref().map(|tcp| format!("{}/tcp -> {}", tcp.port, shares(&tcp.backends)));
    spec.rules.iter().flat_map(of_rule).chain(tcp).collect()
}

/// The output of `inspect` as JSON.
#[derive(serde::Serialize)]
struct Inspected<'a> {
    #[serde(flatten)]
    ingress: &'a v1::Ingress,
    hosts: &'a [hosts::Host],
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    let mut api = client.ingresses().await?;
    match command {
        Command::Create {
            name,
            host,
            path,
            exact,
            service,
            port,
            certificate,
            tls_secret,
            auto_issue,
            email,
            allow_http,
            tcp_port,
            label,
        } => {
            let has_certificate = certificate.is_some();
            let tls_secret = secret_name(client, certificate, tls_secret).await?;
            let path_type = if exact { v1::PathType::Exact } else { v1::PathType::Prefix };
            let backend = Some(v1::IngressBackend { service_name: service, port, weight: None });
            let backends = Vec::from_iter(backend.clone());
            let tcp = tcp_port.map(|port| v1::IngressTcp { port, backends, ..Default::default() });
            let path = v1::IngressPath { path, path_type: path_type.into(), backend, ..Default::default() };
            let tls = (auto_issue || tls_secret.is_some()).then(|| v1::IngressTls {
                secret_name: tls_secret.unwrap_or_default(),
                allow_http,
                auto_issue,
                email,
                ..Default::default()
            });
            if allow_http && tls.is_none() {
                return Err(Error::Usage(NO_TLS.to_owned()));
            }
            let spec = v1::IngressSpec {
                name,
                labels: label.into_iter().collect(),
                rules: Vec::from_iter(tcp.is_none().then(|| v1::IngressRule { host, paths: vec![path] })),
                tcp,
                tls,
                ..Default::default()
            };
            let stack = client.stack().to_proto();
            let request = v1::CreateIngressRequest { stack, spec: Some(spec), request_id: request_id() };
            let created = api.create_ingress(request).await.map_err(|status| named(status, has_certificate))?;
            say!("{}", created.into_inner().ingress.unwrap_or_default().id);
        }
        Command::Ls { list: wanted, stacks } => {
            let ingresses = wanted.apply(list(&client.across(stacks)).await?)?;
            if output::print_structured(wanted.format(), &ingresses)? {
                return Ok(());
            }
            let row = |ingress: &v1::Ingress| {
                let spec = ingress.spec.clone().unwrap_or_default();
                [
                    output::short(&ingress.id),
                    spec.name.clone(),
                    rules(&spec).join(", "),
                    match spec.tls {
                        Some(tls) if tls.passthrough => "passthrough".to_owned(),
                        Some(tls) => tls.secret_name,
                        None => "-".to_owned(),
                    },
                    output::ago(ingress.created_at.as_ref()),
                    output::joined(&ingress.problems, "; "),
                ]
            };
            let rows = ingresses.iter().map(|ingress| (ingress.stack.as_str(), row(ingress)));
            output::table_by_stack(stacks.all_stacks, ["ID", "NAME", "RULES", "TLS", "CREATED", "PROBLEMS"], rows);
        }
        Command::Inspect { ingress, format } => {
            let request = v1::GetIngressRequest { ingress: client.qualify(&ingress) };
            let ingress = api.get_ingress(request).await?.into_inner().ingress.unwrap_or_default();
            if matches!(format.format, Format::Yaml) {
                return output::print_structured(format.format, &manifest_of_ingress(&ingress)).map(drop);
            }
            let hosts = hosts::status(&client.in_stack(stack_of(&ingress.stack)), &ingress).await?;
            if output::print_structured(format.format, &Inspected { ingress: &ingress, hosts: &hosts })? {
                return Ok(());
            }
            let problems = output::joined(&ingress.problems, "; ");
            let spec = ingress.spec.unwrap_or_default();
            let tls = spec.tls.clone().map_or_else(
                || "-".to_owned(),
                |tls| {
                    if tls.passthrough {
                        let header = if tls.proxy_protocol { ", with a PROXY protocol header" } else { "" };
                        return format!("passed through to the containers{header}");
                    }
                    let issued = if tls.auto_issue { ", issued automatically" } else { "" };
                    let http = if tls.allow_http { ", HTTP allowed" } else { "" };
                    let clients = match tls.client_ca_secret.as_str() {
                        "" => String::new(),
                        secret => format!(", client certificates from the CAs in secret {secret}"),
                    };
                    format!("certificate in secret {}{issued}{http}{clients}", tls.secret_name)
                },
            );
            let mut fields = vec![
                ("id", ingress.id),
                ("name", qualified(&ingress.stack, &spec.name)),
                ("rules", rules(&spec).join(", ")),
                ("tls", tls),
            ];
            fields.extend(settings::describe(&spec));
            fields.extend([
                ("problems", problems),
                ("labels", output::pairs(&spec.labels)),
                ("created", output::ago(ingress.created_at.as_ref())),
                ("updated", output::ago(ingress.updated_at.as_ref())),
            ]);
            output::fields(&fields);
            say!("");
            hosts::show(&hosts);
        }
        Command::Update(arguments) => return update::run(arguments, client).await,
        Command::Pause { ingress, longest } => return pause::pause(client, ingress, longest).await,
        Command::Resume { ingress } => return pause::resume(client, ingress).await,
        Command::Test { url, method, header, format } => {
            return test::run(&client.cluster_wide(), &url, method, header, format.format).await;
        }
        Command::Rm { ingresses } => {
            let mut outcome = Ok(());
            for ingress in ingresses {
                let request = v1::DeleteIngressRequest { ingress: client.qualify(&ingress), request_id: request_id() };
                match api.delete_ingress(request).await {
                    Ok(_) => say!("{ingress} removed"),
                    Err(status) => outcome = outcome.and(Err(status.into())),
                }
            }
            return outcome;
        }
    }
    Ok(())
}
