//! `warren operator ...`

mod grant;

use std::time::Duration;

use clap::{Args, Subcommand};
use warren_manifest::parse;
use warren_proto::v1;

use crate::{
    client::{ClientArguments, all_pages},
    error::Error,
    objects::request_id,
    options::{filter::ListArguments, stack::TypedStacks},
    output::{self, FormatArguments, say},
};
use grant::GrantedRole;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create an operator, and print the command to log in with.
    ///
    /// The command contains a token that is valid for one login or, with --reusable, for any number. An admin has full
    /// access to the cluster, like root on a manager's machine through the Unix socket.
    Create(CreateOperator),
    /// Change an operator's role, stacks or expiry.
    ///
    /// A change of role or stacks ends the operator's running commands. If the operator stops being an admin, the
    /// tokens that they created are revoked.
    Update(UpdateOperator),
    /// Show your own name, role and stacks.
    Whoami {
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
    /// The join tokens and the unused or reusable login tokens that they created are revoked too.
    Rm {
        /// Names, IDs or unique ID prefixes.
        #[arg(required = true)]
        operators: Vec<String>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct CreateOperator {
    /// Unique name of the operator; events record it.
    name: String,
    /// What the operator may do.
    #[arg(long, default_value = "admin")]
    role: GrantedRole,
    #[command(flatten)]
    stacks: TypedStacks,
    /// Validity of the login token, like 2h [default: a day]
    #[arg(long, value_parser = parse::duration)]
    lifetime: Option<pbjson_types::Duration>,
    /// Time after which all of the operator's access ends, like 90d [default: never]
    #[arg(long, value_parser = parse::duration, value_name = "DURATION")]
    expires_in: Option<pbjson_types::Duration>,
    /// Keep the token valid for any number of logins until the operator expires, for CI.
    #[arg(long, requires = "expires_in", conflicts_with = "lifetime")]
    reusable: bool,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Args, Debug)]
pub(crate) struct UpdateOperator {
    /// Name, ID or unique ID prefix.
    operator: String,
    /// New role.
    #[arg(long)]
    role: Option<GrantedRole>,
    #[command(flatten)]
    stacks: TypedStacks,
    /// Let a viewer see all stacks.
    #[arg(long, conflicts_with = "stack")]
    all_stacks: bool,
    /// Time from now after which all of the operator's access ends, like 90d.
    #[arg(long, value_parser = parse::duration, value_name = "DURATION")]
    expires_in: Option<pbjson_types::Duration>,
    #[command(flatten)]
    format: FormatArguments,
}

pub(crate) async fn run(command: Command, client: &ClientArguments) -> Result<(), Error> {
    match command {
        Command::Create(arguments) => create(arguments, client).await?,
        Command::Update(arguments) => update(arguments, client).await?,
        Command::Whoami { format } => {
            let caller = client.operators().await?.get_caller(v1::GetCallerRequest {}).await?.into_inner();
            if !output::print_structured(format.format, &caller)? {
                let [role, stacks, expires] = grant::describe(caller.role(), &caller.stacks, caller.expires_at);
                output::fields(&[("name", caller.name), ("role", role), ("stacks", stacks), ("expires", expires)]);
            }
        }
        Command::Ls { list } => {
            let mut api = client.operators().await?;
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
                let [role, stacks, expires] = grant::describe(operator.role(), &operator.stacks, operator.expires_at);
                [output::short(&operator.id), operator.name.clone(), status(operator), since, role, stacks, expires]
            });
            output::table(["ID", "NAME", "STATUS", "CREATED", "ROLE", "STACKS", "EXPIRES"], rows);
        }
        Command::Rm { operators } => {
            let mut api = client.operators().await?;
            let mut outcome = Ok(());
            let mut revoked = Vec::<v1::Operator>::new();
            for operator in operators {
                let is_revoked = revoked.iter().any(|gone| gone.name == operator || gone.id.starts_with(&operator));
                match api
                    .delete_operator(v1::DeleteOperatorRequest { operator: operator.clone(), request_id: request_id() })
                    .await
                {
                    Ok(removed) => {
                        let removed = removed.into_inner();
                        say!("{operator} removed");
                        report_revoked(&operator, removed.revoked_join_tokens, &removed.invited);
                        revoked.extend(removed.invited.into_iter().filter(has_token));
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

async fn create(arguments: CreateOperator, client: &ClientArguments) -> Result<(), Error> {
    let CreateOperator { name, role, stacks: TypedStacks(stacks), lifetime, expires_in, reusable, format } = arguments;
    let (mut api, role) = (client.operators().await?, role.to_proto().into());
    let request =
        v1::CreateOperatorRequest { name, lifetime, role, stacks, expires_in, reusable, request_id: request_id() };
    let made = api.create_operator(request).await?.into_inner();
    if !output::print_structured(format.format, &made)? {
        let manager = client.login_address(&made.managers);
        // Other users of a machine can see the arguments of a command, but not its environment.
        say!("WARREN_LOGIN_TOKEN={} warren login {manager}", made.token);
    }
    Ok(())
}

async fn update(arguments: UpdateOperator, client: &ClientArguments) -> Result<(), Error> {
    let UpdateOperator { operator, role, stacks: TypedStacks(stacks), all_stacks, expires_in, format } = arguments;
    if role.is_none() && stacks.is_empty() && !all_stacks && expires_in.is_none() {
        return Err(Error::Usage("nothing to change: use --role, --stack, --all-stacks or --expires-in".to_owned()));
    }
    let role = role.map(GrantedRole::to_proto).unwrap_or_default().into();
    let request =
        v1::UpdateOperatorRequest { operator, role, stacks, all_stacks, expires_in, request_id: request_id() };
    let updated = client.operators().await?.update_operator(request).await?.into_inner();
    if !output::print_structured(format.format, &updated)? {
        let operator = updated.operator.unwrap_or_default();
        let [role, stacks, expires] = grant::describe(operator.role(), &operator.stacks, operator.expires_at);
        say!("{} updated: role {role}, stacks {stacks}, expires {expires}", operator.name);
        report_revoked(&operator.name, updated.revoked_join_tokens, &updated.invited);
    }
    Ok(())
}

/// Whether an operator's token is not used up, so that the operator is removed with its creator.
fn has_token(operator: &v1::Operator) -> bool {
    operator.reusable || operator.invited_until.is_some()
}

fn report_revoked(creator: &str, join_tokens: u32, invited: &[v1::Operator]) {
    if join_tokens > 0 {
        eprintln!("join tokens revoked: {join_tokens}");
    }
    for operator @ v1::Operator { name, .. } in invited {
        if has_token(operator) {
            eprintln!("login token of {name} revoked");
        } else {
            eprintln!("warning: {name} was created by {creator}, has logged in, and keeps access");
        }
    }
}

fn status(operator: &v1::Operator) -> String {
    match output::left(operator.invited_until.as_ref()) {
        _ if output::left(operator.expires_at.as_ref()) == Some(Duration::ZERO) => "expired".to_owned(),
        None if operator.reusable => "reusable token".to_owned(),
        None => "has logged in".to_owned(),
        Some(Duration::ZERO) => "login token expired".to_owned(),
        Some(left) => format!("login token valid for {}", warren_spec::coarse(left)),
    }
}
