//! Health checks with Docker's rules, which build on the image's `HEALTHCHECK`.

use std::time::Duration;

use warren_proto::v1::{self, health_check::Check};

use crate::network::listeners;

/// Docker's default of both interval and timeout.
const DEFAULT: Duration = Duration::from_secs(30);
/// Docker's interval in the start period.
pub(super) const START_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which listeners are read before the first check.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Fills in what a check of the type `image` leaves to the image; `None` if neither has a command. Other checks, and
/// those that are resolved already, stay as they are.
pub(crate) fn resolve(own: v1::HealthCheck, of_image: &v1::HealthCheck) -> Option<v1::HealthCheck> {
    let check = match &own.check {
        Some(Check::Image(image)) if image.command.is_empty() => Some(of_image.check.clone()?),
        Some(Check::Image(_)) => own.check,
        _ => return Some(own),
    };
    let set = |duration: Option<pbjson_types::Duration>| duration.filter(|it| *it != Duration::ZERO.into());
    Some(v1::HealthCheck {
        check,
        interval: set(own.interval).or(of_image.interval).or(Some(DEFAULT.into())),
        timeout: set(own.timeout).or(of_image.timeout).or(Some(DEFAULT.into())),
        retries: if own.retries == 0 { of_image.retries } else { own.retries },
        start_period: set(own.start_period).or(of_image.start_period),
        keep_unhealthy: own.keep_unhealthy,
    })
}

/// Waits until the container of process `pid` listens on a port, or Docker could have checked it for the first time.
/// A command that comes before the entrypoint may create files as root that the server then cannot open.
pub(super) async fn await_start(pid: u32, interval: Duration) {
    let is_silent = move || listeners(pid, None).is_ok_and(|found| found.is_empty());
    let listens = async {
        while tokio::task::spawn_blocking(is_silent).await.unwrap_or(false) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(interval.min(START_INTERVAL), listens).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_setting_comes_from_the_service_then_the_image_then_docker() {
        let check = |fields: &str| serde_json::from_str::<v1::HealthCheck>(&format!("{{{fields}}}")).expect(fields);
        let image = r#""image": {"command": ["a"]}, "interval": "3s", "retries": 7, "startPeriod": "9s""#;
        for (own, of_image, expected) in [
            (r#""image": {}, "interval": "1s""#, "", None),
            (r#""tcp": {}"#, image, Some(r#""tcp": {}"#)),
            (
                r#""image": {}, "interval": "1s", "startPeriod": "0s""#,
                image,
                Some(r#""image":{"command":["a"]}, "interval":"1s", "timeout":"30s", "retries":7, "startPeriod":"9s""#),
            ),
            (
                r#""image": {"command": ["b"]}, "retries": 1"#,
                r#""image": {"command": ["a"]}, "timeout": "2s", "retries": 7"#,
                Some(r#""image": {"command": ["b"]}, "interval": "30s", "timeout": "2s", "retries": 1"#),
            ),
        ] {
            let resolved = resolve(check(own), &check(of_image));
            assert_eq!(resolved, expected.map(check), "{own}");
            assert_eq!(resolved.clone().and_then(|it| resolve(it, &check(""))), resolved);
        }
    }
}
