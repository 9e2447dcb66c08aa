//! `warren sso ...`

mod rule;

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use warren_manifest::parse;
use warren_proto::v1;

use crate::{
    client::{ClientArguments, login::CALLBACK_PORT},
    content::input::{self, text_of},
    error::Error,
    objects::session,
    output::{self, FormatArguments, printable, say},
};

/// The names that providers have unless `--name` is given.
const OF_PEOPLE: &str = "sso";
const OF_PIPELINES: &str = "ci";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Let people, or the pipelines of a CI system, sign in with an OpenID Connect provider.
    ///
    /// Run it again, with all options, to change them; that ends the provider's sessions.
    Enable(Box<ProviderArguments>),
    /// Remove a provider, and end its sessions.
    Disable {
        /// Name of the provider.
        #[arg(default_value = OF_PEOPLE)]
        name: String,
    },
    /// Show the providers with their rules, the redirect URIs to register, and the command to log in with.
    Inspect {
        #[command(flatten)]
        format: FormatArguments,
    },
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("kind").required(true).args(["client_id", "audience"]))]
pub(crate) struct ProviderArguments {
    /// URL of the provider, which has /.well-known/openid-configuration.
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// For people: the client that you have registered there.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// File with that client's secret, or - for standard input [default: a public client]
    #[arg(long, value_name = "FILE", conflicts_with = "audience")]
    client_secret_file: Option<PathBuf>,
    /// A second, public client, for `warren login --sso` [default: people sign in only to the web UI]
    #[arg(long, value_name = "ID", conflicts_with = "audience")]
    cli_client_id: Option<String>,
    /// For a CI system: the audience that its ID tokens must have.
    #[arg(long, value_name = "AUDIENCE")]
    audience: Option<String>,
    /// Who gets which role, like 'deployer:shop if groups=dev and email=*@example.com'; may be repeated.
    #[arg(long = "rule", value_name = "RULE", required = true, value_parser = rule::parse)]
    rules: Vec<v1::SignInRule>,
    /// Further scope to ask for; may be repeated [default: email, profile, and groups if a rule needs it]
    #[arg(long = "scope", value_name = "SCOPE", conflicts_with = "audience")]
    scopes: Vec<String>,
    /// Time after which a session ends, at most 7d [default: 8h for people, 1h for a CI system]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    session_ttl: Option<pbjson_types::Duration>,
    /// PEM file with the CA of the provider's certificate [default: the CAs of the managers' systems]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Name of the provider, to have several CI systems [default: sso for people, ci for a CI system]
    #[arg(long)]
    name: Option<String>,
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::Enable(arguments) => enable(*arguments, client).await?,
        Command::Disable { name } => {
            let request = v1::DeleteIdentityProviderRequest { name: name.clone() };
            client.sign_in().await?.delete_identity_provider(request).await?;
            say!("provider {} removed, and its sessions ended", printable(&name));
        }
        Command::Inspect { format } => {
            let settings = session::settings(client).await?;
            if output::print_structured(format.format, &settings)? {
                return Ok(());
            }
            if settings.providers.is_empty() {
                say!("single sign-on is off");
            }
            for (index, provider) in settings.providers.iter().enumerate() {
                if index > 0 {
                    say!("");
                }
                describe(provider, &settings, client);
            }
        }
    }
    Ok(())
}

async fn enable(arguments: ProviderArguments, client: &ClientArguments) -> Result<(), Error> {
    let ProviderArguments {
        issuer,
        client_id,
        client_secret_file,
        cli_client_id,
        audience,
        rules,
        scopes,
        session_ttl,
        ca_file,
        name,
    } = arguments;
    let name = name.unwrap_or_else(|| if audience.is_some() { OF_PIPELINES } else { OF_PEOPLE }.to_owned());
    let secret =
        client_secret_file.map(|path| text_of(path, |path| input::read(path, warren_input::MAX_FILE))).transpose()?;
    if secret.as_ref().is_some_and(|secret| secret.trim().is_empty()) {
        return Err(Error::Usage("--client-secret-file: the file is empty".to_owned()));
    }
    let provider = v1::IdentityProvider {
        name: name.clone(),
        issuer: issuer.trim_end_matches("/.well-known/openid-configuration").to_owned(),
        client_id: client_id.unwrap_or_default(),
        cli_client_id: cli_client_id.unwrap_or_default(),
        audience: audience.unwrap_or_default(),
        scopes,
        ca_certificates: ca_file.map(|path| text_of(path, warren_input::read_pem)).transpose()?.unwrap_or_default(),
        rules,
        session_ttl,
    };
    let client_secret = secret.unwrap_or_default().trim().to_owned();
    let request = v1::PutIdentityProviderRequest { provider: Some(provider), client_secret };
    // Before the change, which may end the caller's own session.
    let settings = session::settings(client).await?;
    client.sign_in().await?.put_identity_provider(request.clone()).await?;
    say!("provider {} enabled", printable(&name));
    if settings.providers.iter().any(|known| known.name == name) {
        say!("if its settings have changed, its sessions have ended");
    }
    output::fields(&usage(&request.provider.unwrap_or_default(), &settings, client));
    say!("only a sign-in can test its client and its rules: try one now");
    Ok(())
}

fn describe(provider: &v1::IdentityProvider, settings: &v1::GetSignInSettingsResponse, client: &ClientArguments) {
    let mut fields = vec![("name", provider.name.clone()), ("issuer", provider.issuer.clone())];
    fields.push(match provider.client_id.as_str() {
        "" => ("audience", provider.audience.clone()),
        client_id => ("client ID", client_id.to_owned()),
    });
    fields.extend(provider.scopes.iter().map(|scope| ("scope", scope.clone())));
    fields.extend(provider.rules.iter().map(|rule| ("rule", rule::write(rule))));
    fields.push(("sessions last", warren_spec::coarse(warren_rollout::time::span(provider.session_ttl))));
    fields.extend(usage(provider, settings, client));
    output::fields(&fields);
}

/// Returns what to register with a provider, and how to log in with it.
fn usage(
    provider: &v1::IdentityProvider,
    settings: &v1::GetSignInSettingsResponse,
    client: &ClientArguments,
) -> Vec<(&'static str, String)> {
    let manager = client.login_address(&settings.managers);
    let login = format!("warren login --sso --ca {} {manager}", settings.ca_fingerprint);
    if provider.client_id.is_empty() {
        return vec![("log in with", format!("WARREN_ID_TOKEN=... {login}"))];
    }
    let ui_host = Some(settings.ui_host.as_str()).filter(|host| !host.is_empty()).unwrap_or("UI-HOST");
    let mut fields = vec![("redirect URI", format!("https://{ui_host}/signed-in"))];
    if !provider.cli_client_id.is_empty() {
        fields.push(("CLI's client ID", provider.cli_client_id.clone()));
        fields.push(("CLI's redirect URI", format!("http://127.0.0.1:{CALLBACK_PORT}/signed-in")));
        fields.push(("log in with", login));
    }
    fields
}
