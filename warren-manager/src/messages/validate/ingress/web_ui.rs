//! Validation of the ingress that serves the shared web UI.

use warren_proto::v1;

use crate::messages::validate::{Invalid, invalid};

/// Checks that the web UI has a host to itself, and only HTTPS. Scripts from another path could read its sessions.
pub(super) fn check(spec: &v1::IngressSpec) -> Result<(), Invalid> {
    let Some(host) = spec.ui_host() else { return Ok(()) };
    let path_type = v1::PathType::Prefix.into();
    let whole = v1::IngressPath { path: "/".to_owned(), path_type, web_ui: true, ..Default::default() };
    if !matches!(&spec.rules[..], [only] if only.paths == [whole]) {
        return invalid("spec.rules", "must be one host with one path, which has nothing but webUi");
    }
    if host.is_empty() || host.starts_with('*') {
        return invalid("spec.rules[0].host", "must be one host name for the web UI, like warren.example.com");
    }
    if spec.tls.as_ref().is_none_or(|tls| tls.allow_http || tls.passthrough) {
        return invalid("spec.tls", "is needed for the web UI, without allowHttp and passthrough");
    }
    if spec.cors.is_some() {
        return invalid("spec.cors", "is not allowed for the web UI");
    }
    Ok(())
}
