//! Transactions as entries of the log.

use std::io;

use super::{OLDEST_SCHEMA, SCHEMA, Transaction};

/// Encodes a transaction for the log of a cluster with this schema: the schema's number, a space, and JSON. A
/// transaction that raises the schema is written in the new one.
///
/// # Errors
///
/// When the transaction requires a later schema.
pub fn encode(transaction: &Transaction, schema: u32) -> serde_json::Result<String> {
    let schema = schema.max(transaction.raises_schema_to());
    let since = transaction.since();
    if since > schema {
        let why = format!("it needs schema {since}, and the cluster's log is of schema {schema}");
        return Err(serde::ser::Error::custom(why));
    }
    Ok(format!("{schema} {}", serde_json::to_string(transaction)?))
}

/// Decodes a transaction of any schema from `OLDEST_SCHEMA` to `newest`.
pub fn decode(command: &str, newest: u32) -> io::Result<Transaction> {
    let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
    // Transactions of the oldest schema have no number.
    let (schema, json) = match command.split_once(' ') {
        Some((number, json)) if !number.starts_with('{') => (number.parse().unwrap_or(u32::MAX), json),
        _ => (OLDEST_SCHEMA, command),
    };
    if !(OLDEST_SCHEMA..=newest).contains(&schema) {
        let known = format!("this manager reads {OLDEST_SCHEMA} to {newest}");
        return Err(invalid(format!(
            "the log holds a transaction of schema {schema}, {known}: another version wrote it"
        )));
    }
    let transaction: Transaction = serde_json::from_str(json)
        .map_err(|error| invalid(format!("the log holds a transaction that this version cannot read: {error}")))?;
    // Fails like an earlier version of Warren that reads only up to `newest`, and would not know this change. Never the
    // case in a log that `encode` wrote.
    if newest < SCHEMA && transaction.since() > newest {
        let since = transaction.since();
        return Err(invalid(format!("the log of schema {schema} holds a change that needs schema {since}")));
    }
    Ok(transaction)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use warren_proto::v1;

    use super::*;
    use crate::{Change, Expected, fixtures::service};

    /// First schema in which a secret can be an environment variable.
    const SECRET_OPTIONS: u32 = 7;

    #[test]
    fn older_transactions_are_read_and_newer_ones_rejected() {
        let transaction = Transaction { request_id: "a b".to_owned(), ..Transaction::default() };
        let encoded = encode(&transaction, 5).expect("encodes");
        assert!(encoded.starts_with("5 {"), "{encoded}");
        assert_eq!(decode(&encoded, SCHEMA).expect("reads what it wrote"), transaction);
        let json = serde_json::to_string(&transaction).expect("encodes");
        assert_eq!(decode(&json, SCHEMA).expect("reads the oldest"), transaction);
        let refused = decode(&format!("99 {json}"), SCHEMA).expect_err("is of the future").to_string();
        assert!(refused.contains("schema 99"), "{refused}");
        assert!(decode("4 {", SCHEMA).expect_err("is cut").to_string().contains("cannot read"));
        assert!(decode("x {}", SCHEMA).is_err());
    }

    #[test]
    fn changes_of_a_later_schema_are_rejected() {
        let drain = Transaction { changes: vec![Change::Drain { id: "c".into() }], ..Transaction::default() };
        // As if it had been written without checking the cluster's schema.
        let command = format!("5 {}", serde_json::to_string(&drain).expect("encodes"));
        let refused = decode(&command, 5).expect_err("is of a later version").to_string();
        assert!(refused.contains("the log of schema 5 holds a change that needs schema 8"), "{refused}");
        assert_eq!(decode(&command, SCHEMA).expect("is known"), drain);
    }

    #[test]
    fn changes_unknown_to_older_members_are_not_written() {
        let mut service = service("s", "web", 1);
        let mount = v1::SecretMount { source: "key".to_owned(), env: "KEY".to_owned(), ..Default::default() };
        Arc::make_mut(&mut service.spec.container).secrets.push(mount);
        let change = Change::PutService { service: Box::new(service), expected: Expected::Absent };
        let transaction = Transaction { changes: vec![change.clone()], ..Transaction::default() };
        let refused =
            encode(&transaction, SECRET_OPTIONS - 1).expect_err("an earlier version's member does not know it");
        assert!(refused.to_string().contains("needs schema 7, and the cluster's log is of schema 6"), "{refused}");
        assert!(encode(&transaction, SECRET_OPTIONS).is_ok());
        // A transaction that raises the schema is read only by managers that support the new one.
        let changes = vec![Change::RaiseSchema(SECRET_OPTIONS), change];
        assert!(encode(&Transaction { changes, ..Transaction::default() }, OLDEST_SCHEMA).is_ok());
    }
}
