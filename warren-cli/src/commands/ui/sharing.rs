//! `warren ui enable`, `disable` and `link`. The shared UI is an ingress like any other, in a stack of its own.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use warren_proto::v1::{self, ObjectKind, ObjectName, SessionKind, object::Spec};
use warren_spec::Stack;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::{ingress, request_id, session},
    output::say,
};

/// The name of the stack, of its ingress, and of an uploaded certificate.
const NAME: &str = "warren-ui";

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Serve the web UI to a team, over HTTPS on every node.
    ///
    /// People sign in with a link from `warren ui link`, or with single sign-on (`warren sso enable`). Run it again to change
    /// the settings.
    Enable(SharingArguments),
    /// Stop serving the web UI to a team, forget its settings, and end its sessions.
    Disable,
    /// Print a link that opens the shared web UI with your role. It works once, within 10 minutes.
    Link,
}

#[derive(Args, Debug)]
pub(super) struct SharingArguments {
    /// Host name, which must lead to the nodes, like warren.example.com.
    #[arg(long, value_name = "NAME")]
    host: String,
    /// Certificate with its chain, in PEM [default: as before, or one from the ACME server]
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Its private key, in PEM.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Address or network that may connect; may be repeated. `all` lifts the limit [default: as before, or all]
    #[arg(long, value_name = "CIDR")]
    allow: Vec<String>,
}

pub(super) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::Enable(arguments) => enable(arguments, client).await,
        Command::Disable => disable(client).await,
        Command::Link => {
            let link = client.sign_in().await?.create_ui_link(v1::CreateUiLinkRequest {}).await;
            say!("{}", link?.into_inner().url);
            Ok(())
        }
    }
}

fn own_stack(client: &ClientArguments) -> Result<ClientArguments, Error> {
    Ok(client.in_stack(NAME.parse::<Stack>().map_err(|invalid| Error::Usage(invalid.to_string()))?))
}

async fn enable(arguments: SharingArguments, client: &ClientArguments) -> Result<(), Error> {
    let SharingArguments { host, cert, key, allow } = arguments;
    let settings = session::settings(client).await?;

    let mut known = ingress::list(&own_stack(client)?).await?.into_iter().filter_map(|ingress| ingress.spec);
    let known = known.find(|spec| spec.ui_host().is_some()).unwrap_or_default();

    let allow = match &allow[..] {
        // Renewing a certificate must not open the UI to all.
        [] => known.allowed_clients,
        [only] if only == "all" => Vec::new(),
        _ => allow,
    };
    let clients = if allow.is_empty() { "all addresses".to_owned() } else { allow.join(", ") };

    let read =
        |path: &Path| warren_input::read_pem(path).map_err(|source| Error::File { path: path.to_owned(), source });
    let mut objects = Vec::new();
    let tls = match cert.zip(key) {
        Some((cert, key)) => {
            let (name, certificate, private_key) = (NAME.to_owned(), read(&cert)?, read(&key)?);
            objects.push(Spec::Certificate(v1::TlsCertificateSpec {
                name,
                certificate,
                private_key,
                ..Default::default()
            }));
            v1::IngressTls { secret_name: NAME.to_owned(), ..Default::default() }
        }
        // A host with a certificate of its own may be one that no public CA should hear of.
        None => known.tls.unwrap_or(v1::IngressTls { auto_issue: true, ..Default::default() }),
    };
    let (is_issued, is_uploaded) = (tls.auto_issue, !objects.is_empty());
    let rule =
        v1::IngressRule { host: host.clone(), paths: vec![v1::IngressPath { web_ui: true, ..Default::default() }] };
    let (name, rules) = (NAME.to_owned(), vec![rule]);
    objects.push(Spec::Ingress(v1::IngressSpec {
        name,
        rules,
        tls: Some(tls),
        allowed_clients: allow,
        ..Default::default()
    }));

    let objects = objects.into_iter().map(|spec| v1::Object { spec: Some(spec) }).collect();
    let request = v1::ApplyRequest { stack: NAME.to_owned(), objects, request_id: request_id(), ..Default::default() };
    own_stack(client)?.stacks().await?.apply(request).await?;

    say!("the web UI is at https://{host}/, for {clients}");
    if is_issued {
        say!("its certificate is requested now; `warren ingress inspect {NAME}/{NAME}` shows when it is there");
    } else if !is_uploaded {
        say!("it keeps its certificate; for one from the ACME server, run `warren ui disable` first");
    }
    if settings.providers.iter().all(|provider| provider.client_id.is_empty()) {
        say!("to sign in, run `warren ui link`, or set up `warren sso enable`");
    } else if settings.ui_host != host {
        say!("for single sign-on, register the redirect URI https://{host}/signed-in with the provider");
    }
    Ok(())
}

async fn disable(client: &ClientArguments) -> Result<(), Error> {
    if session::settings(client).await?.ui_host.is_empty() {
        say!("the shared web UI is off already");
    } else {
        let objects = [ObjectKind::Ingress, ObjectKind::Certificate].map(|kind| ObjectName::new(kind, NAME)).into();
        let request = v1::DeleteObjectsRequest {
            stack: NAME.to_owned(),
            objects,
            request_id: request_id(),
            ..Default::default()
        };
        own_stack(client)?.stacks().await?.delete_objects(request).await?;
        let host = session::settings(client).await?.ui_host;
        if !host.is_empty() {
            return Err(Error::Usage(format!("an ingress of a manifest serves the web UI at {host}: remove that")));
        }
        say!("the shared web UI is off");
    }
    // Their certificates would still work at the managers.
    let pages = session::list(client).await?.into_iter().filter(|session| session.kind() == SessionKind::Page);
    session::end(client, pages.map(|session| session.id).collect()).await
}
