//! What an image's configuration sets for its containers, in all forms that Docker accepts.

use std::time::Duration;

use oci_spec::image::Config;
use serde::Deserialize;
use serde_json::Value;
use warren_proto::v1::{self, health_check::Check};

/// Shortest duration in a health check that Docker accepts.
const MIN_DURATION: Duration = Duration::from_millis(1);

/// The fields of `config` that containers use, for [`super::json::parse`]. Others may have any form.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ImageDefaults {
    user: String,
    env: Vec<Option<String>>,
    entrypoint: Option<CommandLine>,
    cmd: Option<CommandLine>,
    #[serde(rename = "workingdir")]
    working_dir: Option<String>,
    #[serde(rename = "stopsignal")]
    stop_signal: Option<String>,
    // Not typed: most services do not use it, and must run whatever it contains.
    healthcheck: Value,
}

#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "a command must be a string or a list of strings")]
enum CommandLine {
    Word(String),
    Words(Vec<String>),
}

impl ImageDefaults {
    /// Returns the image's `HEALTHCHECK`. What is missing or invalid is not set.
    pub(super) fn health_check(&self) -> v1::HealthCheck {
        let test = Vec::<String>::deserialize(&self.healthcheck["test"]).unwrap_or_default();
        // Docker does not pass the image's `SHELL` on to containers, so checks are written for this one.
        let shell = ["/bin/sh", "-c"].map(str::to_owned);
        let command = match test.split_first().filter(|(_, command)| !command.is_empty()) {
            Some((kind, command)) if kind == "CMD" => Some(command.to_vec()),
            Some((kind, command)) if kind == "CMD-SHELL" => Some([shell.as_slice(), command].concat()),
            _ => None,
        };
        let number = |key: &str| self.healthcheck[key].as_u64();
        let duration = |key| number(key).map(Duration::from_nanos).filter(|it| *it >= MIN_DURATION).map(Into::into);
        v1::HealthCheck {
            check: command.map(|command| Check::Image(v1::ImageCheck { command })),
            interval: duration("interval"),
            timeout: duration("timeout"),
            retries: number("retries").map_or(0, |retries| retries.try_into().unwrap_or(u32::MAX)),
            start_period: duration("startperiod"),
            keep_unhealthy: false,
        }
    }
}

impl CommandLine {
    fn words(self) -> Vec<String> {
        match self {
            Self::Word(word) => vec![word],
            Self::Words(words) => words,
        }
    }
}

impl From<ImageDefaults> for Config {
    fn from(image: ImageDefaults) -> Self {
        let user = match image.user.split_once(':') {
            Some((user, "")) => user.to_owned(),
            Some(("", group)) => format!("0:{group}"),
            _ => image.user,
        };
        // The runtime refuses a variable without a name or a value.
        let env = image.env.into_iter().flatten().filter(|variable| variable.find('=').is_some_and(|at| at > 0));
        let mut config = Self::default();
        config.set_user(Some(user));
        config.set_env(Some(env.collect()));
        // `ENTRYPOINT [""]` removes the entrypoint of the base image.
        config.set_entrypoint(image.entrypoint.map(CommandLine::words).filter(|words| *words != [""]));
        config.set_cmd(image.cmd.map(CommandLine::words));
        config.set_working_dir(image.working_dir);
        config.set_stop_signal(image.stop_signal);
        config
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json::parse;

    #[test]
    fn unusual_forms_mean_what_the_usual_ones_do() {
        let unusual = json!({
            "user": "1000:", "ENV": ["A=b", "UNSET", "=x", null], "entryPoint": [""], "cmd": "/app", "workingDir": "/w",
            "stopsignal": "QUIT", "Volumes": { "/v": null }, "Labels": { "a": null }, "ExposedPorts": [],
        });
        let read = Config::from(parse::<ImageDefaults>(unusual.to_string().as_bytes()).expect("valid"));
        let usual =
            json!({ "User": "1000", "Env": ["A=b"], "Cmd": ["/app"], "WorkingDir": "/w", "StopSignal": "QUIT" });
        assert_eq!(json!(read), usual);
        assert!(parse::<ImageDefaults>(br#"{"user":1000}"#).is_err(), "it must not run as root");
    }

    #[test]
    fn the_health_check_is_read_as_docker_reads_it() {
        let runs = |command: &[&str]| json!({ "image": { "command": command } });
        for (check, expected) in [
            (json!({ "Test": ["CMD-SHELL", "a b"] }), runs(&["/bin/sh", "-c", "a b"])),
            (json!({ "Test": ["CMD", "a", "b"], "Interval": 30 }), runs(&["a", "b"])),
            (json!({ "Test": ["NONE"], "StartPeriod": 2_000_000_000 }), json!({ "startPeriod": "2s" })),
            (json!({ "Test": ["CMD"], "Timeout": -1, "Retries": 2 }), json!({ "retries": 2 })),
            (json!("none"), json!({})),
        ] {
            let config = json!({ "Healthcheck": check, "Shell": ["bash", "-c"] }).to_string();
            assert_eq!(json!(parse::<ImageDefaults>(config.as_bytes()).expect("valid").health_check()), expected);
        }
    }
}
