//! `warren container stats`.

use clap::Args;

use crate::{
    client::ClientArguments,
    error::Error,
    output::{self, Format, FormatArguments, say},
    views::stats::{WatchArguments, table, watch},
};

#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// Only this container: name, like web-1, ID or unique ID prefix.
    container: Option<String>,
    #[command(flatten)]
    watch: WatchArguments,
    #[command(flatten)]
    format: FormatArguments,
}

pub(super) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let Arguments { container, watch: arguments, format } = arguments;
    let table_wanted = matches!(format.format, Format::Table);
    watch(client, container, &arguments, table_wanted, |nodes, screen| {
        let rows = nodes.rows();
        let print_structured = if arguments.once { output::print_structured } else { output::print_next_structured };
        match screen {
            _ if print_structured(format.format, &rows)? => {}
            Some(screen) => screen.show(&table(&rows, arguments.stacks))?,
            None => table(&rows, arguments.stacks).iter().for_each(|line| say!("{line}")),
        }
        Ok(())
    })
    .await
}
