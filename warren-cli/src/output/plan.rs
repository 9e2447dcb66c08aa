//! Prints plans: what `apply`, `delete`, `stack rm` and rollbacks have changed, or would change.

use clap::Args;
use warren_proto::v1::{self, PlanAction};

use crate::{
    error::Error,
    output::{self, Format, FormatArguments, printable, say},
};

/// Options of the commands that the manager answers with a plan.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct PlanArguments {
    /// Print what would change and what follows from it, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    format: FormatArguments,
}

impl PlanArguments {
    pub(crate) fn show(self, plan: &v1::Plan) -> Result<(), Error> {
        self.show_with_notes(plan, |_| Vec::new())
    }

    /// Like [`Self::show`]. `notes` returns those of an object's effects that are printed also if it is no dry run.
    pub(crate) fn show_with_notes(
        self,
        plan: &v1::Plan,
        notes: impl Fn(&v1::PlannedObject) -> Vec<String>,
    ) -> Result<(), Error> {
        plan.objects.iter().for_each(|object| output::warn_all(&object.warnings));
        if output::print_structured(self.format.format, plan)? {
            return Ok(());
        }
        for object in &plan.objects {
            let mut lines = lines(object, self.dry_run);
            if !self.dry_run && object.action() != PlanAction::Keep {
                lines.extend(notes(object).iter().map(|note| format!("  {note}")));
            }
            lines.iter().for_each(|line| say!("{}", printable(line)));
        }
        Ok(())
    }

    /// Says, after a plan for people, what it does as a whole.
    pub(crate) fn conclude(self, subject: &str, outcome: &str) {
        if matches!(self.format.format, Format::Table) {
            say!("{subject} {}{outcome}", if self.dry_run { "would be " } else { "" });
        }
    }
}

/// Prints a table in which each row is followed by indented lines.
pub(crate) fn table_with_changes<const N: usize>(
    header: [&str; N],
    rows: impl Iterator<Item = ([String; N], Vec<String>)>,
) {
    let (rows, changes): (Vec<_>, Vec<_>) = rows.unzip();
    for (row, changes) in output::render(header, rows).iter().zip([Vec::new()].iter().chain(&changes)) {
        say!("{row}");
        for change in changes {
            say!("  {}", printable(change));
        }
    }
}

/// Describes what happens to an object: in one line, which a dry run follows with the changed fields and the effects.
pub(crate) fn lines(object: &v1::PlannedObject, dry_run: bool) -> Vec<String> {
    let name = v1::ObjectName::new(object.kind(), &object.name);
    let tense = if dry_run { "would be " } else { "" };
    let mut lines = vec![match object.action() {
        PlanAction::Create => format!("{name} {tense}created"),
        PlanAction::Update | PlanAction::Unspecified => format!("{name} {tense}updated"),
        PlanAction::Delete => format!("{name} {tense}removed"),
        PlanAction::Unchanged => format!("{name} unchanged"),
        PlanAction::Keep => return vec![format!("{name} {tense}kept: {}", object.effects.join("; "))],
        PlanAction::Absent => return Vec::new(),
    }];
    if dry_run {
        lines.extend(details(object));
    }
    lines
}

/// Returns the changed fields and the effects of an object, as indented lines.
pub(crate) fn details(object: &v1::PlannedObject) -> impl Iterator<Item = String> {
    changes(&object.changes).chain(object.effects.iter().cloned()).map(|line| format!("  {line}"))
}

/// Describes changed fields, each like `~ spec.replicas: 1 -> 2`.
pub(crate) fn changes(all: &[v1::FieldChange]) -> impl Iterator<Item = String> {
    all.iter().filter(|change| !change.redundant).map(change)
}

fn change(change: &v1::FieldChange) -> String {
    let field = if change.display_name.is_empty() { &change.field } else { &change.display_name };
    let quoted_if_empty = |value| if str::is_empty(value) { "\"\"" } else { value };
    match [&change.before, &change.after].map(|value| value.as_deref().map(quoted_if_empty)) {
        _ if change.confidential => format!("~ {field}: (not shown)"),
        [Some(before), Some(after)] => format!("~ {field}: {before} -> {after}"),
        [None, Some(after)] => format!("+ {field}: {after}"),
        [Some(before), None] => format!("- {field}: {before}"),
        [None, None] => format!("~ {field}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_shown_as_the_manager_names_them() {
        let unnamed = v1::FieldChange { field: "field".to_owned(), ..Default::default() };
        let named = v1::FieldChange { display_name: "name".to_owned(), ..unnamed.clone() };
        let redundant = v1::FieldChange { redundant: true, ..named.clone() };
        assert_eq!(Vec::from_iter(changes(&[unnamed, named, redundant])), ["~ field", "~ name"]);
    }
}
