//! `warren session ...`

use clap::Subcommand;
use tonic::Status;
use warren_proto::v1::{self, SessionKind};

use crate::{
    client::ClientArguments,
    error::Error,
    objects::session,
    options::filter::ListArguments,
    output::{self, printable, say},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List sessions, and links that have not been opened.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListArguments,
    },
    /// End sessions at once. Whom the provider and the rules still admit can sign in again.
    Rm {
        /// IDs, unique ID prefixes, or names, which end all sessions of that person.
        #[arg(required = true, value_name = "SESSION")]
        sessions: Vec<String>,
    },
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    let all = session::list(client).await?;
    match command {
        Command::Ls { list } => {
            let sessions = list.apply(all)?;
            if !output::print_structured(list.format(), &sessions)? {
                output::table(
                    ["ID", "NAME", "KIND", "PROVIDER", "ROLE", "CREATED", "EXPIRES"],
                    sessions.iter().map(row),
                );
            }
        }
        Command::Rm { sessions } => {
            let found: Vec<_> = sessions.iter().map(|named| find(&all, named)).collect::<Result<_, _>>()?;
            let found = found.concat();
            session::end(client, found.iter().map(|session| session.id.clone()).collect()).await?;
            for session in found {
                say!("session {} of {} ended", output::short(&session.id), printable(&session.name));
            }
        }
    }
    Ok(())
}

fn find<'a>(all: &'a [v1::Session], named: &str) -> Result<Vec<&'a v1::Session>, Error> {
    let of_name = Vec::from_iter(all.iter().filter(|session| session.name.eq_ignore_ascii_case(named)));
    let of_id = Vec::from_iter(all.iter().filter(|session| !named.is_empty() && session.id.starts_with(named)));
    match (of_name.len(), of_id.len()) {
        (1.., _) => Ok(of_name),
        (0, 1) => Ok(of_id),
        (0, 0) => Err(Status::not_found(format!("there is no session {named:?}")).into()),
        (0, _) => Err(Error::Usage(format!("{named:?} is a prefix of several session IDs: give more characters"))),
    }
}

fn row(session: &v1::Session) -> [String; 7] {
    let kind = match session.kind() {
        _ if session.unused => "unused link",
        SessionKind::Page => "web UI",
        SessionKind::Cli => "CLI",
        SessionKind::Pipeline => "pipeline",
        SessionKind::Unspecified => "unknown",
    };
    let left = output::left(session.expires_at.as_ref());
    [
        output::short(&session.id),
        session.name.clone(),
        kind.to_owned(),
        if session.provider.is_empty() { "-".to_owned() } else { session.provider.clone() },
        session::grant(session.role(), &session.stacks),
        output::ago(session.created_at.as_ref()),
        left.map_or_else(|| "expired".to_owned(), |left| format!("in {}", warren_spec::coarse(left))),
    ]
}
