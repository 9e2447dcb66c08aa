//! Faults that were planted on real programs, and the healthy days of these programs, replayed from their evidence.

use std::{collections::BTreeMap, env, fs, path::Path};

use flate2::read::GzDecoder;

use super::*;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/evidence");

/// Returns the evidence in a directory, by the names of its files.
fn recordings(directory: &Path) -> BTreeMap<String, Evidence<'static>> {
    let mut recordings = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let Some(name) = path.file_name().unwrap().to_str().unwrap().strip_suffix(".json.gz") else { continue };
        let json = std::io::read_to_string(GzDecoder::new(fs::File::open(&path).unwrap())).unwrap();
        recordings.insert(name.to_owned(), serde_json::from_str(&json).unwrap());
    }
    assert!(!recordings.is_empty());
    recordings
}

#[test]
fn each_recorded_fault_gets_its_answer() {
    check_answers(Path::new(DIRECTORY), "shop/front");
}

#[test]
fn each_recorded_fault_of_the_portal_gets_its_answer() {
    check_answers(&Path::new(DIRECTORY).join("portal"), "portal/front");
}

fn check_answers(directory: &Path, service: &str) {
    let mut answers = String::new();
    for (fault, evidence) in recordings(directory) {
        let cause = Diagnosis::new(&evidence, None).cause(service).unwrap_or_default();
        answers.extend(
            cause::all(&cause).map(|cause| format!("{fault}: {}\n  {}\n", cause.chain.join(" > "), cause.message)),
        );
    }
    let expected = directory.join("answers.txt");
    if env::var_os("WARREN_BLESS").is_some() {
        fs::write(&expected, &answers).unwrap();
    }
    assert!(answers == fs::read_to_string(expected).unwrap(), "set WARREN_BLESS=1 to accept:\n{answers}");
}

#[test]
fn no_recorded_phase_of_a_healthy_day_has_an_incident_or_a_warning() {
    for (phase, evidence) in recordings(&Path::new(DIRECTORY).join("healthy")) {
        for (service, incident_at) in Diagnosis::new(&evidence, None).troubled() {
            assert_eq!(incident_at, None, "{phase}: {service}");
        }
        for service in evidence.signals.services.keys() {
            let fault = evidence.fault_of_requests(service).unwrap_or_default();
            assert!(fault.severity() < v1::Severity::Warning, "{phase}: {service}: {fault:?}");
        }
    }
}

/// Returns a recording of `web`, an nginx that sends half of its requests to `bin`, and half to `dash`, which needs Redis.
fn dashboard(name: &str) -> Evidence<'static> {
    recordings(&Path::new(DIRECTORY).join("dashboard")).remove(name).unwrap()
}

fn sentences(evidence: &Evidence<'_>, service: &str) -> Vec<String> {
    let cause = Diagnosis::new(evidence, None).cause(service).unwrap();
    cause::all(&cause).map(|cause| cause.message.clone()).collect()
}

#[test]
fn a_second_outage_has_its_own_onset_and_changes_the_share() {
    // Redis was stopped at 18:52:21, and `bin` at 18:52:52.
    assert_eq!(
        sentences(&dashboard("two-outages"), "app/web"),
        [
            "web fails 100 % of its requests since 18:52:24 UTC because 100 % of dash's connections to redis are refused",
            "web fails 100 % of its requests since 18:52:54 UTC because 100 % of web's connections to bin are refused"
        ]
    );
    // `bin` was down from 19:05:12 to 19:06:14, and Redis since 19:05:42.
    assert_eq!(
        sentences(&dashboard("first-outage-mended"), "app/web"),
        ["web fails 49 % of its requests since 19:05:44 UTC because 100 % of dash's connections to redis are refused"]
    );
}

#[test]
fn errors_at_the_ingress_do_not_stand_for_the_requests_of_other_clients() {
    assert_eq!(
        sentences(&dashboard("errors-at-ingress"), "app/bin"),
        ["bin fails 100 % of its requests through the ingress since 18:54:58 UTC"]
    );
    assert_eq!(dashboard("ingress-silent").last_requests("app/bin"), LastRequests::Succeeded);
}

#[test]
fn findings_of_an_outage_end_with_it_and_name_its_length() {
    let evidence = dashboard("all-mended");
    // As its node has told them during the outage.
    let facts = evidence.findings["app/web"].iter().map(|fact| v1::Finding { over_for: None, ..fact.clone() });
    let findings = Diagnosis::new(&evidence, None).findings("app/web", facts.collect());
    assert!(findings.iter().all(|finding| finding.over_for.is_some()), "{findings:?}");
    assert_eq!(
        Vec::from_iter(findings.iter().map(|finding| &finding.message)),
        [
            "100 % of requests to dash failed for 70s",
            "251 of 1186 connections to bin refused",
            "73 % of requests answered 502 for 94s"
        ]
    );
}

#[test]
fn a_fault_of_rejections_is_not_called_failures() {
    let fault = dashboard("release-rejects").fault_of_requests("app/dash").unwrap();
    assert_eq!(text::fault(&fault), "critical: 94 % are rejected");
}

/// Returns a recording of `web`, an nginx in front of Adminer and some scripts on `php`, which call `db`, and `pay` under TLS.
fn adminer(name: &str) -> Evidence<'static> {
    recordings(&Path::new(DIRECTORY).join("adminer")).remove(name).unwrap()
}

#[test]
fn one_query_in_fifty_that_fails_explains_a_page_in_eight() {
    let told = &sentences(&adminer("table-missing"), "s/web")[0];
    assert!(told.ends_with("because 2 % of php's requests to db fail: unknown table (1146)"), "{told}");
}

#[test]
fn a_database_whose_client_tolerates_its_errors_has_their_code() {
    let told = &sentences(&adminer("table-missing-tolerated"), "s/db")[0];
    assert!(told.starts_with("db fails 11 %") && told.ends_with("; db: unknown table (1146)"), "{told}");
}

#[test]
fn a_peer_under_tls_is_not_named_for_its_jitter() {
    let told = &sentences(&adminer("logins-locked"), "s/web")[0];
    assert!(told.ends_with("because php rejects 66 % of web's requests"), "{told}");
}

#[test]
fn a_route_of_an_earlier_fault_is_not_named() {
    let told = &sentences(&adminer("wrong-port-after-hang"), "s/web")[0];
    assert!(told.contains("connections to php are refused") && !told.contains("/updates"), "{told}");
}
