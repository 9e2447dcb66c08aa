use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE},
};

use super::*;

#[test]
fn a_value_is_hidden_in_each_spelling() {
    const SECRET: &str = "s3/cr\"et p@ß?>>";
    let mask = Mask::new([format!("{SECRET}\n")]);
    for spelling in [
        SECRET,
        "s3%2Fcr%22et%20p%40%C3%9F%3F%3E%3E",
        "s3/cr%22et+p%40%c3%9f%3f%3e%3e",
        r#"s3\/cr\"et p@\u00df?\u003e\u003e"#,
        r#"s3/cr"et p@\xc3\x9f?>>"#,
        "s3/cr&quot;et p@ß?&gt;&gt;",
        "s3&#x2F;cr&#34;et p@&#223;?&#X3e;&#062;",
        r"s3\/cr&quot;et p%40\u00df?&gt;&gt;",
        &STANDARD.encode(SECRET),
        &STANDARD.encode(format!("app:{SECRET}\n")),
        &URL_SAFE.encode(format!("root:{SECRET} and more")),
        &STANDARD.encode(format!("app:{SECRET}")).replace('+', "%2B").replace('/', "%2F").replace('=', "%3D"),
    ] {
        assert_eq!(mask.apply_to_str(&format!("refused <{spelling}>, 5 %")), "refused <(hidden)>, 5 %", "{spelling}");
    }
}

#[test]
fn parts_of_a_secret_are_hidden() {
    let key = String::from_iter((0..100).map(|number| format!("{number:02}k")));
    let mask = Mask::new([
        "postgres://app:hunter22@db/shop",
        "amqp://app:p%40ssword1@mq",
        "A=1\nDB_PASSWORD=swordfish\n}",
        &key,
    ]);
    for (text, expected) in [
        ("tried hunter22 and swordfish }", "tried (hidden) and (hidden) }"),
        ("tried p@ssword1", "tried (hidden)"),
        (&format!("key {}...", &key[..40]), "key (hidden)..."),
        (&format!("key ...{}!", &key[101..170]), "key ...(hidden)!"),
        (&STANDARD.encode(&key)[76..152], "(hidden)"),
    ] {
        assert_eq!(mask.apply_to_str(text), expected);
    }
}

#[test]
fn a_random_value_in_a_file_of_settings_is_hidden_by_itself() {
    let mask =
        Mask::new([r#"{"type":"service_account","signing":"inner9f8e7d6c"}"#, "HOST=db1\nSTRIPE=sk_test_51Habc"]);
    let masked = mask.apply_to_str("service_account at db1 refused 'inner9f8e7d6c' and sk_test_51Habc");
    assert_eq!(masked, "service_account at db1 refused '(hidden)' and (hidden)");
}

#[test]
fn a_short_value_is_hidden_only_by_itself_and_an_empty_one_never() {
    let mask = Mask::new(["app", "", "\n"]);
    assert_eq!(mask.apply_to_str("happy with app"), "happy with (hidden)");
}

#[test]
fn credentials_are_hidden_by_their_form() {
    for text in [
        "cannot connect to postgres://app:<hunter2>@db:5432/shop",
        "redis://:<p@ss/word>@cache",
        "clone https://<0123456789abcdef0123>@example.com/a.git",
        "dial app:<hunter2>@tcp(db:3306)/shop",
        "host=db PGPASSWORD=<a&b;c> sslmode=off",
        "GET /hook?api_key=<abc> HTTP/1.1",
        r#"{"user":"ada","password":"<two \" words>","n":1}"#,
        r#"{"body":"{\"accessToken\":\"<abc>\"}"}"#,
        "{'db_pass': '<two words>'}",
        "[client_secret] => <abc>",
        "password: <swordfish>",
        r#""password" : "<swordfish>","#,
        "\x1b[3mpassword\x1b[0m\x1b[2m=\x1b[0m<swordfish> port=1",
        "X-Auth-Token: <a1b2c3>",
        "mysqld --password <swordfish> --port 1",
        "Authorization: Basic <YTpiYzEy>",
        "sent Bearer <abc.def> twice",
        "Cookie: <session=abc; theme=dark>",
        "got <eyJhbGciOiJ9.eyJzdWIiOiJ9.c2ln> and <AKIAABCDEFGHIJKLMNOP>",
        "POST https://hooks.slack.com/services/<T0/B0/abc> failed",
    ] {
        let marked = text.replace("=>", "=\0");
        let parts = Vec::from_iter(marked.split(['<', '>']).map(|part| part.replace('\0', ">")));
        let expected = parts.iter().enumerate().map(|(at, part)| if at % 2 == 0 { part.as_str() } else { "(hidden)" });
        let masked = Mask::default().apply_to_str(&parts.concat());
        assert_eq!(masked, String::from_iter(expected));
        assert_eq!(Mask::default().apply_to_str(&masked), masked, "a second time");
    }
}

#[test]
fn the_reason_of_a_failure_stays() {
    for text in [
        "FATAL: password authentication failed for user \"app\"",
        "Access denied for user 'app'@'10.0.0.1' (using password: YES)",
        "invalid token: expired",
        "missing Bearer token",
        "cannot read secret: no such file",
        "GET http://web:8080/users/ada@example.com 500",
        "git clone ssh://git@example.com:22/shop",
        "tokens=512 bypass=1 PASSWORD_FILE=/run/secrets/db",
    ] {
        assert_eq!(Mask::default().apply_to_str(text), text);
    }
}

#[test]
fn variables_are_secrets_by_their_names_or_forms() {
    let env = [
        ("ALLOW_EMPTY_PASSWORD", "yes"),
        ("DATABASE_URL", "mysql://app:hunter2@db"),
        ("DB_PASSWORD", "two words"),
        ("DB_PASSWORD_FILE", "/run/secrets/db"),
        ("PWD", "/srv"),
        ("CHAT_WEBHOOK_URL", "https://a.org/x9"),
        ("MAILER_KEY", "0123456789abcdef"),
        ("SORT_KEY", "name"),
        ("TLS_KEY", "/etc/ssl/private/site.pem"),
    ];
    assert_eq!(secrets_in_env(env), [&b"hunter2"[..], b"two words", b"https://a.org/x9", b"0123456789abcdef"]);
}

#[test]
fn a_password_is_found_by_its_place_in_a_file_of_credentials() {
    for file in [
        "# main\r\ndb:5432:*:app:wombats\r\n*:*:*:admin:other\r\n",
        "app:wombats\n",
        "machine db login app password wombats\n",
    ] {
        let masked = Mask::new([file]).apply_to_str("app cannot use wombats at db:5432");
        assert_eq!(masked, "app cannot use (hidden) at db:5432", "{file}");
    }
}
