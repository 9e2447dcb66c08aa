//! The list of commands in `warren --help`, grouped by task.
//!
//! Only the layout of the help changes. Manual pages and completion read the commands themselves.

use clap::Command;

/// Each heading with the names of its commands. A command that this build lacks, like `up` without the feature `node`,
/// is left out.
pub(crate) const GROUPS: [(&str, &[&str]); 6] = [
    ("Run applications", &["compose", "apply", "delete", "export", "stack", "service", "job"]),
    ("Manage objects", &["container", "image", "secret", "config", "volume", "ingress", "certificate"]),
    ("Find out what is wrong", &["problems", "why", "incident", "top", "events", "ui"]),
    ("Manage the cluster", &["up", "cluster", "node", "backup", "notifier"]),
    ("Manage access", &["login", "logout", "operator", "sso", "session"]),
    ("Other commands", &["schema", "completion", "version", "help"]),
];

/// Makes the help of `program` list its commands under the headings of [`GROUPS`].
pub(crate) fn with_groups(program: Command) -> Command {
    let outline = outline(&program);
    let width = outline.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();
    let heading_style = *program.get_styles().get_header();
    let name_style = *program.get_styles().get_literal();

    let mut lines = Vec::new();
    for (heading, names) in GROUPS {
        lines.push(format!("{heading_style}{heading}:{heading_style:#}"));
        for command in names.iter().filter_map(|name| outline.find_subcommand(name)) {
            let name = command.get_name();
            let summary = command.get_about().cloned().unwrap_or_default();
            lines.push(format!("  {name_style}{name:width$}{name_style:#}  {summary}"));
        }
        lines.push(String::new());
    }
    let groups = lines.join("\n");
    program.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}\n\
         {heading_style}Options:{heading_style:#}\n{{options}}{{after-help}}"
    ))
}

/// Returns the names and summaries of a program's commands, including `help`.
///
/// clap adds `help` when a command is built. Building the program itself would walk all its options at every start.
fn outline(program: &Command) -> Command {
    let commands = program.get_subcommands().map(|command| {
        Command::new(command.get_name().to_owned()).about(command.get_about().cloned().unwrap_or_default())
    });
    let mut outline = Command::new(program.get_name().to_owned()).subcommands(commands);
    outline.build();
    outline
}
