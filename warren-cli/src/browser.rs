//! Opens a link in the user's browser.

use std::{env, process::Stdio};

use tokio::process::Command;

use crate::output;

/// What decides which browser can be opened.
#[derive(Debug)]
pub(crate) struct Desktop {
    /// `BROWSER`: commands separated by colons, in which `%s` stands for the link.
    browsers: String,
    pub(crate) has_display: bool,
    is_sudo: bool,
}

/// The program that opens the default browser.
const OPENER: &str = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };

/// Browsers that cannot show the pages.
const TEXT_BROWSERS: [&str; 6] = ["elinks", "links", "links2", "lynx", "w3m", "www-browser"];

impl Desktop {
    pub(crate) fn current() -> Self {
        let is_set = |name: &str| env::var_os(name).is_some_and(|value| !value.is_empty());
        Self {
            browsers: env::var("BROWSER").unwrap_or_default(),
            has_display: match cfg!(target_os = "macos") {
                true => !is_set("SSH_CONNECTION"),
                false => is_set("DISPLAY") || is_set("WAYLAND_DISPLAY"),
            },
            is_sudo: rustix::process::geteuid().is_root() && (is_set("SUDO_USER") || is_set("DOAS_USER")),
        }
    }

    /// Opens a link without waiting for the browser. Returns whether there is a browser to try.
    pub(crate) fn open(&self, link: &str) -> bool {
        let commands = self.commands(link);
        let has_browser = !commands.is_empty();
        if has_browser {
            tokio::spawn(run_until_success(commands));
        }
        has_browser
    }

    /// Returns the commands to try, in order.
    fn commands(&self, link: &str) -> Vec<Command> {
        if self.is_sudo {
            return Vec::new();
        }
        // `BROWSER` needs no display: remote editors set it to a program that opens the link on the user's machine.
        let lines = self.browsers.split(':').chain(self.has_display.then_some(OPENER));
        lines.filter_map(|line| command(line, link)).collect()
    }
}

fn command(line: &str, link: &str) -> Option<Command> {
    let is_text = |program: &str| program.rsplit('/').next().is_some_and(|name| TEXT_BROWSERS.contains(&name));
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().filter(|program| !is_text(program))?);
    command.args(words.map(|word| word.replace("%s", link))).args((!line.contains("%s")).then_some(link));
    // xdg-open would try the skipped browsers. In its own process group, the browser survives Ctrl-C.
    command.env_remove("BROWSER").process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    Some(command)
}

async fn run_until_success(commands: Vec<Command>) {
    for mut command in commands {
        // A browser that a signal has ended did open.
        if command.status().await.is_ok_and(|status| matches!(status.code(), Some(0) | None)) {
            return;
        }
    }
    output::warn("cannot start a browser: open the link yourself, or set BROWSER");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_graphical_browsers_are_opened_and_none_under_sudo() {
        let lines = |browsers: &str, has_display, is_sudo| -> Vec<String> {
            let line = |command: &std::process::Command| {
                let words = [command.get_program()].into_iter().chain(command.get_args());
                words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
            };
            let desktop = Desktop { browsers: browsers.to_owned(), has_display, is_sudo };
            desktop.commands("LINK").iter().map(Command::as_std).map(line).collect()
        };
        assert_eq!(lines("/usr/bin/lynx", true, false), [format!("{OPENER} LINK")]);
        assert_eq!(lines("w3m:chromium --app=%s::firefox", false, false), ["chromium --app=LINK", "firefox LINK"]);
        assert!(lines("", false, false).is_empty());
        assert!(lines("firefox", true, true).is_empty());
    }
}
