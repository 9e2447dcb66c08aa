//! Tells failed look-ups from steps through the search list. No I/O.
//!
//! A resolver library tries *variants* of the name that the application asked for: the name itself, and the name in
//! each search domain. Libraries differ in which they try, in what order, and whether in parallel. So the rule uses
//! only the counts of variants that were queried at about the same time: if one resolved, the NXDOMAIN of the others
//! are misses; if none did, those of one variant are the failures.

use std::{collections::HashMap, iter, time::Duration};

use warren_agent_ebpf::abi::dns::{names::Outcomes, rcode};
use warren_spec::Stack;

/// Longest pause between two steps of a look-up.
pub(super) const PAUSE: Duration = Duration::from_millis(750);
/// Maximum number of search domains, as in Kubernetes.
const MAX_DOMAINS: usize = 32;

const NOERROR: usize = rcode::NOERROR as usize;
const NXDOMAIN: usize = rcode::NXDOMAIN as usize;

/// The queries for one name in a period.
#[derive(Clone, Debug)]
pub(super) struct Queries {
    /// The name on the wire; see [`super::label`].
    pub(super) name: String,
    /// When the first one was sent.
    pub(super) began: Duration,
    /// When the last one was answered, or given up at the latest.
    pub(super) ended: Duration,
    pub(super) outcomes: Outcomes,
}

/// The recent queries of a workload.
pub(super) struct RecentQueries<'a> {
    in_order: Vec<&'a Queries>,
    by_name: HashMap<&'a str, Vec<&'a Queries>>,
}

/// How a workload's resolver library extends names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchList {
    domains: Vec<String>,
    /// Names with at least this many dots are tried as they are first.
    ndots: usize,
}

/// What the failed queries for one name were.
#[derive(Debug)]
pub(super) struct Judgement<'a> {
    /// The name that the application asked for.
    pub(super) name: &'a str,
    pub(super) failures: Outcomes,
    pub(super) search_misses: u64,
}

// === impl Queries ===

impl Queries {
    /// Returns the outcomes other than success.
    pub(super) fn failures(&self) -> Outcomes {
        let mut failures = self.outcomes;
        failures[NOERROR] = 0;
        failures
    }

    pub(super) fn has_failures(&self) -> bool {
        self.failures() != Outcomes::default()
    }
}

// === impl RecentQueries ===

impl<'a> RecentQueries<'a> {
    pub(super) fn new(queries: impl Iterator<Item = &'a Queries>) -> Self {
        let mut in_order: Vec<_> = queries.collect();
        in_order.sort_by_key(|queries| queries.began);
        let mut by_name = HashMap::<_, Vec<_>>::new();
        for &queries in &in_order {
            by_name.entry(queries.name.as_str()).or_default().push(queries);
        }
        Self { in_order, by_name }
    }

    /// Returns the queries for `name` that may belong to the same look-ups as `queries`.
    fn around(&self, queries: &Queries, name: &str) -> impl Iterator<Item = &'a Queries> {
        let all = self.by_name.get(name).into_iter().flatten().copied();
        all.filter(move |other| other.began <= queries.ended + PAUSE && queries.began <= other.ended + PAUSE)
    }

    fn has_around(&self, queries: &Queries, name: &str) -> bool {
        self.around(queries, name).next().is_some()
    }
}

// === impl SearchList ===

