//! What an image's configuration sets for its containers, in all forms that Docker accepts.

use oci_spec::image::Config;
use serde::Deserialize;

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
}

#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "a command must be a string or a list of strings")]
enum CommandLine {
    Word(String),
    Words(Vec<String>),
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
    use crate::runtime::json::parse;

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
}
