//! Checks which source files import which, and the names of their types.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, mem,
    path::Path,
};

use super::unit;
use crate::run::workspace;

/// A path in code, like `super::Node`.
struct Name {
    segments: Vec<String>,
    /// Whether it is in a `use` declaration.
    is_import: bool,
}

/// The names in each module's file. Modules are called `crate` and `crate::state::nodes`.
type Names = BTreeMap<String, Vec<Name>>;

/// The modules that each module uses.
type Uses = BTreeMap<String, BTreeSet<String>>;

/// Returns the first source file of each library and program.
fn crate_roots() -> Vec<String> {
    let packages = unit::packages().expect("cargo runs");
    let targets = packages.iter().flat_map(|package| package["targets"].as_array().expect("a list"));
    let targets = targets.filter(|target| target["kind"][0] == "lib" || target["kind"][0] == "bin");
    targets.map(|target| target["src_path"].as_str().expect("a path").to_owned()).collect()
}

#[test]
fn no_two_types_of_a_crate_have_the_same_name() {
    /// Type names that may be repeated: by convention they are qualified with their module, like `scheduler::Error`.
    const PER_MODULE: [&str; 4] = ["Arguments", "Command", "Error", "Options"];
    for root in crate_roots() {
        let mut modules = BTreeMap::<String, Vec<String>>::new();
        for (module, code) in sources(Path::new(&root), "crate") {
            // Only unindented lines match: a type inside a function is local, so its name may be repeated.
            for line in code.lines() {
                let mut words = line.split([' ', '<', '(', ';', ':']).skip_while(|word| is_visibility(word));
                if let (Some("struct" | "enum" | "trait" | "type"), Some(name)) = (words.next(), words.next()) {
                    modules.entry(name.to_owned()).or_default().push(module.clone());
                }
            }
        }
        modules.retain(|name, modules| modules.len() > 1 && !PER_MODULE.contains(&name.as_str()));
        assert!(modules.is_empty(), "types of {root} have the same name: {modules:#?}");
    }
}

fn is_visibility(word: &str) -> bool {
    matches!(word, "pub" | "crate)" | "super)")
}

#[test]
fn no_imports_form_a_circle() {
    for root in crate_roots() {
        // A module and its submodules may use each other. Leaving out one of these two directions at a time still shows
        // a circle that leads down into a submodule, and from there back by way of another module.
        let all = all_uses(Path::new(&root));
        let upwards = without(&all, |module, used| is_inside(used, module));
        let downwards = without(&all, is_inside);
        for circles in [upwards, downwards].map(in_circles) {
            assert!(circles.is_empty(), "files of {root} import each other in a circle: {circles:#?}");
        }
    }
}

/// Returns the modules that are in a circle, or between two.
fn in_circles(mut left: Uses) -> Uses {
    // A file that no other uses, or that uses no other, is in no circle.
    let mut before = usize::MAX;
    while left.len() < before {
        before = left.len();
        let used: BTreeSet<_> = left.values().flatten().cloned().collect();
        left.retain(|module, _| used.contains(module));
        let modules: BTreeSet<_> = left.keys().cloned().collect();
        left.values_mut().for_each(|used| used.retain(|module| modules.contains(module)));
        left.retain(|_, used| !used.is_empty());
    }
    left
}

/// Checks that no module of a program uses one that is listed above it in the table in its first source file.
#[test]
fn modules_use_only_modules_below_them() {
    // Each with fewer imports than it has, to notice if they are not found.
    let programs = [("warren-manager", "lib.rs", 200), ("warren-agent", "lib.rs", 150), ("warren-cli", "main.rs", 200)];
    for (program, root, least) in programs {
        let root = workspace().join(program).join("src").join(root);
        let list = fs::read_to_string(&root).expect("readable");
        let rows =
            list.lines().filter_map(|line| line.strip_prefix("//! | ")?.split_once(" |").map(|(names, _)| names));
        let level_of: BTreeMap<String, usize> = (0..)
            .zip(rows)
            .flat_map(|(level, names)| names.split(", ").map(move |name| (name.replace(['[', ']', '`'], ""), level)))
            .collect();
        // The crate's root is above all. A submodule may have a row of its own.
        let level = |module: &str| {
            let path: Vec<_> = module.split("::").skip(1).take(2).collect();
            let name = *path.first()?;
            let level = level_of.get(&path.join("::")).or(level_of.get(name));
            Some(*level.unwrap_or_else(|| panic!("{name} is not in the list of {}", root.display())))
        };
        let uses = uses(&root);
        let found = uses.values().flatten().count();
        assert!(found > least, "only {found} imports of {program} are found");
        for (module, used) in &uses {
            let own = level(module);
            let above = used.iter().find(|used| level(used) < own);
            assert!(above.is_none(), "{module} of {program} uses {above:?}, which is above it");
        }
    }
}

/// What two commands of the CLI share belongs in a layer below `commands`.
#[test]
fn no_command_uses_another_command() {
    let mut checked = BTreeSet::new();
    for (module, used) in uses(&workspace().join("warren-cli/src/main.rs")) {
        let Some(command) = command_of(&module) else { continue };
        // Includes `commands` itself, through which all commands can be named.
        let other = used.iter().find(|used| used.starts_with("crate::commands") && command_of(used) != Some(command));
        assert!(other.is_none(), "{module} uses {other:?}: move what they share to a layer below the commands");
        checked.insert(command.to_owned());
    }
    assert!(checked.len() > 20, "the commands of warren-cli are not read right");
}

