//! Embeds the compressed pages from `cargo xtask build-ui`.
//!
//! If these are missing or outdated, as in `cargo install`, this script builds them; if it cannot, the gateway serves a
//! page that says what to run.

use std::{
    env,
    error::Error,
    fmt::Write as _,
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
    time::SystemTime,
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// What the pages are built from.
const SOURCES: [&str; 6] =
    ["proto/warren", "ui/build.mjs", "ui/package-lock.json", "ui/package.json", "ui/src", "ui/tsconfig.json"];

fn main() -> Result<()> {
    let (workspace, out) = (fs::canonicalize("../../..")?, PathBuf::from(env::var("OUT_DIR")?));
    let mut pages = workspace.join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into())).join("ui");
    if !pages.exists() {
        // Cargo takes a path that is missing, or newer than this script's start, as changed, and would link `warren`
        // again. If the sources are read-only, that is the only harm.
        let _ = fs::create_dir_all(&pages).and_then(|()| File::open(&pages)?.set_modified(SystemTime::UNIX_EPOCH));
    }
    println!("cargo:rerun-if-changed={}", pages.display());

    // An editor's `cargo check` must not wait for npm.
    let is_development = out.starts_with(&workspace) && env::var("PROFILE")? == "debug";
    if !is_development && !is_current(&workspace, &pages) {
        let copy = out.join("copy");
        pages = copy.join("pages");
        if let Err(why) = build(&workspace, &copy) {
            println!("cargo:warning=building without the web UI, which needs Node 18 or later: {why}");
        }
    }
    Ok(fs::write(out.join("pages.rs"), embed(&pages)?)?)
}

/// Whether the pages exist, and no source is newer. Has Cargo watch the sources.
fn is_current(workspace: &Path, pages: &Path) -> bool {
    let sources = SOURCES.map(|source| workspace.join(source));
    sources.iter().for_each(|source| println!("cargo:rerun-if-changed={}", source.display()));
    let newer = Command::new("find").args(sources).arg("-newer").arg(pages.join("index.html.gz")).output();
    newer.is_ok_and(|newer| newer.status.success() && newer.stdout.is_empty())
}

/// Builds the pages into `pages` within a copy of their sources.
fn build(workspace: &Path, copy: &Path) -> Result<()> {
    if copy.exists() {
        fs::remove_dir_all(copy)?;
    }
    for source in SOURCES {
        let (from, to) = (workspace.join(source), copy.join(source));
        fs::create_dir_all(to.parent().unwrap_or(copy))?;
        run(Command::new("cp").arg("-R").args([from, to]))?;
    }
    // Where `cargo xtask setup` installs Node.
    let installed = warren_ebpf_build::cargo_home().map(|home| home.join("warren/node/bin"));
    let others = env::var_os("PATH").unwrap_or_default();
    let (path, ui) = (env::join_paths(installed.into_iter().chain(env::split_paths(&others)))?, copy.join("ui"));
    let install = ["ci", "--ignore-scripts", "--include=dev", "--no-audit", "--no-fund"];
    run(Command::new("npm").args(install).env("PATH", &path).current_dir(&ui))?;
    run(Command::new("node").args(["build.mjs", "../pages"]).env("PATH", &path).current_dir(&ui))?;
    Ok(fs::remove_dir_all(ui)?)
}

fn run(command: &mut Command) -> Result<()> {
    let program = command.get_program().display().to_string();
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(format!("{program} failed; cargo's option -vv shows why").into()),
        Err(error) => Err(format!("{program} cannot be run: {error}").into()),
    }
}

/// Returns the Rust code of a slice with each file's path and compressed content.
fn embed(pages: &Path) -> Result<String> {
    let entries = [pages.to_owned(), pages.join("assets")].into_iter().flat_map(fs::read_dir).flatten();
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    let mut files = String::new();
    for path in paths {
        if let Some(name) = path.strip_prefix(pages)?.to_str().and_then(|name| name.strip_suffix(".gz")) {
            writeln!(files, "({name:?}, include_bytes!({path:?})),")?;
        }
    }
    Ok(format!("&[{files}]"))
}
