//! Checks that every name of the last release still exists, so that programs written against it keep working.
//!
//! tests/fixtures/released-names.txt has the release's names, one a line. Today's names are derived from the
//! definitions of commands, manifests, the API and metrics. Additions never fail the test.

mod manifests;

use std::collections::BTreeSet;

use clap::{Arg, ArgAction, Command, CommandFactory as _};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind};
use warren_telemetry::table::METRICS;

use crate::{Program, manager_command, options::complete};

const RELEASED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/released-names.txt");

/// Flags whose defaults are meant to change between releases.
const MOVING_DEFAULTS: [&str; 1] = ["max-schema"];

type Names = BTreeSet<String>;

#[test]
fn every_released_name_still_exists() {
    let today = today();
    // Not `WARREN_BLESS`: updating snapshots must not accept a removal.
    if std::env::var_os("WARREN_RELEASE").is_some() {
        let text: String = today.iter().flat_map(|name| [name.as_str(), "\n"]).collect();
        std::fs::write(RELEASED, text).expect("tests/fixtures is writable");
    }
    let released = std::fs::read_to_string(RELEASED).expect("tests/fixtures/released-names.txt exists");
    assert!(!released.is_empty(), "tests/fixtures/released-names.txt is empty");
    let gone: Vec<_> = released.lines().filter(|name| !today.contains(*name)).collect();
    assert!(
        gone.is_empty(),
        "these names of the last release are gone or changed; restore them, or keep them as aliases:\n{}",
        gone.join("\n")
    );
}

fn today() -> Names {
    let mut names = Names::new();
    for mut program in [Program::command(), manager_command(), warren_agent::cli::Arguments::command()] {
        // Copies global flags to the subcommands, and numbers the positional arguments.
        program.build();
        add_command(&mut names, program.get_name(), &program);
    }
    names.extend([warren_config::DIRECTORY_VARIABLE, complete::VARIABLE].map(|variable| format!("env {variable}")));
    manifests::add(&mut names);
    add_protos(&mut names);
    for metric in METRICS {
        names.insert(format!("metric {} {}", metric.name, metric.kind));
        names.extend(metric.labels.iter().map(|label| format!("metric {} label {label}", metric.name)));
    }
    names
}

/// Adds a command and its subcommands. An alias gets the same lines as a name, so a rename that keeps the old name as
/// an alias passes.
fn add_command(names: &mut Names, path: &str, command: &Command) {
    names.insert(format!("command {path}"));
    for argument in command.get_arguments().filter(|argument| !matches!(argument.get_action(), ArgAction::Help)) {
        for spelling in spellings(argument) {
            add_argument(names, &format!("{path} {spelling}"), argument);
        }
    }
    for inner in command.get_subcommands().filter(|inner| inner.get_name() != "help") {
        for name in inner.get_all_aliases().chain([inner.get_name()]) {
            add_command(names, &format!("{path} {name}"), inner);
        }
    }
}

/// Returns the ways to write an argument: `--file`, `-f`, or `<1>` for the first positional argument.
fn spellings(argument: &Arg) -> Vec<String> {
    let longs = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
    let shorts = argument.get_short().into_iter().chain(argument.get_all_short_aliases().unwrap_or_default());
    let position = argument.get_index().map(|index| format!("<{index}>"));
    longs.map(|long| format!("--{long}")).chain(shorts.map(|short| format!("-{short}"))).chain(position).collect()
}

fn add_argument(names: &mut Names, path: &str, argument: &Arg) {
    names.insert(format!("{} {path}", if argument.is_positional() { "argument" } else { "flag" }));
    names.extend(argument.get_env().map(|variable| format!("env {path} {}", variable.to_string_lossy())));
    if !argument.get_action().takes_values() {
        return;
    }
    for value in argument.get_possible_values() {
        names.extend(value.get_name_and_aliases().map(|name| format!("value {path} {name}")));
    }
    let defaults: Vec<_> = argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    let default = defaults.join(",");
    let is_moving = argument.get_long().is_some_and(|long| MOVING_DEFAULTS.contains(&long));
    // An empty default means the same as none.
    if !default.is_empty() && !is_moving {
        names.insert(format!("default {path} {default}"));
    }
}

fn add_protos(names: &mut Names) {
    let pool = DescriptorPool::decode(warren_proto::FILE_DESCRIPTOR_SET).expect("what the build wrote");
    let is_own = |name: &str| name.starts_with("warren.");
    for message in pool.all_messages().filter(|message| is_own(message.full_name()) && !message.is_map_entry()) {
        names.insert(format!("proto message {}", message.full_name()));
        for field in message.fields() {
            let (name, number, json) = (field.full_name(), field.number(), field.json_name());
            names.insert(format!("proto field {name} = {number} {} json={json}", field_type(&field)));
        }
    }
    for enumeration in pool.all_enums().filter(|enumeration| is_own(enumeration.full_name())) {
        for value in enumeration.values() {
            names.insert(format!("proto enum {} {} = {}", enumeration.full_name(), value.name(), value.number()));
        }
    }
    let stream = |is_streaming: bool| if is_streaming { "stream " } else { "" };
    for service in pool.services().filter(|service| is_own(service.full_name())) {
        for method in service.methods() {
            let input = format!("{}{}", stream(method.is_client_streaming()), method.input().full_name());
            let output = format!("{}{}", stream(method.is_server_streaming()), method.output().full_name());
            names.insert(format!("proto method {}({input}) returns ({output})", method.full_name()));
        }
    }
}

/// Returns a field's type as in a `.proto` file, which is how `Kind` implements `Debug`.
fn field_type(field: &FieldDescriptor) -> String {
    match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            format!("map<{:?}, {:?}>", entry.map_entry_key_field().kind(), entry.map_entry_value_field().kind())
        }
        kind if field.is_list() => format!("repeated {kind:?}"),
        kind => format!("{kind:?}"),
    }
}
