//! Validation of the settings that say how an ingress's requests are watched: uptime checks and routes.

use warren_proto::v1;

use super::{Invalid, MAX_ENTRIES, MAX_PATH, invalid, path};

/// Maximum number of declared routes: all that a node keeps for a service.
const MAX_ROUTES: usize = 32;
/// Maximum length of a route in bytes. It is the value of a label.
const MAX_ROUTE: usize = 200;

pub(super) fn uptime_checks(checks: &v1::UptimeChecks) -> Result<(), Invalid> {
    if !(1..=MAX_ENTRIES).contains(&(checks.paths.len() + checks.user_agents.len())) {
        return invalid("spec.uptime_checks", format!("must have 1 to {MAX_ENTRIES} paths and user agents"));
    }
    for (i, stated) in checks.paths.iter().enumerate() {
        let field = format!("spec.uptime_checks.paths[{i}]");
        if stated.contains('*') {
            return invalid(field, format!("{stated:?} is a pattern, but paths are compared as a whole"));
        }
        let normal = path(field.clone(), stated)?;
        if normal != *stated {
            return invalid(field, format!("{stated:?} would never match: write {normal:?}"));
        }
    }
    for (i, part) in checks.user_agents.iter().enumerate() {
        if part.trim().is_empty() || part.len() > MAX_PATH {
            let why = format!("must be a part of the header User-Agent, like UptimeRobot, of at most {MAX_PATH} bytes");
            return invalid(format!("spec.uptime_checks.user_agents[{i}]"), why);
        }
    }
    Ok(())
}

pub(super) fn routes(settings: &v1::RouteSettings) -> Result<(), Invalid> {
    if settings.declared.len() > MAX_ROUTES {
        return invalid("spec.routes.declared", format!("must have at most {MAX_ROUTES} routes"));
    }
    for (i, stated) in settings.declared.iter().enumerate() {
        let field = format!("spec.routes.declared[{i}]");
        if stated.len() > MAX_ROUTE {
            return invalid(field, format!("must have at most {MAX_ROUTE} bytes"));
        }
        let is_placeholder = |segment: &str| segment.contains(['*', '{']) || segment.starts_with(':');
        if stated.split('/').any(|segment| segment != "*" && is_placeholder(segment)) {
            return invalid(field, format!("{stated:?} would never match: write `*` for a whole segment"));
        }
        let literal = stated.replace('*', "x");
        let normal = path(field.clone(), &literal)?;
        if normal != literal {
            return invalid(field, format!("{stated:?} would never match: write it in the form {normal:?}"));
        }
        if let Some(earlier) = settings.declared[..i].iter().find(|earlier| warren_routing::has_route(stated, earlier))
        {
            return invalid(field, format!("{stated:?} would never match: put it before {earlier:?}"));
        }
    }
    Ok(())
}
