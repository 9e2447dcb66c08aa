//! `warren secret ...` and `warren config ...`: small files for containers. A secret's value is read from a file or
//! stdin, never from the command line, where everybody on the machine could read it.

use std::{
    io::{self, Write as _},
    path::PathBuf,
};

use clap::Subcommand;
use warren_manifest::parse;
use warren_proto::v1::{self, SecretKind};
use warren_spec::MAX_SECRET;

use crate::{
    client::{AllStacks, ClientArguments, qualified},
    content::input,
    error::Error,
    objects::{request_id, secret::list},
    options::{complete, filter::ListArguments},
    output::{self, FormatArguments, say},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a secret or config from a file.
    Create {
        /// Name of the secret or config.
        name: String,
        /// File with the value; - is stdin.
        file: PathBuf,
        /// Label, as NAME=VALUE; may be repeated.
        #[arg(long, value_parser = parse::pair)]
        label: Vec<(String, String)>,
    },
    /// List secrets or configs, without their values.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListArguments,
        #[command(flatten)]
        stacks: AllStacks,
    },
    /// Show a secret or config, with or without its value.
    Inspect {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::secrets())]
        name: String,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Replace the value of a secret or config.
    Update {
        /// Name, ID or unique ID prefix.
        #[arg(add = complete::secrets())]
        name: String,
        /// File with the new value; - is stdin.
        file: PathBuf,
    },
    /// Remove secrets or configs. Fails for those that a service uses.
    Rm {
        /// Names, IDs or unique ID prefixes.
        #[arg(required = true, add = complete::secrets())]
        names: Vec<String>,
    },
}

/// Reads a value. Also returns a warning about stray bytes, to be shown once the value is stored.
fn read(kind: SecretKind, file: PathBuf) -> Result<(Vec<u8>, Option<String>), Error> {
    /// For a value that is barely too large, the manager says by how much.
    const MARGIN: usize = 4096;
    match input::read(&file, MAX_SECRET + MARGIN) {
        Ok(value) => {
            let warning = warren_manifest::stray_bytes(kind, &value);
            Ok((value, warning))
        }
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            Err(Error::Usage(format!("data: is longer than the limit of {MAX_SECRET} bytes")))
        }
        Err(source) => Err(Error::File { path: file, source }),
    }
}

pub(crate) async fn run(which: SecretKind, command: Command, client: &ClientArguments) -> Result<(), Error> {
    let mut api = client.secrets().await?;
    let kind = i32::from(which);
    match command {
        Command::Create { name, file, label } => {
            let (data, warning) = read(which, file)?;
            let labels = label.into_iter().collect();
            let stack = client.stack().to_proto();
            let request = v1::CreateSecretRequest { stack, kind, name, labels, data, request_id: request_id() };
            let made = api.create_secret(request).await?.into_inner().secret.unwrap_or_default();
            say!("{}", made.id);
            if let Some(warning) = warning {
                output::warn(&warning);
            }
        }
        Command::Ls { list: wanted, stacks } => {
            let secrets = wanted.apply(list(&client.across(stacks), which).await?)?;
            if output::print_structured(wanted.format(), &secrets)? {
                return Ok(());
            }
            let row = |secret: &v1::Secret| {
                [
                    output::short(&secret.id),
                    secret.name.clone(),
                    secret.sequence.to_string(),
                    secret.size_bytes.to_string(),
                    output::ago(secret.updated_at.as_ref()),
                ]
            };
            let rows = secrets.iter().map(|secret| (secret.stack.as_str(), row(secret)));
            output::table_by_stack(stacks.all_stacks, ["ID", "NAME", "SEQUENCE", "BYTES", "UPDATED"], rows);
        }
        Command::Inspect { name, format } => {
            let request = v1::GetSecretByNameRequest { kind, secret: client.qualify(&name) };
            let secret = api.get_secret_by_name(request).await?.into_inner().secret.unwrap_or_default();
            if output::print_structured(format.format, &secret)? {
                return Ok(());
            }
            output::fields(&[
                ("id", secret.id),
                ("name", qualified(&secret.stack, &secret.name)),
                ("labels", output::pairs(&secret.labels)),
                ("value", format!("sequence {}, {} bytes", secret.sequence, secret.size_bytes)),
                ("created", output::ago(secret.created_at.as_ref())),
                ("updated", output::ago(secret.updated_at.as_ref())),
            ]);
            if !secret.data.is_empty() {
                say!("");
                io::stdout().lock().write_all(&secret.data)?;
            }
        }
        Command::Update { name, file } => {
            let (data, warning) = read(which, file)?;
            let request = v1::GetSecretByNameRequest { kind, secret: client.qualify(&name) };
            let known = api.get_secret_by_name(request).await?.into_inner().secret.unwrap_or_default();
            let request = v1::UpdateSecretRequest { kind, secret: known.id, data, request_id: request_id() };
            let updated = api.update_secret(request).await?.into_inner();
            let secret = updated.secret.unwrap_or_default();
            let outcome = if secret.sequence == known.sequence { "unchanged" } else { "updated" };
            say!("{} {outcome} (sequence {})", secret.name, secret.sequence);
            // Scripts read the one line on stdout.
            for (effect, services) in
                [("restarting", updated.restarted_services), ("signalling", updated.signalled_services)]
            {
                for service in services {
                    eprintln!("{effect} service {}", output::printable(&service));
                }
            }
            if let Some(warning) = warning {
                output::warn(&warning);
            }
        }
        Command::Rm { names } => {
            let mut outcome = Ok(());
            for name in names {
                let request = v1::DeleteSecretRequest { kind, secret: client.qualify(&name), request_id: request_id() };
                match api.delete_secret(request).await {
                    Ok(_) => say!("{name} removed"),
                    Err(status) => outcome = outcome.and(Err(status.into())),
                }
            }
            return outcome;
        }
    }
    Ok(())
}
