//! Keeps other spellings of a guarded path from reaching a container by another rule.

use std::sync::Arc;

use http::Request;
use warren_routing::{Match, PathKind, Router, folded};

use super::route::Route;

/// The rules with their paths [`folded`]; `None` if no rule guards anything.
#[derive(Debug, Default)]
pub(super) struct Guards(Option<Router<Arc<Route>>>);

impl Guards {
    /// `before` has the regular expressions that are compiled already.
    pub(super) fn new(rules: &[(Match, Arc<Route>)], before: &Self) -> Self {
        let folded_rules = rules.iter().map(|(rule, route)| (rule.folded(), Arc::clone(route)));
        let router = || Router::new(folded_rules, before.0.as_ref().unwrap_or(&Router::default()));
        Self(rules.iter().any(|(_, route)| route.is_guard()).then(router))
    }

    /// Whether a container could take the path of a request, whose rule is `chosen`, for one that another rule guards:
    /// `/Admin` for `/admin`, or `/a%40b` for `/a@b`.
    pub(super) fn is_evaded<B>(&self, chosen: &Route, host: &str, path: &str, request: &Request<B>) -> bool {
        let Some(router) = &self.0 else { return false };
        let guard_of = |path: &str| router.find(host, path, request).filter(|other| is_bypassed(other, chosen));
        let mut folded_path = folded(path);
        if guard_of(&folded_path).is_some() {
            return true;
        }
        // Folding has removed a final slash, which an expression may need. With one, no exact rule hides a prefix either.
        folded_path.push('/');
        let is_meant = |guard: &Arc<Route>| guard.kind == PathKind::Prefix || path.ends_with('/');
        chosen.kind != PathKind::Exact && guard_of(&folded_path).is_some_and(is_meant)
    }
}

/// Whether a request that has chosen one rule gets past a guard, given that its folded path matches that.
fn is_bypassed(guard: &Route, chosen: &Route) -> bool {
    // An expression precedes prefixes in any spelling, but may not match its own requests once they are decoded.
    let precedes = chosen.kind == PathKind::Pattern && guard.kind == PathKind::Prefix;
    // Rules for both `/Docs` and `/docs` show that their application tells them apart.
    let is_told_apart = guard.path != chosen.path && folded(&guard.path) == folded(&chosen.path);
    guard.guards_against(chosen) && !precedes && !is_told_apart
}
