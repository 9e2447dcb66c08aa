//! `warren operator ...`

use std::time::Duration;

use clap::Subcommand;
use warren_manifest::parse;
use warren_proto::v1;

use crate::{
    client::{ClientArguments, all_pages},
    error::Error,
    filter::ListArguments,
    output::{self, FormatArguments, say},
};

/// First schema in which tokens are revoked with the operator who created them.
const REVOKING_SCHEMA: u32 = 17;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create an operator, and print the command to log in with.
    ///
    /// The command contains a token that is valid for one login. An operator has full access to the cluster, like root
    /// on a manager's machine through the Unix socket.
    Create {
        /// Unique name of the operator; events record it.
        name: String,
        /// Validity of the login token, like 2h [default: a day]
        #[arg(long, value_parser = parse::duration)]
        lifetime: Option<pbjson_types::Duration>,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// List operators.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListArguments,
    },
    /// Remove operators and revoke their certificates.
    ///
    /// The join tokens and unused login tokens that they created are revoked too.
    Rm {
        /// Names, IDs or unique ID prefixes.
        #[arg(required = true)]
        operators: Vec<String>,
    },
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    let mut api = client.operators().await?;
    match command {
        Command::Create { name, lifetime, format } => {
            let made = api.create_operator(v1::CreateOperatorRequest { name, lifetime }).await?.into_inner();
            if output::print_structured(format.format, &made)? {
                return Ok(());
            }
            let manager = made.managers.first().map_or("HOST:7443", String::as_str);
            // Other users of a machine can see the arguments of a command, but not its environment.
            say!("WARREN_LOGIN_TOKEN={} warren login {manager}", made.token);
        }
        Command::Ls { list } => {
            let operators = all_pages(async |page_token| {
                let page =
                    api.list_operators(v1::ListOperatorsRequest { page_size: 0, page_token }).await?.into_inner();
                Ok((page.operators, page.next_page_token))
            })
            .await?;
            let operators = list.apply(operators)?;
            if output::print_structured(list.format(), &operators)? {
                return Ok(());
            }
            let rows = operators.iter().map(|operator| {
                let since = output::ago(operator.created_at.as_ref());
                [output::short(&operator.id), operator.name.clone(), status(operator), since]
            });
            output::table(["ID", "NAME", "STATUS", "CREATED"], rows);
        }
        Command::Rm { operators } => {
            let info = client.cluster().await?.get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner();
            if info.schema < REVOKING_SCHEMA {
                eprintln!(
                    "warning: until all managers are upgraded, the tokens that an operator created stay valid: run \
                     `warren cluster token rotate`, and remove the operators that they invited"
                );
            }
            let mut outcome = Ok(());
            let mut revoked = Vec::<v1::Operator>::new();
            for operator in operators {
                let is_revoked = revoked.iter().any(|gone| gone.name == operator || gone.id.starts_with(&operator));
                match api.delete_operator(v1::DeleteOperatorRequest { operator: operator.clone() }).await {
                    Ok(removed) => {
                        let removed = removed.into_inner();
                        report_removal(&operator, &removed);
                        revoked.extend(removed.invited.into_iter().filter(|invited| invited.invited_until.is_some()));
                    }
                    Err(status) if is_revoked && status.code() == tonic::Code::NotFound => say!("{operator} removed"),
                    Err(status) => outcome = outcome.and(Err(status.into())),
                }
            }
            return outcome;
        }
    }
    Ok(())
}

fn report_removal(operator: &str, removed: &v1::DeleteOperatorResponse) {
    say!("{operator} removed");
    if removed.revoked_join_tokens > 0 {
        eprintln!("join tokens revoked: {}", removed.revoked_join_tokens);
    }
    for v1::Operator { name, invited_until, .. } in &removed.invited {
        match invited_until {
            Some(_) => eprintln!("login token of {name} revoked"),
            None => eprintln!("warning: {name} was created by {operator}, has logged in, and keeps access"),
        }
    }
}

fn status(operator: &v1::Operator) -> String {
    match output::left(operator.invited_until.as_ref()) {
        None => "has logged in".to_owned(),
        Some(Duration::ZERO) => "login token expired".to_owned(),
        Some(left) => format!("login token valid for {}", warren_spec::coarse(left)),
    }
}
