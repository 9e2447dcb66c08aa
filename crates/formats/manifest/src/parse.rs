//! Parsers for the values of flags and manifests: amounts, pairs, mounts.

mod ports;

use jiff::{SpanRelativeTo, fmt::friendly::SpanParser};
use warren_proto::v1;

pub(crate) use ports::host_ip;
pub use ports::{Ports, ports};

/// Parses `name=value`.
pub fn pair(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or_else(|| format!("{text:?} is not name=value"))?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Parses a number of CPU cores, like `0.5` or `500m`; returns thousandths of a core.
pub fn millis(text: &str) -> Result<i64, String> {
    let (number, per_core) = text.strip_suffix('m').map_or((text, 1.0), |millis| (millis, 1000.0));
    let cores = number.parse::<f64>().map_err(|_| format!("{text:?} is not a number of cores"))? / per_core;
    if !cores.is_finite() || cores < 0.0 {
        return Err(format!("{text:?} is not a number of cores"));
    }
    let millis = (cores * 1000.0).round() as i64;
    if cores > 0.0 && millis == 0 {
        return Err(format!("{text:?} is less than a thousandth of a core"));
    }
    Ok(millis)
}

/// Parses a number of bytes; units are powers of 1024: `64M`, `64Mi`, `64MiB` and `0.0625G` are the same.
pub fn memory(text: &str) -> Result<i64, String> {
    let wrong = || format!("{text:?} is not an amount of memory: use a number of bytes, or one like 512M or 0.5G");
    let bytes = parse_size::Config::new().with_binary().parse_size(text).map_err(|_| wrong())?;
    // The parser rounds. But `1.5` has lost its unit, and 0 would mean no limit.
    let is_fraction_without_unit = text.parse::<f64>().is_ok_and(|number| number.fract() != 0.0);
    let is_rounded_to_zero = bytes == 0 && text.contains(|digit| matches!(digit, '1'..='9'));
    if is_fraction_without_unit || is_rounded_to_zero {
        return Err(wrong());
    }
    bytes.try_into().map_err(|_| wrong())
}

/// Parses a ulimit: `NAME=SOFT` or `NAME=SOFT:HARD`.
pub fn ulimit(text: &str) -> Result<(String, v1::Ulimit), String> {
    let wrong = || format!("{text:?} is not NAME=SOFT or NAME=SOFT:HARD");
    let (name, limits) = text.split_once('=').ok_or_else(wrong)?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    let number = |text: &str| text.parse::<i64>().map_err(|_| wrong());
    Ok((name.to_owned(), v1::Ulimit { soft: number(soft)?, hard: number(hard)? }))
}

/// Parses a device: `SOURCE`, `SOURCE:TARGET` or `SOURCE:TARGET:PERMISSIONS`.
pub fn device(text: &str) -> Result<v1::Device, String> {
    let mut parts = text.split(':').map(str::to_owned);
    let mut next = || parts.next().unwrap_or_default();
    let device = v1::Device { source: next(), target: next(), permissions: next() };
    if parts.next().is_some() { Err(format!("{text:?} is not SOURCE[:TARGET[:rwm]]")) } else { Ok(device) }
}

/// Parses a dependency: `NAME` or `NAME:CONDITION`.
pub fn dependency(text: &str) -> Result<v1::Dependency, String> {
    let (name, condition) = match text.split_once(':') {
        None => (text, v1::DependencyCondition::Unspecified),
        Some((name, "started")) => (name, v1::DependencyCondition::Started),
        Some((name, "ready")) => (name, v1::DependencyCondition::Ready),
        Some((name, "completed")) => (name, v1::DependencyCondition::Completed),
        Some((_, other)) => return Err(format!("{other:?} is not a condition: use started, ready or completed")),
    };
    Ok(v1::Dependency { name: name.to_owned(), condition: condition.into(), optional: false })
}

/// Parses a restart policy: `any`, `on-failure`, `on-failure:3` or `never`. Docker's `always` and `unless-stopped` are
/// the same as `any`, `no` is the same as `never`; Kubernetes' names work too. Also returns the maximum number of
/// consecutive failures; 0 is unlimited.
pub fn restart(text: &str) -> Result<(v1::RestartCondition, u32), String> {
    let (condition, attempts) = text.split_once(':').unwrap_or((text, "0"));
    let wrong = || format!("{text:?} is not any, on-failure, on-failure:ATTEMPTS or never");
    let condition = match condition.to_ascii_lowercase().as_str() {
        "any" | "always" | "unless-stopped" => v1::RestartCondition::Any,
        "on-failure" | "onfailure" => v1::RestartCondition::OnFailure,
        "never" | "none" | "no" => v1::RestartCondition::Never,
        _ => return Err(wrong()),
    };
    Ok((condition, attempts.parse().map_err(|_| wrong())?))
}

/// Parses a mount: `data:/data:ro`, `/srv:/data`, or `type=bind,source=/srv,target=/data,readonly`, with Docker's names
/// for the options. The default type is volume.
pub fn mount(text: &str) -> Result<v1::Mount, String> {
    if !text.contains('=') {
        return short_mount(text);
    }
    let mut mount = v1::Mount::default();
    for option in text.split(',') {
        let (name, value) = option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value)));
        let required = || value.map(str::to_owned).ok_or_else(|| format!("{name} needs a value"));
        match name {
            "type" => {
                mount.r#type = match value {
                    Some("bind") => v1::MountType::Bind.into(),
                    Some("tmpfs") => v1::MountType::Tmpfs.into(),
                    Some("volume") => v1::MountType::Volume.into(),
                    _ => return Err(format!("{option:?}: a mount's type is volume, bind or tmpfs")),
                };
            }
            "source" | "src" => mount.source = required()?,
            "target" | "dst" | "destination" => mount.target = required()?,
            "readonly" | "ro" => {
                mount.read_only = match value {
                    None | Some("true" | "1") => true,
                    Some("false" | "0") => false,
                    Some(_) => return Err(format!("{option:?}: use readonly, readonly=true or readonly=false")),
                };
            }
            "size" | "tmpfs-size" => mount.size_bytes = memory(&required()?)?,
            "mode" | "tmpfs-mode" => {
                let mode = u32::from_str_radix(&required()?, 8);
                mount.mode = mode.map_err(|_| format!("{option:?}: a mode is an octal number"))?;
            }
            _ => return Err(format!("{option:?} is not an option of a mount")),
        }
    }
    if mount.target.is_empty() {
        return Err("a mount needs a target".to_owned());
    }
    // Docker's default.
    if mount.r#type() == v1::MountType::Unspecified {
        mount.r#type = v1::MountType::Volume.into();
    }
    Ok(mount)
}

