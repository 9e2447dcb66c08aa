//! Tests that a manifest gives the same object however it is written, or a message that names the cause.

use warren_proto::v1;

use crate::{Invalid, Object, Source, identity, manifest_of, read, warnings};

/// Parses a document whose fourth line begins `rest`. Returns the object with its warnings, or the errors.
fn parsed(kind: &str, rest: &str) -> Result<(Object, String), String> {
    let text = format!("apiVersion: warren.io/v1\nkind: {kind}\nmetadata: {{name: a}}\n{rest}\n");
    let source = Source { file: "m".into(), lines_before: 0, text };
    let shown = |all: Vec<Invalid>| all.iter().map(|one| one.shown(&source, "")).collect::<Vec<_>>().join("\n");
    let object = read(&source).object.map_err(shown)?;
    let warnings = shown(warnings(&source, &object));
    Ok((object, warnings))
}

fn service(fields: &str) -> Result<v1::ServiceSpec, String> {
    match parsed("Service", &format!("spec: {{{fields}}}"))?.0 {
        Object::Service(spec) => Ok(spec),
        other => panic!("not a service: {other:?}"),
    }
}

#[test]
fn a_mode_is_octal_and_never_a_misread_decimal() {
    let modes = |mode: &str| {
        let of = |fields: String| service(&fields).map(|spec| spec.container.expect("a container"));
        [
            of(format!("secrets: [{{source: s, mode: {mode} }}]")).map(|it| it.secrets[0].mode),
            of(format!(r#""configs": [{{"source":"s","mode":{mode}}}]"#)).map(|it| it.configs[0].mode),
            of(format!("tmpfs: [{{target: /t, mode: {mode} # why\n }}]")).map(|it| it.mounts[0].mode),
        ]
    };
    for bits in
        [0o400_u32, 0o440, 0o444, 0o500, 0o550, 0o555, 0o600, 0o640, 0o644, 0o660, 0o700, 0o755, 0o770, 0o777, 0o1777]
    {
        for octal in [format!("{bits:o}"), format!("0{bits:o}"), format!("0o{bits:o}"), format!("'{bits:o}'")] {
            assert_eq!(modes(&octal), [Ok(bits), Ok(bits), Ok(bits)], "{octal}");
        }
        for refused in modes(&bits.to_string()) {
            let message = refused.expect_err("decimal");
            assert!(message.contains(&format!("write \"0{bits:o}\" if it is decimal")), "{message}");
        }
    }
    for (explicit, bits) in [("0256", 0o256), ("\"511\"", 0o511), ("404", 0o404)] {
        assert_eq!(modes(explicit), [Ok(bits), Ok(bits), Ok(bits)], "{explicit}");
    }
}

#[test]
fn spellings_of_kubernetes_and_docker_keep_their_meaning() {
    for (theirs, ours) in [
        ("resources: {limits: {cpus: 500m}}", "resources: {limits: {cpus: 0.5}}"),
        ("resources: {requests: {cpu: 2}}", "resources: {reservations: {cpus: 2}}"),
        ("restartPolicy: Always", "restartPolicy: any"),
        ("restartPolicy: OnFailure", "restartPolicy: on-failure"),
        ("restartPolicy: {condition: Never}", "restartPolicy: never"),
        ("env: {COMMIT: 12e45678}", "env: {COMMIT: '12e45678'}"),
        ("ports: [{containerPort: 80, hostPort: 81, hostIP: ''}]", "ports: ['81:80']"),
        ("dependsOn: {a: started, b: ~}", "dependsOn: ['a:started', b]"),
        ("updateConfig: {failureAction: rollback, maxSurge: 2}", "updateConfig: {onFailure: rollback, maxSurge: '2'}"),
        ("updateConfig: {autoRollbackEnabled: true}", "updateConfig: {onFailure: rollback}"),
        ("imagePullPolicy: Never", "pullPolicy: Never"),
        ("ports: [80, 53/udp]", "ports: [{containerPort: 80}, {containerPort: 53, protocol: udp}]"),
        ("ports: [8000-8001:80-81, 22:22]", "ports: ['8000:80', '8001:81', '22:22']"),
        ("ports: [127.0.0.1:81:80]", "ports: [{containerPort: 80, hostPort: 81, hostIP: 127.0.0.1}]"),
    ] {
        let written = |fields: &str| {
            manifest_of(&v1::Service { spec: Some(service(fields).expect(fields)), ..Default::default() })
        };
        assert_eq!(written(theirs), written(ours), "{theirs}");
    }
    for rest in ["", "spec:"] {
        assert_eq!(parsed("volume", rest).expect("valid").0.name().to_string(), "volume a");
    }
}

#[test]
fn an_anchor_may_be_used_often_but_not_multiplied() {
    let args =
        service(&format!("args: [&a b{}]", ", *a".repeat(499))).expect("valid").container.expect("a container").args;
    assert_eq!(args, ["b"; 500]);
    let levels = (1..30).map(|i| format!("x-{i}: &a{i} [{}]\n", format!("*a{}, ", i - 1).repeat(9)));
    let message = parsed("Volume", &format!("x-0: &a0 []\n{}", levels.collect::<String>())).expect_err("too large");
    assert!(message.ends_with("aliases expand the document to more than 100 times its size"), "{message}");
}

#[test]
fn causes_that_cannot_be_seen_are_named_with_their_line() {
    for (rest, expected) in [
        ("spec:\n  image:\u{a0}a", "m:5: the line has a no-break space (U+00A0)"),
        ("# a\u{a0}comment\nspec:\n\u{a0}\u{a0}image: a", "m:6: the line has a no-break space"),
        ("spec:\n  image\u{200b}: a", "m:5: the line has an invisible character (U+200B)"),
        ("spec:\n  user: 'a\u{a0}b'\n  imgae: a", "m:6: spec.imgae: unknown field"),
        ("spec:\n  env:\n    PASSWORD: !abc", "m:6: a value that begins with ! is a YAML tag"),
        ("x-a: &a b\nspec:\n  replicas: *a", "m:6: spec.replicas: must be a whole number"),
        ("sepc: {}", "m:4: sepc: unknown field"),
    ] {
        let message = parsed("Service", rest).expect_err(rest);
        assert!(message.starts_with(expected), "{rest}: {message}");
    }
}

#[test]
fn values_that_are_probably_not_meant_get_a_warning() {
    for (spec, expected) in [
        ("{data: changeme}", "spec.data: is base64 for 6 bytes that are not text"),
        ("{stringData: !p w}", "is a YAML tag"),
        ("{data: cHcK}", "ends with a newline"),
        ("\n  stringData: |\n    pw", "ends with a newline"),
        ("{stringData: “pw”}", "m:4: a typographic quote"),
        ("{stringData: p\u{a0}w}", "m:4: a no-break space"),
    ] {
        let (_, warnings) = parsed("Secret", &format!("spec: {spec}")).expect(spec);
        assert!(warnings.contains(expected), "{spec}: {warnings}");
    }
    let (_, warnings) = parsed("Service", "spec:\n  env:\n    PASSWORD: &abc\n    USER: a").expect("valid");
    assert!(warnings.starts_with("m:6: the value is empty"), "{warnings}");
    for spec in ["{data: cHdk}", "{data: gIGCgw==}", "{stringData: '“pw”'}"] {
        assert_eq!(parsed("Secret", &format!("spec: {spec}")).expect(spec).1, "");
    }
}

#[test]
fn a_document_with_an_invalid_spec_still_names_its_object() {
    let source = |stack: &str| {
        let text = format!("apiVersion: v1\nkind: Config\nmetadata: {{name: a, {stack}}}\nspec: {{}}");
        Source { file: "m".into(), lines_before: 0, text }
    };
    for (field, stack) in [
        ("", None),
        ("stack: prod", Some("prod")),
        ("namespace: prod", Some("prod")),
        ("stack: default", Some("default")),
    ] {
        let found = identity(&source(field)).expect(field);
        assert_eq!(found.name.to_string(), "config a");
        assert_eq!(found.stack.as_ref().map(warren_spec::Stack::as_str), stack);
        assert_eq!(read(&source(field)).identity, Some(found));
    }
    for field in ["stack: Prod", "stack: ''", "stack: ~"] {
        assert_eq!(identity(&source(field)).expect_err(field).path, "metadata.stack");
    }
    let misspelt = Source { text: source("").text.replace("{}", "{externl: true}"), ..source("") };
    assert_eq!(identity(&misspelt).expect_err("unknown").path, "spec.externl");
}

#[test]
fn an_external_object_has_nothing_but_its_name() {
    let name = v1::ObjectName::new(v1::ObjectKind::Volume, "a");
    assert_eq!(parsed("Volume", "spec: {external: true}").expect("valid").0, Object::External(name));
    assert_eq!(parsed("Volume", "spec: {external: false}"), parsed("Volume", ""));
    for (kind, spec, expected) in [
        ("Secret", "spec: {external: true, stringData: a}", "m:4: spec.external: cannot be combined"),
        ("Service", "spec: {external: true}", "m:4: spec.external: unknown field"),
    ] {
        let message = parsed(kind, spec).expect_err(spec);
        assert!(message.starts_with(expected), "{message}");
    }
}