impl SearchList {
    /// Returns the list with these domains.
    pub fn of<'a>(domains: impl IntoIterator<Item = &'a str>) -> Self {
        let mut list = Self { domains: Vec::new(), ndots: 1 };
        for domain in domains {
            list.push(&domain.trim_end_matches('.').to_ascii_lowercase());
        }
        list
    }

    /// Returns the list of a stack's containers, if this is the list of the stack `default`.
    pub(super) fn in_stack(&self, stack: &Stack) -> Self {
        Self { domains: self.domains.iter().map(|domain| warren_dns::search_domain(stack, domain)).collect(), ..*self }
    }

    /// Returns the domain of the Kubernetes cluster, if this is the list of a pod; else the usual one.
    #[must_use]
    pub fn cluster_domain(&self) -> &str {
        self.domains.iter().find_map(|domain| domain.strip_prefix("svc.")).unwrap_or("cluster.local")
    }

    /// Parses a `resolv.conf`.
    pub(super) fn parse(text: &str) -> Self {
        let (mut list, mut ndots) = (Self::of([]), 1);
        for mut words in text.lines().map(str::split_whitespace) {
            match words.next() {
                Some("search" | "domain") => list = Self::of(words),
                Some("options") => {
                    ndots = words.rev().find_map(|word| word.strip_prefix("ndots:")?.parse().ok()).unwrap_or(ndots);
                }
                _ => {}
            }
        }
        Self { ndots, ..list }
    }

    fn push(&mut self, domain: &str) {
        if !domain.is_empty() && !self.contains(domain) && self.domains.len() < MAX_DOMAINS {
            self.domains.push(domain.to_owned());
        }
    }

    fn contains(&self, domain: &str) -> bool {
        self.domains.iter().any(|known| known == domain)
    }

    /// Adds the three domains of a Kubernetes pod, if `X.NAMESPACE.svc.CLUSTER` was queried with `X.svc.CLUSTER`.
    pub(super) fn infer_kubernetes(&mut self, history: &RecentQueries<'_>) {
        let found = history.in_order.iter().filter_map(|queries| {
            let (service, cluster) = queries.name.rsplit_once(".svc.")?;
            let (stem, namespace) = service.rsplit_once('.')?;
            let is_searched = history.has_around(queries, &format!("{stem}.svc.{cluster}"));
            is_searched.then(|| [format!("{namespace}.svc.{cluster}"), format!("svc.{cluster}"), cluster.to_owned()])
        });
        let found: Vec<_> = found.collect();
        if let Some(domains) = found.first()
            && !found.iter().any(|[own, ..]| self.contains(own))
        {
            *self = Self { ndots: 5, ..Self::of(domains.iter().chain(&self.domains).map(String::as_str)) };
        }
    }

    /// Adds each `DOMAIN` for which one of `X` and `X.DOMAIN` was queried right after the other had failed.
    pub(super) fn infer(&mut self, history: &RecentQueries<'_>) {
        for &long in &history.in_order {
            if self.stems(&long.name).next().is_some() {
                continue;
            }
            let is_step = |short: &Queries| {
                // A single label that resolves is a name of Docker's, and no search ends there.
                let is_local = !short.name.contains('.') && short.outcomes[NOERROR] > 0;
                !is_local && (if short.began < long.began { short } else { long }).has_failures()
            };
            let mut dots = long.name.rmatch_indices('.').map(|(dot, _)| dot);
            if let Some(dot) = dots.find(|dot| history.around(long, &long.name[..*dot]).any(is_step)) {
                self.push(&long.name[dot + 1..]);
            }
        }
    }

    /// Judges the failed ones among `queries`, which are part of `history`.
    pub(super) fn judge<'a>(&self, queries: &'a Queries, history: &RecentQueries<'_>) -> Judgement<'a> {
        let name = self.asked_for(queries, history);
        let mut failures = queries.failures();
        let missing = failures[NXDOMAIN];
        let (mut search_misses, mut takes_precedence) = (0, true);
        for variant in self.variants(name) {
            if variant == queries.name {
                takes_precedence = false;
                continue;
            }
            let count = |code: usize| history.around(queries, &variant).map(|it| it.outcomes[code]).sum::<u64>();
            let explained = if takes_precedence {
                // However these look-ups ended, they are counted with that variant.
                (0..failures.len()).map(count).sum()
            } else {
                // It may have been missing for a while, too.
                count(NOERROR).min(missing.saturating_sub(count(NXDOMAIN)))
            };
            search_misses = missing.min(explained).max(search_misses);
        }
        failures[NXDOMAIN] -= search_misses;
        Judgement { name, failures, search_misses }
    }

    /// Returns the name that led to `queries`: the one of which most variants were queried.
    fn asked_for<'a>(&self, queries: &'a Queries, history: &RecentQueries<'_>) -> &'a str {
        let name = queries.name.as_str();
        let queried = |stem: &str| self.variants(stem).filter(|variant| history.has_around(queries, variant)).count();
        if let Some((2.., stem)) = self.stems(name).chain([name]).map(|stem| (queried(stem), stem)).max() {
            return stem;
        }
        // A search of one step is that for a short name in the first domain.
        let stem = self.domains.first().and_then(|domain| strip(name, domain));
        stem.filter(|stem| stem.matches('.').count() < self.ndots.max(1)).unwrap_or(name)
    }

    /// Returns the variants of a name, beginning with the last step of a search.
    fn variants(&self, name: &str) -> impl Iterator<Item = String> {
        iter::once(name.to_owned()).chain(self.domains.iter().rev().map(move |domain| format!("{name}.{domain}")))
    }

    /// Returns the other names of which this one is a variant.
    fn stems<'a>(&self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.domains.iter().filter_map(move |domain| strip(name, domain))
    }
}

fn strip<'a>(name: &'a str, domain: &str) -> Option<&'a str> {
    name.strip_suffix(domain)?.strip_suffix('.')
}

#[cfg(test)]
mod tests;
