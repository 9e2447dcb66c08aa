//! Validates the health check of a service.

use warren_proto::v1::{self, health_check::Check};

use super::{Invalid, MAX_TEXT, MAX_TIMEOUT, invalid};
use crate::messages::convert;

pub(super) fn check(check: &v1::HealthCheck) -> Result<(), Invalid> {
    let field = |name: &str| format!("spec.container.health_check.{name}");
    let port = |kind: &str, port: u32| match port {
        1..=65535 => Ok(()),
        _ => invalid(field(&format!("{kind}.port")), format!("{port} is not between 1 and 65535")),
    };
    match &check.check {
        None => return invalid(field("check"), "is missing: http, tcp, exec, grpc or image"),
        Some(Check::Http(http)) => {
            port("http", http.port)?;
            let plain = |text: &str| text.bytes().all(|byte| (0x21..0x7f).contains(&byte));
            if !http.path.is_empty() && (!http.path.starts_with('/') || !plain(&http.path)) {
                return invalid(field("http.path"), format!("{:?} is not a path of a URL", http.path));
            }
            let is_token =
                |name: &str| !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
            let bad = |(name, value): &(&String, &String)| !is_token(name) || value.contains(|c: char| c.is_control());
            if let Some((name, _)) = http.headers.iter().find(bad) {
                return invalid(field("http.headers"), format!("{name:?} or its value is not valid in an HTTP header"));
            }
        }
        Some(Check::Tcp(tcp)) => port("tcp", tcp.port)?,
        Some(Check::Grpc(grpc)) => port("grpc", grpc.port)?,
        Some(Check::Exec(exec)) => command(field("exec.command"), &exec.command)?,
        Some(Check::Image(image)) if image.command.is_empty() => {}
        Some(Check::Image(image)) => command(field("image.command"), &image.command)?,
    }
    for (name, wire) in
        [("interval", &check.interval), ("timeout", &check.timeout), ("start_period", &check.start_period)]
    {
        let Some(wire) = wire else { continue };
        let duration = convert::duration(wire);
        if wire.seconds < 0 || wire.nanos < 0 || duration > MAX_TIMEOUT {
            return invalid(field(name), "is not between 0 and a day");
        }
        if name != "start_period" && !duration.is_zero() && duration < std::time::Duration::from_millis(100) {
            return invalid(field(name), "is less than 100 ms");
        }
    }
    if check.retries > 100 && !check.keep_unhealthy {
        return invalid(field("retries"), "is more than 100");
    }
    Ok(())
}

pub(super) fn command(field: String, words: &[String]) -> Result<(), Invalid> {
    if words.is_empty() || words.iter().any(|word| word.contains('\0')) {
        return invalid(field, "is missing, or has NUL bytes");
    }
    // The kernel would refuse to run it, and the container would be replaced for ever.
    let longest = warren_spec::MAX_STRING;
    if words.iter().any(|word| word.len() > longest) {
        return invalid(field, format!("has a word of more than {longest} bytes"));
    }
    if words.iter().map(String::len).sum::<usize>() > MAX_TEXT {
        return invalid(field, format!("is longer than {MAX_TEXT} bytes"));
    }
    Ok(())
}
