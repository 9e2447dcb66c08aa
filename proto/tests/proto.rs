//! Outside the library, whose generated code would be compiled a second time for them.

use tonic::{Code, Status};
use warren_proto::{
    details::{Details, Missing, Violation},
    v1::{self, Cause},
};

#[test]
fn causes_are_read_from_details_and_never_from_text() {
    let message = "volume \"db\" is not empty: use --force to replace its content";
    assert_eq!(Details::of(&Status::failed_precondition(message)).cause, Cause::Unspecified);
    let stated = Details::from(Cause::Locked).status(Code::FailedPrecondition, message);
    assert_eq!(Details::of(&stated).cause, Cause::Locked);

    let web = Missing { kind: "service".to_owned(), name: "web".to_owned() };
    assert_eq!(Missing::of(&Status::not_found("there is no service \"web\"")), None);
    assert_eq!(Missing::of(&web.status("there is no node \"a\"")), Some(web));
}

#[test]
fn debug_output_has_no_secrets() {
    let spec = v1::TlsCertificateSpec { private_key: b"key".to_vec(), ..Default::default() };
    let request = v1::CreateTlsCertificateRequest { spec: Some(spec), ..Default::default() };
    assert!(format!("{request:?}").contains("Some(TlsCertificateSpec { .. })"), "{request:?}");
    let value = v1::SecretValue { data: b"password".to_vec(), ..Default::default() };
    assert_eq!(format!("{value:?}"), "SecretValue { .. }");
}

fn with(count: usize, why: &str) -> Details {
    let violation = Violation { field: "spec.ports[0]".to_owned(), why: why.to_owned(), cause: Cause::PortTaken };
    Details { violations: vec![violation; count], ..Cause::PortTaken.into() }
}

#[test]
fn details_are_read_back_from_a_status() {
    assert_eq!(Details::of(&with(2, "is taken").status(Code::AlreadyExists, "taken")), with(2, "is taken"));
    assert_eq!(Details::of(&Status::internal("plain")), Details::default());
}

#[test]
fn many_and_long_violations_fit_into_headers_and_are_counted() {
    for why in ["is taken".to_owned(), "é".repeat(50_000)] {
        let status = with(500, &why).status(Code::InvalidArgument, &why);
        let read = Details::of(&status);
        assert!(!read.violations.is_empty());
        assert_eq!(read.violations.len() + read.omitted, 500);
        let response = status.into_http::<()>();
        assert!(response.headers().values().map(|value| value.len()).sum::<usize>() < 15_000);
    }
}

#[test]
fn only_a_missing_program_is_not_found() {
    for (message, expected) in [
        (r#"unable to start container process: exec: "x": executable file not found in $PATH"#, true),
        (r#"exec: "/x": stat /x: no such file or directory"#, true),
        ("executable file `x` not found in $PATH: No such file or directory", true),
        (r#"exec: "/etc": permission denied"#, false),
        (r#"exec failed: chdir to cwd ("/x") set in config.json failed: no such file or directory"#, false),
        (r#"error mounting "/x" to rootfs at "/x": stat /x: no such file or directory"#, false),
        ("no running task found: task x not found", false),
    ] {
        assert_eq!(v1::ExecFailed::of_runtime(message.to_owned()).not_found, expected, "{message}");
    }
}
