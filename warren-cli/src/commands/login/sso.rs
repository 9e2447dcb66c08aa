//! `warren login --sso`: with the ID token of a pipeline, or with a browser that returns to this machine (RFC 8252).

use std::{
    collections::HashMap,
    env, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};
use tonic::{Status, transport::Channel};
use warren_pki::{Dialer, Fingerprint, Request};
use warren_proto::v1::{self, complete_sign_in_request::Proof, sign_in_client::SignInClient};

use crate::{
    browser::Desktop,
    client::login::{self, CALLBACK_PORT, Login},
    content::input::{self, text_of},
    error::Error,
    objects::session,
    output::{printable, say},
};

/// How long a person may take at the provider.
const TIMEOUT: Duration = Duration::from_mins(10);
/// The longest head of a browser's request, in bytes. It has the cookies of all servers on this machine.
const MAX_HEAD: u64 = 64 << 10;

#[derive(Args, Debug)]
#[command(next_help_heading = "Single sign-on")]
pub(super) struct SsoArguments {
    /// Sign in with the cluster's identity provider: in a browser, or with a CI system's token in WARREN_ID_TOKEN.
    #[arg(long)]
    pub(super) sso: bool,
    /// Fingerprint of the cluster's CA, from `warren sso inspect` [default: the CA of the last login]
    #[arg(long, value_name = "FINGERPRINT", requires = "sso")]
    ca: Option<Fingerprint>,
    /// File with a CI system's ID token, or - for standard input.
    #[arg(long, value_name = "FILE", requires = "sso")]
    id_token_file: Option<PathBuf>,
    /// Port on 127.0.0.1 that the browser returns to; the provider must know it.
    #[arg(long, default_value_t = CALLBACK_PORT, requires = "sso")]
    port: u16,
    /// Print the link without opening a browser.
    #[arg(long, requires = "sso")]
    no_browser: bool,
}

/// The managers to try, each with the way in which it is recognised.
struct Managers(Vec<(String, Dialer)>);

/// `previous` is the login that the directory has.
pub(super) async fn login(
    arguments: &SsoArguments,
    address: Option<&str>,
    previous: Option<Login>,
    directory: &Path,
) -> Result<(), Error> {
    let managers = Managers::new(address, arguments.ca, previous)?;
    let id_token = match &arguments.id_token_file {
        Some(path) => Some(text_of(path.clone(), |path| input::read(path, warren_input::MAX_FILE))?),
        None => env::var("WARREN_ID_TOKEN").ok(),
    };
    let proof = match id_token {
        // In a pipeline, nobody would open a browser.
        Some(token) if token.trim().is_empty() => return Err(Error::Usage("the ID token is empty".to_owned())),
        Some(token) => Proof::IdToken(token),
        None => Proof::Authorization(authorize(arguments, &managers).await?),
    };

    // Anew, since a connection without a certificate lasts for only a minute.
    let (address, mut manager) = managers.connect().await?;
    let own = Request::new()?;
    let request = v1::CompleteSignInRequest { certificate_request: own.pem().to_owned(), proof: Some(proof) };
    let opened = manager.complete_sign_in(request).await?.into_inner();
    login::store(directory, &own, &opened.certificate, &opened.authorities, opened.managers, address)?;

    let session = opened.session.unwrap_or_default();
    let lasts = warren_spec::coarse(
        crate::output::left(session.expires_at.as_ref()).unwrap_or_default() + Duration::from_secs(5),
    );
    say!("logged in as {}, {}, for {lasts}", printable(&session.name), session::grant(session.role(), &session.stacks));
    Ok(())
}

impl Managers {
    fn new(address: Option<&str>, ca: Option<Fingerprint>, previous: Option<Login>) -> Result<Self, Error> {
        let first_time = || {
            Error::Usage("the first login needs --ca and an address: ask an admin for the command that `warren sso inspect` prints".to_owned())
        };
        let addresses = match (address, &previous) {
            (Some(address), _) => vec![address.to_owned()],
            (None, Some(previous)) => previous.managers.clone(),
            (None, None) => return Err(first_time()),
        };
        let mut managers = Vec::new();
        for address in addresses {
            let dialer = match (ca, &previous) {
                (Some(ca), _) => Dialer::pinned(&address, ca)?,
                (None, Some(previous)) => Dialer::anonymous(&address, &previous.credentials.authorities())?,
                (None, None) => return Err(first_time()),
            };
            managers.push((address, dialer));
        }
        Ok(Self(managers))
    }

    async fn connect(&self) -> Result<(&str, SignInClient<Channel>), Error> {
        let mut failure = Error::NoManagerKnown;
        for (address, dialer) in &self.0 {
            match dialer.connect().await {
                Ok(channel) => return Ok((address, SignInClient::new(channel))),
                Err(error) => failure = Error::NotJoined { manager: address.clone(), why: warren_pki::reason(&error) },
            }
        }
        Err(failure)
    }
}

/// Sends a browser to the provider, and returns what it comes back with.
async fn authorize(arguments: &SsoArguments, managers: &Managers) -> Result<v1::AuthorizationResponse, Error> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, arguments.port)).await;
    let listener = listener.map_err(|source| Error::Listen { port: arguments.port, source })?;
    let redirect_uri = format!("http://{}/signed-in", listener.local_addr()?);
    let request = v1::BeginSignInRequest { redirect_uri: redirect_uri.clone() };
    let begun = managers.connect().await?.1.begin_sign_in(request).await?.into_inner();

    eprintln!("To sign in, open this link in a browser on this machine:\n{}", printable(&begun.url));
    if !arguments.no_browser {
        Desktop::current().open(&begun.url);
    }
    let returned = tokio::time::timeout(TIMEOUT, wait_for_browser(&listener, &begun.state)).await;
    let mut parameters =
        returned.map_err(|_| Status::deadline_exceeded("the browser has not returned in 10 minutes"))??;

    let mut take = |name: &str| parameters.remove(name).unwrap_or_default();
    match take("code") {
        code if code.is_empty() => {
            let why = [take("error"), take("error_description")].join(" ");
            Err(Status::permission_denied(format!("the identity provider has refused the sign-in: {}", why.trim()))
                .into())
        }
        code => Ok(v1::AuthorizationResponse { code, issuer: take("iss"), redirect_uri, verifier: begun.verifier }),
    }
}

/// Returns the parameters of the first request that has this `state`. Any web site can send a browser here.
async fn wait_for_browser(listener: &TcpListener, state: &str) -> io::Result<HashMap<String, String>> {
    // Browsers open connections ahead, and leave some unused.
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => connections.push(answer(accepted?.0, state)),
            Some(answered) = connections.next() => {
                if let Ok(Some(parameters)) = answered {
                    return Ok(parameters);
                }
            }
        }
    }
}

async fn answer(mut stream: TcpStream, state: &str) -> io::Result<Option<HashMap<String, String>>> {
    let mut lines = BufReader::new((&mut stream).take(MAX_HEAD)).lines();
    let first = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}

    let query = first.strip_prefix("GET /signed-in?").and_then(|rest| rest.split(' ').next()).unwrap_or_default();
    let parameters: HashMap<_, _> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
    let is_ours = parameters.get("state").is_some_and(|returned| returned == state);
    let (status, text) = match is_ours {
        true => ("200 OK", "You can close this tab, and return to the terminal."),
        false => ("400 Bad Request", "This is not the sign-in that `warren login` waits for."),
    };
    let head = format!("HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nCache-Control: no-store\r\nConnection: close");
    stream.write_all(format!("{head}\r\n\r\n{text}\n").as_bytes()).await?;
    Ok(is_ours.then_some(parameters))
}
