use std::collections::BTreeMap;

use super::*;

const WARREN: &str = "search warren\noptions ndots:1";
const STACK: &str = "search prod.warren\noptions ndots:1";
const POD: &str = "search shop.svc.cluster.local svc.cluster.local cluster.local ec2.internal\noptions ndots:5";
const DOCKER: &str = "search a.corp b.corp\noptions ndots:0";

/// Judges `NAME` (for an NXDOMAIN) or `NAME=RCODE`, each queried for A and AAAA. `~` stands for `cluster.local`, and
/// `|` for a long pause. Without a `resolv.conf`, the list is inferred.
fn judged(resolv_conf: Option<&str>, script: &str) -> String {
    let (mut all, mut now) = (Vec::new(), Duration::ZERO);
    for step in script.replace('~', "cluster.local").split(' ') {
        now += if step == "|" { 2 * PAUSE } else { Duration::from_millis(1) };
        let (name, code) = step.split_once('=').unwrap_or((step, "nxdomain"));
        let outcomes = rcode::NAMES.map(|known| if known == code { 2 } else { 0 });
        all.extend((step != "|").then(|| Queries { name: name.to_owned(), began: now, ended: now, outcomes }));
    }
    let history = RecentQueries::new(all.iter());
    let mut list = SearchList::parse(resolv_conf.unwrap_or_default());
    list.infer_kubernetes(&history);
    if resolv_conf.is_none() {
        list.infer(&history);
    }
    let (mut failures, mut misses) = (BTreeMap::<_, u64>::new(), 0);
    for verdict in all.iter().map(|queries| list.judge(queries, &history)) {
        misses += verdict.search_misses;
        for (code, count) in rcode::NAMES.into_iter().zip(verdict.failures).filter(|(_, count)| *count > 0) {
            *failures.entry((verdict.name, code)).or_default() += count;
        }
    }
    let failures = failures.iter().map(|((name, code), count)| format!("{name} {count} {code}"));
    failures.chain([format!("{misses} misses")]).collect::<Vec<_>>().join(", ").replace("cluster.local", "~")
}

#[test]
fn searches_are_recognised_with_and_without_the_list() {
    for (resolv_conf, script, expected) in [
        (WARREN, "redsi.warren redsi", "redsi 2 nxdomain, 2 misses"),
        (WARREN, "db.prod db.prod.warren", "db.prod 2 nxdomain, 2 misses"),
        (WARREN, "db.prod db.warren=noerror", "db.prod 2 nxdomain, 0 misses"),
        (WARREN, "db.prod=servfail db.prod.warren", "db.prod 2 servfail, 2 misses"),
        (WARREN, "db.prod=timeout db.prod.warren", "db.prod 2 timeout, 2 misses"),
        (WARREN, "db.shop db.shop.warren=noerror", "2 misses"),
        (WARREN, "db.warren db.warren.warren", "db.warren 2 nxdomain, 2 misses"),
        (WARREN, "db.warren db db.warren=noerror", "db 2 nxdomain, 2 misses"),
        (STACK, "redsi.prod.warren redsi", "redsi 2 nxdomain, 2 misses"),
        (STACK, "vip.db vip.db.prod.warren=noerror", "2 misses"),
        (STACK, "db.ops.warren db.ops.warren.prod.warren", "db.ops.warren 2 nxdomain, 2 misses"),
        (POD, "a.io.shop.svc.~ a.io.svc.~ a.io.~ a.io.ec2.internal a.io=noerror", "8 misses"),
        (POD, "a.io.shop.svc.~ a.io.svc.~ a.io.~ a.io.ec2.internal a.io", "a.io 2 nxdomain, 8 misses"),
        (POD, "db.prod.shop.svc.~ db.prod.svc.~=noerror", "2 misses"),
        (POD, "db.shop.svc.~=noerror db.svc.~ db.~", "4 misses"),
        (POD, "redsi.shop.svc.~ redsi.svc.~ redsi.~", "redsi 2 nxdomain, 4 misses"),
        (POD, "db.prod.svc.~", "db.prod.svc.~ 2 nxdomain, 0 misses"),
        (POD, "d.p.svc.~.shop.svc.~ d.p.svc.~.svc.~ d.p.svc.~.~ d.p.svc.~", "d.p.svc.~ 2 nxdomain, 6 misses"),
        (POD, "db.p.shop.svc.~ db.p.svc.~=noerror db.shop.svc.~ db.svc.~ db.~ db", "db 2 nxdomain, 8 misses"),
        (DOCKER, "wiki wiki.a.corp wiki.b.corp=noerror", "4 misses"),
        (DOCKER, "db.prod db=noerror", "db.prod 2 nxdomain, 0 misses"),
        (DOCKER, "api.one.io api.two.io=noerror", "api.one.io 2 nxdomain, 0 misses"),
        (DOCKER, "wiki | wiki.a.corp=noerror", "wiki 2 nxdomain, 0 misses"),
    ] {
        assert_eq!(judged(Some(resolv_conf), script), expected, "{script}");
        assert_eq!(judged(None, script), expected, "inferred: {script}");
    }
}

#[test]
fn the_list_decides_what_the_queries_leave_open() {
    for (resolv_conf, script, expected) in [
        (WARREN, "redsi.warren", "redsi 2 nxdomain, 0 misses"),
        (WARREN, "a.com.au a.com=noerror", "a.com.au 2 nxdomain, 0 misses"),
        (POD, "a.io.shop.svc.~=timeout", "a.io 2 timeout, 0 misses"),
        (DOCKER, "wiki.a.corp wiki.b.corp=noerror", "2 misses"),
        (DOCKER, "wiki.eu.a.corp", "wiki.eu.a.corp 2 nxdomain, 0 misses"),
    ] {
        assert_eq!(judged(Some(resolv_conf), script), expected, "{script}");
    }
}

#[test]
fn the_last_list_of_a_resolv_conf_counts() {
    let list = SearchList::parse("domain old\n#search no\nsearch\tCorp. . corp lan\r\noptions ndots:3\noptions rotate");
    assert_eq!(list, SearchList { domains: vec!["corp".to_owned(), "lan".to_owned()], ndots: 3 });
}

#[test]
fn the_list_of_a_stack_is_known_without_its_resolv_conf() {
    let assumed = ["default", "prod"].map(|stack| SearchList::of(["warren"]).in_stack(&stack.parse().expect("valid")));
    assert_eq!(assumed, [WARREN, STACK].map(SearchList::parse));
}
