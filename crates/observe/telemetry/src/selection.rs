//! Which workloads are exported, and in how much detail. Findings, verdicts and the history always get all series.

mod lean;

use std::str::FromStr;

use clap::Args;

use crate::{
    family::Family,
    workloads::{Description, Descriptions, WorkloadName},
};

/// Options that reduce the number of series.
#[derive(Args, Clone, Debug, Default)]
pub struct Selection {
    /// Export fewer series for each workload: fewer classic buckets, few that are still zero, and only what the
    /// dashboards and alerts use.
    #[arg(long, env = "WARREN_METRICS_LEAN")]
    pub metrics_lean: bool,
    /// Also export the requests through the ingress by the routes of their paths.
    #[arg(long, env = "WARREN_METRICS_ROUTES")]
    pub metrics_routes: bool,
    /// Export only workloads that match one of these rules: `namespace=PATTERN` (or `stack=`), `name=PATTERN`,
    /// `container=PATTERN` or, in observe mode, `label:KEY=PATTERN`. In a pattern, `*` matches any text.
    #[arg(long, env = "WARREN_INCLUDE_WORKLOADS", value_name = "RULE", value_delimiter = ',')]
    pub include_workloads: Vec<Rule>,
    /// Do not export workloads that match one of these rules, which are like those of --include-workloads.
    #[arg(long, env = "WARREN_EXCLUDE_WORKLOADS", value_name = "RULE", value_delimiter = ',')]
    pub exclude_workloads: Vec<Rule>,
}

/// A condition on workloads.
#[derive(Clone, Debug)]
pub struct Rule {
    property: Property,
    pattern: String,
}

#[derive(Clone, Debug)]
enum Property {
    Namespace,
    Name,
    Container,
    Label(String),
}

// === impl Selection ===

impl Selection {
    /// Whether a workload is exported.
    pub(crate) fn admits(&self, workload: WorkloadName<'_>, description: Option<&Description>) -> bool {
        let matches = |rule: &Rule| rule.matches(workload, description);
        (self.include_workloads.is_empty() || self.include_workloads.iter().any(matches))
            && !self.exclude_workloads.iter().any(matches)
    }

    /// Whether a rule asks for the labels of workloads.
    pub(crate) fn needs_labels(&self) -> bool {
        self.rules().any(Rule::is_for_label)
    }

    pub(crate) fn ignore_labels(&mut self) {
        self.include_workloads.retain(|rule| !rule.is_for_label());
        self.exclude_workloads.retain(|rule| !rule.is_for_label());
    }

    pub(crate) fn apply(&self, families: &mut Vec<Family>, descriptions: &Descriptions) {
        families.retain(|family| self.metrics_routes || !family.metric.labels.contains(&"route"));
        if !self.metrics_lean && self.rules().next().is_none() {
            return;
        }
        let needs_labels = self.needs_labels();
        let is_admitted = |workload: WorkloadName<'_>| {
            if !needs_labels || workload.is_reserved() {
                return self.admits(workload, None);
            }
            // A workload that has ended before this process began may be an excluded one.
            descriptions
                .get(workload)
                .is_some_and(|description| description.labels.is_some() && self.admits(workload, Some(&description)))
        };
        for family in families {
            family.unshare();
            family.points.retain(|point| WorkloadName::of(&point.labels).is_none_or(is_admitted));
            if self.metrics_lean {
                lean::reduce(family);
            }
        }
    }

    fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.include_workloads.iter().chain(&self.exclude_workloads)
    }
}

// === impl Rule ===

impl Rule {
    fn is_for_label(&self) -> bool {
        matches!(self.property, Property::Label(_))
    }

    fn matches(&self, workload: WorkloadName<'_>, description: Option<&Description>) -> bool {
        let value = match &self.property {
            Property::Namespace if workload.namespace.is_empty() => (!workload.is_reserved()).then_some("default"),
            Property::Namespace => Some(workload.namespace),
            Property::Name => Some(workload.name),
            Property::Container => Some(workload.container),
            Property::Label(key) => description.and_then(|known| known.labels.as_ref()?.get(key)).map(String::as_str),
        };
        value.is_some_and(|value| is_match(&self.pattern, value))
    }
}

impl FromStr for Rule {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORMS: &str = "a rule is namespace=PATTERN, name=PATTERN, container=PATTERN or label:KEY=PATTERN";
        let (key, pattern) = text.split_once('=').ok_or(FORMS)?;
        // Selectors and PromQL have these, and no workload would match.
        if key.ends_with('!') || pattern.starts_with(['=', '~']) {
            return Err(FORMS);
        }
        let property = match key.trim() {
            "namespace" | "stack" => Property::Namespace,
            "name" | "workload" | "service" => Property::Name,
            "container" => Property::Container,
            key => Property::Label(key.strip_prefix("label:").filter(|key| !key.is_empty()).ok_or(FORMS)?.to_owned()),
        };
        Ok(Self { property, pattern: pattern.trim().to_owned() })
    }
}

/// Whether a text matches a pattern in which `*` stands for any text.
fn is_match(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let (Some(first), Some(last)) = (parts.next(), parts.next_back()) else { return pattern == text };
    let middle = text.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    middle.and_then(|middle| parts.try_fold(middle, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workload_needs_a_rule_that_includes_it_and_none_that_excludes_it() {
        let rules = |text: &str| text.split_whitespace().map(|rule| rule.parse().expect(rule)).collect();
        let labelled =
            Description { labels: Some([("a.io/tier".to_owned(), "db".to_owned())].into()), ..Description::default() };
        for (include, exclude, expected) in [
            ("", "namespace=kube-*", "shop/api shop/db web host"),
            ("stack=default namespace=shop", "label:a.io/tier=*", "shop/api web"),
            ("label:a.io/tier=db name=d*n*s", "", "kube-system/dns shop/db"),
            ("name=we name=web*b name=*i*p*", "", ""),
        ] {
            let selection = Selection {
                include_workloads: rules(include),
                exclude_workloads: rules(exclude),
                ..Selection::default()
            };
            let mut names = vec!["kube-system/dns", "shop/api", "shop/db", "web", "host"];
            names.retain(|name| selection.admits(WorkloadName::parse(name), (*name == "shop/db").then_some(&labelled)));
            assert_eq!(names.join(" "), expected, "{include}; {exclude}");
        }
        for invalid in ["shop", "app=web", "label:=x", "label:a!=b", "name=~a.*"] {
            assert!(invalid.parse::<Rule>().is_err(), "{invalid}");
        }
    }
}
