//! Ports in the syntax of Docker's `--publish`.

use std::{net::IpAddr, ops::RangeInclusive};

use warren_proto::v1;
use warren_spec::MAX_PORTS;

/// One port, or those of a range.
pub type Ports = Vec<v1::Port>;

/// Parses `8080:80`, `8080:80/udp`, `8000-8002:8000-8002` or `127.0.0.1:8080:80`, optionally followed by options, like
/// `8080:80,mode=host`, or Docker's long form.
pub fn ports(text: &str) -> Result<Ports, String> {
    let wrong = || format!("{text:?} is not PUBLISHED:TARGET[/PROTOCOL], nor options like published=8080,target=80");
    let numbers = |text: &str| range(text).ok_or_else(wrong);
    let (mut port, mut published, mut targets) = (v1::Port::default(), None, 0..=0);
    let mut options = text.split(',').peekable();
    if let Some(short) = options.next_if(|first| !first.contains('=')) {
        let (short, name) = short.split_once('/').unwrap_or((short, "tcp"));
        let (mut host, container) = short.rsplit_once(':').ok_or_else(wrong)?;
        if let Some((address, rest)) = host.rsplit_once(':') {
            (port.host_ip, host) = (host_ip(address)?, rest);
        }
        (published, targets) = (Some(numbers(host)?), numbers(container)?);
        port.set_protocol(protocol(name)?);
    }
    for option in options {
        match option.split_once('=').ok_or_else(wrong)? {
            ("published", value) => published = Some(numbers(value)?),
            ("target", value) => targets = numbers(value)?,
            ("name", value) => port.name = value.to_owned(),
            ("protocol", value) => port.set_protocol(protocol(value)?),
            ("mode", mode) if mode.eq_ignore_ascii_case("host") => port.set_publish_mode(v1::PublishMode::Host),
            ("mode", mode) if mode.eq_ignore_ascii_case("ingress") => port.set_publish_mode(v1::PublishMode::Ingress),
            ("mode", _) => return Err(format!("{option:?}: a port's mode is ingress or host")),
            _ => return Err(format!("{option:?} is not an option of a port")),
        }
    }
    if published.as_ref().is_some_and(|published| published.len() != targets.len()) {
        return Err(format!("{text:?} must have as many published ports as target ports"));
    }
    if targets.len() > MAX_PORTS {
        return Err(format!("{text:?} has more than {MAX_PORTS} ports"));
    }
    let mut published = published.into_iter().flatten();
    let each = |target: u16| v1::Port {
        container_port: target.into(),
        host_port: published.next().map_or(0, u32::from),
        ..port.clone()
    };
    Ok(targets.map(each).collect())
}

/// Parses the address on which a port is published. The result is empty for all addresses.
pub(crate) fn host_ip(text: &str) -> Result<String, String> {
    match text.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => Ok(String::new()),
        Ok(address) => Ok(address.to_string()),
        Err(_) if text.is_empty() => Ok(String::new()),
        Err(_) => Err(format!("{text:?} is not an IP address, like 127.0.0.1")),
    }
}

/// Parses `80` or `8000-8002`.
fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    (first <= last).then_some(first..=last)
}

fn protocol(text: &str) -> Result<v1::Protocol, String> {
    match text.to_ascii_lowercase().as_str() {
        "tcp" => Ok(v1::Protocol::Tcp),
        "udp" => Ok(v1::Protocol::Udp),
        _ => Err(format!("{text:?} is not a protocol: tcp or udp")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_parsed() {
        let tcp =
            v1::Port { container_port: 80, host_port: 8080, protocol: v1::Protocol::Tcp.into(), ..Default::default() };
        assert_eq!(ports("8080:80"), Ok(vec![tcp.clone()]));
        assert_eq!(ports("0.0.0.0:8080:80"), Ok(vec![tcp.clone()]));
        assert_eq!(ports("8080:80/udp"), Ok(vec![v1::Port { protocol: v1::Protocol::Udp.into(), ..tcp.clone() }]));
        let first = v1::Port { host_ip: "127.0.0.1".to_owned(), ..tcp.clone() };
        let second = v1::Port { container_port: 81, host_port: 8081, ..first.clone() };
        assert_eq!(ports("127.0.0.1:8080-8081:80-81"), Ok(vec![first, second]));
        let host = v1::Port { name: "http".to_owned(), publish_mode: v1::PublishMode::Host.into(), ..tcp };
        assert_eq!(ports("published=8080,target=80,protocol=tcp,mode=host,name=http"), Ok(vec![host]));
        for wrong in ["", "80", "80:x", "70000:80", "80:80/sctp", "target=80,mode=mesh", "target=80,colour=red"] {
            assert!(ports(wrong).is_err(), "{wrong:?}");
        }
        for wrong in ["1-3:80", "3-1:3-1", "1-1025:1-1025", "localhost:80:80", "127.0.0.1::80", "127.0.0.1:80"] {
            assert!(ports(wrong).is_err(), "{wrong:?}");
        }
    }
}