/// Returns the command that a module of the CLI is part of: `service` for `crate::commands::service::create`.
fn command_of(module: &str) -> Option<&str> {
    module.strip_prefix("crate::commands::")?.split("::").next()
}

/// Like [`all_uses`], without a module's use of its own submodules.
fn uses(root: &Path) -> Uses {
    without(&all_uses(root), |module, used| is_inside(used, module))
}

/// Returns which other modules each module of a crate uses. Methods are not counted: those of the manager's `State` are
/// in the files of the objects that they change.
fn all_uses(root: &Path) -> Uses {
    let names: Names = sources(root, "crate").into_iter().map(|(module, code)| (module, names_in(&code))).collect();
    let mut uses = BTreeMap::new();
    for (module, found) in &names {
        let local = found.iter().filter(|name| ["crate", "super", "self"].contains(&name.segments[0].as_str()));
        let used = local.filter_map(|name| definition(&names, module, &name.segments));
        uses.insert(module.clone(), used.filter(|used| used != module).collect());
    }
    uses
}

/// Leaves out some uses. `is_left_out` gets a module, and the one that it uses.
fn without(uses: &Uses, is_left_out: impl Fn(&str, &str) -> bool) -> Uses {
    let mut uses = uses.clone();
    for (module, used) in &mut uses {
        used.retain(|used| !is_left_out(module, used));
    }
    uses
}

fn is_inside(module: &str, ancestor: &str) -> bool {
    module.strip_prefix(ancestor).is_some_and(|rest| rest.starts_with("::"))
}

/// Returns the name and the code of a module and of its submodules, without tests and comments.
fn sources(file: &Path, module: &str) -> Vec<(String, String)> {
    let text = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    // Tests may use everything.
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code: Vec<_> = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let directory = if module == "crate" { file.with_file_name("") } else { file.with_extension("") };
    let mut all = vec![(module.to_owned(), code.join("\n"))];
    for line in &code {
        let declared = line.strip_suffix(';').and_then(|line| line.split_once("mod "));
        if let Some((visibility, name)) = declared
            && (visibility.is_empty() || visibility.starts_with("pub"))
            && name != "tests"
        {
            all.extend(sources(&directory.join(format!("{name}.rs")), &format!("{module}::{name}")));
        }
    }
    all
}

/// Returns the paths in code: `a::b` and `a::c` for `a::{b, c}`.
fn names_in(code: &str) -> Vec<Name> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let (mut names, mut is_import) = (Vec::new(), false);
    // The path that is being read, whether it continues, and what precedes each open brace.
    let (mut segments, mut continues, mut outer) = (Vec::new(), false, Vec::<Vec<String>>::new());
    let mut rest = code.trim_start();
    while let Some(first) = rest.chars().next() {
        let length = match first {
            ':' if rest.starts_with("::") => 2,
            _ if is_word(first) => rest.find(|c: char| !is_word(c)).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        let (token, after) = rest.split_at(length);
        // `use a::b as c` is read as `a::b::c`, which is defined in the same place.
        let token = if is_import && token == "as" && !after.starts_with(" _") { "::" } else { token };
        match token {
            "::" => {}
            "{" if continues => outer.push(mem::take(&mut segments)),
            _ if continues && is_word(first) => segments.push(token.to_owned()),
            _ => {
                names.push(Name { segments: mem::take(&mut segments), is_import });
                match token {
                    "use" => is_import = true,
                    ";" => is_import = false,
                    "{" => outer.push(Vec::new()),
                    "}" => drop(outer.pop()),
                    _ if is_word(first) => {
                        segments = outer.last().cloned().unwrap_or_default();
                        segments.push(token.to_owned());
                    }
                    _ => {}
                }
            }
        }
        continues = token == "::";
        rest = after.trim_start();
    }
    names.retain(|name| name.segments.len() > 1);
    names
}

/// Returns the module that defines what a path in the module `at` names, following re-exports; `None` if that is
/// another crate of the workspace.
fn definition(names: &Names, at: &str, path: &[String]) -> Option<String> {
    let [name, rest @ ..] = path else { return Some(at.to_owned()) };
    let inner = format!("{at}::{name}");
    match name.as_str() {
        "crate" => definition(names, "crate", rest),
        "self" => definition(names, at, rest),
        "super" => definition(names, at.rsplit_once("::").map_or(at, |(parent, _)| parent), rest),
        _ if name.starts_with("warren_") => None,
        _ if names.contains_key(&inner) => definition(names, &inner, rest),
        _ => {
            let mut imports = names[at].iter().filter(|found| found.is_import).map(|found| &found.segments);
            // A macro may import a name from its own module.
            let import = imports.find(|it| it.last() == Some(name) && it[0] != *name && it.join("::") != inner);
            import.map_or_else(|| Some(at.to_owned()), |import| definition(names, at, import))
        }
    }
}