fn short_mount(text: &str) -> Result<v1::Mount, String> {
    let wrong = || format!("{text:?} is not SOURCE:TARGET[:ro], nor options like type=volume,source=NAME,target=/data");
    let parts: Vec<_> = text.split(':').collect();
    let (source, target, read_only) = match parts[..] {
        [source, target] | [source, target, "rw"] => (source, target, false),
        [source, target, "ro"] => (source, target, true),
        _ => return Err(wrong()),
    };
    if source.is_empty() || target.is_empty() {
        return Err(wrong());
    }
    let r#type = if source.starts_with('/') { v1::MountType::Bind } else { v1::MountType::Volume };
    let (source, target) = (source.to_owned(), target.to_owned());
    Ok(v1::Mount { r#type: r#type.into(), source, target, read_only, ..Default::default() })
}

/// Parses a secret or config: `name`,
/// `source=name,target=file,mode=0400,uid=www-data,gid=33,on-update=signal,signal=HUP`, or `source=name,env=VARIABLE`.
pub fn secret(text: &str) -> Result<v1::SecretMount, String> {
    let mut mount = v1::SecretMount { on_update: v1::OnUpdate::Restart.into(), ..Default::default() };
    if !text.contains('=') {
        mount.source = text.to_owned();
        return Ok(mount);
    }
    for option in text.split(',') {
        let (name, value) = option.split_once('=').ok_or_else(|| format!("{option:?} is not name=value"))?;
        match name {
            "source" | "src" => mount.source = value.to_owned(),
            "target" => mount.target = value.to_owned(),
            "env" if value.is_empty() => return Err(format!("{option:?} names no variable")),
            "env" => mount.env = value.to_owned(),
            "mode" => {
                let mode = u32::from_str_radix(value, 8);
                mount.mode = mode.map_err(|_| format!("{option:?}: a mode is an octal number"))?;
            }
            "uid" | "user" => mount.user = value.to_owned(),
            "gid" | "group" => mount.group = value.to_owned(),
            "signal" => mount.signal = value.to_owned(),
            "on-update" => {
                mount.on_update = match value {
                    "none" => v1::OnUpdate::None.into(),
                    "signal" => v1::OnUpdate::Signal.into(),
                    "restart" => v1::OnUpdate::Restart.into(),
                    _ => return Err(format!("{option:?}: on-update is none, signal or restart")),
                };
            }
            _ => return Err(format!("{option:?} is not an option of a secret")),
        }
    }
    Ok(mount)
}

/// Parses a health check: `http://:80/path`, `https://...`, `tcp://:80`, `grpc://:80/service` or `exec:command`.
pub fn health(text: &str) -> Result<v1::health_check::Check, String> {
    use v1::health_check::Check;

    if let Some(command) = text.strip_prefix("exec:").filter(|command| !command.trim().is_empty()) {
        let command = ["/bin/sh", "-c", command].map(str::to_owned).into();
        return Ok(Check::Exec(v1::ExecCheck { command }));
    }
    let wrong = || {
        format!(
            "{text:?} is not a health check: use http://:8080/path, https://, tcp://:5432, grpc://:50051 or exec:COMMAND"
        )
    };
    let (scheme, rest) = text.split_once("://:").ok_or_else(wrong)?;
    let (port, path) = rest.find('/').map_or((rest, ""), |at| rest.split_at(at));
    let port = port.parse::<u16>().map(u32::from).map_err(|_| wrong())?;
    match scheme {
        "http" | "https" => {
            let tls = scheme == "https";
            Ok(Check::Http(v1::HttpCheck { port, path: path.to_owned(), tls, ..Default::default() }))
        }
        "tcp" if path.is_empty() => Ok(Check::Tcp(v1::TcpCheck { port })),
        "grpc" => Ok(Check::Grpc(v1::GrpcCheck { port, service: path.trim_start_matches('/').to_owned() })),
        _ => Err(wrong()),
    }
}

/// Parses a duration like [`duration`], as the standard library's type.
pub fn std_duration(text: &str) -> Result<std::time::Duration, String> {
    let wire = duration(text)?;
    Ok(std::time::Duration::new(wire.seconds.unsigned_abs(), wire.nanos.unsigned_abs()))
}

/// Parses a duration like [`duration`] in whole seconds, rounded up. The maximum is a year.
pub fn seconds(text: &str) -> Result<u64, String> {
    let duration = std_duration(text)?;
    let seconds = duration.as_secs() + u64::from(duration.subsec_nanos() > 0);
    /// A year.
    const MOST: u64 = 31_536_000;
    if seconds <= MOST { Ok(seconds) } else { Err(format!("{text:?} is more than a year")) }
}

/// Parses a duration: `10s`, `500ms`, `2m`, `1h30m` or `7d`; a number without a unit is seconds.
pub fn duration(text: &str) -> Result<pbjson_types::Duration, String> {
    let wrong = || format!("{text:?} is not a duration like 10s, 500ms, 2m, 1h30m or 7d");
    // The parser would take a time of day for hours and minutes, and `1,500ms` for 1.5 ms.
    if text.contains([':', ',']) {
        return Err(wrong());
    }
    let with_unit = if text.parse::<f64>().is_ok() { format!("{text}s") } else { text.to_owned() };
    let span = SpanParser::new().parse_span(with_unit).map_err(|_| wrong())?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).map_err(|_| wrong())?;
    if duration.is_negative() || duration.as_secs() >= 1_000_000_000 {
        return Err(wrong());
    }
    Ok(duration.unsigned_abs().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_parsed() {
        assert_eq!(memory("64M"), Ok(64 << 20));
        assert_eq!(memory("1GiB"), Ok(1 << 30));
        assert_eq!(memory("512"), Ok(512));
        assert_eq!(memory("64Mi"), Ok(64 << 20));
        assert_eq!(memory("1.5G"), Ok(3 << 29));
        assert_eq!(memory("1T"), Ok(1 << 40));
        for wrong in ["lots", "0.0001K", "0.25", "1.5", "-1", "infG", "", "99999999999999G"] {
            assert!(memory(wrong).is_err(), "{wrong:?}");
        }
        assert_eq!(millis("0.5"), Ok(500));
        for wrong in ["-1", "0.0001", "NaN"] {
            assert!(millis(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn health_checks_and_durations_are_parsed() {
        use v1::health_check::Check;

        let http = |port, path: &str, tls| {
            Ok(Check::Http(v1::HttpCheck { port, path: path.to_owned(), tls, ..Default::default() }))
        };
        assert_eq!(health("http://:80/up?x=1"), http(80, "/up?x=1", false));
        assert_eq!(health("https://:443"), http(443, "", true));
        assert_eq!(health("tcp://:5432"), Ok(Check::Tcp(v1::TcpCheck { port: 5432 })));
        let grpc = v1::GrpcCheck { port: 1, service: "a.B".to_owned() };
        assert_eq!(health("grpc://:1/a.B"), Ok(Check::Grpc(grpc)));
        assert!(matches!(health("exec:true"), Ok(Check::Exec(exec)) if exec.command == ["/bin/sh", "-c", "true"]));
        for wrong in ["", "http://web:80", "tcp://:80/x", "ftp://:21", "http://:99999"] {
            assert!(health(wrong).is_err(), "{wrong:?}");
        }
        let parsed = |text| duration(text).map(|d| (d.seconds, d.nanos));
        assert_eq!(parsed("10s"), Ok((10, 0)));
        assert_eq!(parsed("7d"), Ok((604_800, 0)));
        assert_eq!(parsed("500ms"), Ok((0, 500_000_000)));
        assert_eq!((parsed("2m"), parsed("3")), (Ok((120, 0)), Ok((3, 0))));
        assert_eq!((parsed("1h30m"), parsed("1m500ms")), (Ok((5400, 0)), Ok((60, 500_000_000))));
        for wrong in
            ["soon", "-1s", "03:00:00", "1,500ms", "5M", "1y", "", "s", "1h30", "5m ago", "NaN", "1h-5m", "1e12"]
        {
            assert!(duration(wrong).is_err(), "{wrong:?}");
        }
        assert_eq!((seconds("60"), seconds("2m"), seconds("1.2s")), (Ok(60), Ok(120), Ok(2)));
        assert!(seconds("400d").is_err());
    }

    #[test]
    fn mounts_devices_and_limits_are_parsed() {
        let tmpfs = v1::Mount {
            r#type: v1::MountType::Tmpfs.into(),
            target: "/tmp".to_owned(),
            size_bytes: 64 << 20,
            mode: 0o1777,
            ..Default::default()
        };
        assert_eq!(mount("type=tmpfs,target=/tmp,size=64M,mode=1777"), Ok(tmpfs));
        let bind = v1::Mount {
            r#type: v1::MountType::Bind.into(),
            source: "/a".to_owned(),
            target: "/b".to_owned(),
            read_only: true,
            ..Default::default()
        };
        assert_eq!(mount("type=bind,src=/a,dst=/b,ro"), Ok(bind));
        let kept = v1::Mount {
            r#type: v1::MountType::Volume.into(),
            source: "keep".to_owned(),
            target: "/data".to_owned(),
            ..Default::default()
        };
        assert_eq!(mount("source=keep,target=/data"), Ok(kept));
        assert_eq!(
            ports("published=80,target=80,mode=foo"),
            Err("\"mode=foo\": a port's mode is ingress or host".to_owned())
        );
        for wrong in ["", "type=nfs,target=/a", "type=bind", "target", "target=/a,mode=9", "target=/a,colour=red"] {
            assert!(mount(wrong).is_err(), "{wrong:?}");
        }
        let null = v1::Device { source: "/dev/null".to_owned(), ..Default::default() };
        assert_eq!(device("/dev/null"), Ok(null.clone()));
        let null = v1::Device { target: "/dev/x".to_owned(), permissions: "r".to_owned(), ..null };
        assert_eq!(device("/dev/null:/dev/x:r"), Ok(null));
        assert!(device("/a:/b:r:x").is_err());
        assert_eq!(ulimit("nofile=1:2"), Ok(("nofile".to_owned(), v1::Ulimit { soft: 1, hard: 2 })));
        assert_eq!(ulimit("core=-1"), Ok(("core".to_owned(), v1::Ulimit { soft: -1, hard: -1 })));
        assert!(ulimit("nofile").is_err() && ulimit("nofile=x").is_err());
    }
}
