//! The health check of a service.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use warren_proto::v1::{self, health_check::Check};

use crate::{
    invalid::Invalid,
    parse,
    shape::{Field as _, Irregular, shape},
    values::{Duration, FromWords, Pairs},
};

shape! {
    pub(super) struct HealthCheck for v1::HealthCheck, Irregular {
        r#type: CheckType,
        /// Port and path, like `http://:8080/health`.
        endpoint: Option<String>,
        /// Headers of an HTTP check.
        headers: Option<Pairs>,
        /// Command of an `exec` check, or what replaces that of an `image` check.
        command: Option<Vec<String>>,
        /// Default: 10s.
        interval: Option<Duration> => interval,
        /// Default: 5s.
        timeout: Option<Duration> => timeout,
        /// Consecutive failures that make a container unhealthy. Default: 3.
        retries: Option<u32> => retries,
        /// Time after the start in which failures do not count.
        start_period: Option<Duration> => start_period,
        /// Whether an unhealthy container keeps running.
        keep_unhealthy: Option<bool> => keep_unhealthy,
    }
}

#[derive(Clone, Copy, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum CheckType {
    Http,
    Https,
    Tcp,
    Grpc,
    Image,
    #[default]
    Exec,
}

impl CheckType {
    fn scheme(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::Tcp => "tcp",
            Self::Grpc => "grpc",
            Self::Image => "image",
            Self::Exec => "exec",
        }
    }
}

impl HealthCheck {
    fn at_endpoint(&self, headers: Pairs) -> Result<Check, Invalid> {
        let invalid = |why: String| Invalid::new(".endpoint", why);
        let endpoint = self.endpoint.as_deref().unwrap_or_default();
        // Checks always connect to the container itself, so the endpoint's host is ignored.
        let rest = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
        let (_, port) = rest.split_once(':').ok_or_else(|| invalid(format!("{endpoint:?} has no port")))?;
        Ok(match parse::health(&format!("{}://:{port}", self.r#type.scheme())).map_err(invalid)? {
            Check::Http(check) => Check::Http(v1::HttpCheck { headers, ..check }),
            check => check,
        })
    }
}

impl Irregular for HealthCheck {
    const PATHS: &[(&str, &str)] = &[
        (".check", ".type"),
        (".exec", ".command"),
        (".image", ".command"),
        (".http.headers", ".headers"),
        (".http", ".endpoint"),
        (".tcp", ".endpoint"),
        (".grpc", ".endpoint"),
    ];

    fn read_rest(&self, proto: &mut v1::HealthCheck) -> Result<(), Invalid> {
        let headers = self.headers.clone().unwrap_or_default();
        if !headers.is_empty() && !matches!(self.r#type, CheckType::Http | CheckType::Https) {
            return Err(Invalid::new(".headers", "headers are only for checks of type http and https"));
        }
        let command = self.command.clone().unwrap_or_default();
        proto.check = Some(match self.r#type {
            CheckType::Exec => Check::Exec(v1::ExecCheck { command }),
            CheckType::Image => Check::Image(v1::ImageCheck { command }),
            _ => self.at_endpoint(headers)?,
        });
        Ok(())
    }

    fn write_rest(&mut self, proto: v1::HealthCheck) {
        let (kind, port, path) = match proto.check {
            Some(Check::Http(http)) => {
                self.headers.write_from(&http.headers);
                (if http.tls { CheckType::Https } else { CheckType::Http }, http.port, http.path)
            }
            Some(Check::Tcp(tcp)) => (CheckType::Tcp, tcp.port, String::new()),
            Some(Check::Grpc(grpc)) if grpc.service.is_empty() => (CheckType::Grpc, grpc.port, String::new()),
            Some(Check::Grpc(grpc)) => (CheckType::Grpc, grpc.port, format!("/{}", grpc.service)),
            Some(Check::Exec(exec)) => return self.command.write_from(&exec.command),
            Some(Check::Image(image)) => {
                self.r#type = CheckType::Image;
                return self.command.write_from(&image.command);
            }
            None => return,
        };
        (self.r#type, self.endpoint) = (kind, Some(format!("{}://localhost:{port}{path}", kind.scheme())));
    }
}

/// Short form: the syntax of `--health`.
impl FromWords for HealthCheck {
    type Parsed = v1::HealthCheck;
    const EXPECTED: &str = "a map with type, endpoint or command, interval, timeout, retries and startPeriod, or http://:8080/path and the like";

    fn from_words(words: &str) -> Result<v1::HealthCheck, String> {
        Ok(v1::HealthCheck { check: Some(parse::health(words)?), ..Default::default() })
    }
}
