//! DNS records with which the ACME server validates hosts (DNS-01; RFC 8555, section 8.4). A web service of the operator,
//! the hook, creates and removes them. Its protocol is that of lego's provider `httpreq`.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use hickory_proto::{
    op::{Message, MessageType, OpCode, Query},
    rr::{Name, RData, RecordType},
};
use http::{
    HeaderValue,
    header::{AUTHORIZATION, CONTENT_TYPE},
};
use tokio::{net::UdpSocket, time::timeout};
use warren_telemetry::describe;
use zeroize::Zeroizing;

use crate::outbound;

/// Timeout of a request to the hook. Services of DNS providers can be slow.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait until the records can be resolved. After that, the ACME server decides.
const VISIBLE: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_secs(2);
/// Timeout of a DNS query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// File with the addresses of this machine's DNS servers.
const RESOLV_CONF: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;

/// TXT records: their names, with a dot at the end, by their values. One name can have several values.
pub(super) type Records = BTreeMap<String, String>;

/// The service that creates and removes DNS records.
#[derive(Clone, Debug)]
pub struct DnsHook {
    /// Its URL. Requests go to `/present` and `/cleanup` below it.
    pub url: String,
    /// File with `USER:PASSWORD` for basic authentication.
    pub credentials: Option<PathBuf>,
    /// DNS server that is asked whether the records exist; default: the first of this machine's.
    pub resolver: Option<SocketAddr>,
}

/// Returns the name of the record that validates a host. The record of a wildcard is that of its domain.
pub(super) fn record_name(host: &str) -> String {
    format!("_acme-challenge.{}.", host.strip_prefix("*.").unwrap_or(host))
}

impl DnsHook {
    /// Creates records, and waits until they can be resolved.
    ///
    /// # Errors
    ///
    /// The name of the first record that the hook does not create, and why.
    pub(super) async fn present(&self, records: &Records) -> Result<(), (String, String)> {
        for (value, name) in records {
            self.call("present", name, value).await.map_err(|why| (name.clone(), why))?;
        }
        let visible = async {
            for (value, name) in records {
                while !self.resolves(name, value).await {
                    tokio::time::sleep(POLL).await;
                }
            }
        };
        if !records.is_empty() && timeout(VISIBLE, visible).await.is_err() {
            tracing::warn!("the DNS records for the ACME server cannot be resolved yet; continuing");
        }
        Ok(())
    }

    /// Removes records. Returns those that could not be removed.
    pub(super) async fn clean_up(&self, records: Records) -> Records {
        let mut left = Records::new();
        for (value, name) in records {
            if let Err(error) = self.call("cleanup", &name, &value).await {
                tracing::warn!(name, error, "a DNS record could not be removed; retrying");
                left.insert(value, name);
            }
        }
        left
    }

    async fn call(&self, action: &str, name: &str, value: &str) -> Result<(), String> {
        let url = format!("{}/{action}", self.url.trim_end_matches('/'));
        // Viewers read the failure, so it lacks what may be a user and a password.
        let shown = url.rsplit('@').next().unwrap_or_default();
        let failure = |why: String| format!("--acme-dns-hook: {shown}: {why}");
        let mut client = outbound::builder(&url);
        if !outbound::is_https(&url) {
            // A proxy could read the credentials. No CA certificates are needed, and this machine may have none.
            client = client.no_proxy().tls_certs_only([]);
        }
        let client = client.build().map_err(|error| failure(describe(&error)))?;
        let mut request = client.post(&url).header(CONTENT_TYPE, "application/json");
        if let Some(credentials) = self.credentials()? {
            request = request.header(AUTHORIZATION, credentials);
        }
        let body = serde_json::json!({"fqdn": name, "value": value}).to_string();
        let response = timeout(REQUEST_TIMEOUT, request.body(body).send()).await;
        let response = response.map_err(|_| failure("it does not answer".to_owned()))?;
        let status = response.map_err(|error| failure(describe(&error.without_url())))?.status();
        if status.is_success() { Ok(()) } else { Err(failure(format!("it answers with status {status}"))) }
    }

    /// Returns the header with the user and the password.
    fn credentials(&self) -> Result<Option<HeaderValue>, String> {
        let Some(path) = &self.credentials else { return Ok(None) };
        let failure = |why: &str| format!("--acme-dns-hook-credentials: {}: {why}", path.display());
        let text = warren_input::read_text(path).map(Zeroizing::new).map_err(|error| failure(&error.to_string()))?;
        let text = text.trim();
        if !text.contains(':') {
            return Err(failure("it is not USER:PASSWORD"));
        }
        let header = HeaderValue::try_from(format!("Basic {}", BASE64_STANDARD.encode(text)));
        let mut header = header.map_err(|error| failure(&error.to_string()))?;
        header.set_sensitive(true);
        Ok(Some(header))
    }

    /// Whether a record can be resolved.
    async fn resolves(&self, name: &str, value: &str) -> bool {
        let of_system = || servers(&std::fs::read_to_string(RESOLV_CONF).unwrap_or_default());
        for server in self.resolver.map_or_else(of_system, |server| vec![server]) {
            if let Ok(Ok(texts)) = timeout(QUERY_TIMEOUT, texts(server, name)).await {
                return texts.iter().any(|text| text == value.as_bytes());
            }
        }
        false
    }
}

/// Returns the DNS servers in the text of a `resolv.conf`.
fn servers(text: &str) -> Vec<SocketAddr> {
    let lines = text.lines().filter_map(|line| line.trim().strip_prefix("nameserver"));
    lines.filter_map(|rest| Some(SocketAddr::new(rest.trim().parse().ok()?, DNS_PORT))).collect()
}

/// Queries the TXT records of a name.
async fn texts(server: SocketAddr, name: &str) -> io::Result<Vec<Vec<u8>>> {
    /// Maximum size of a response without EDNS.
    const MAX_RESPONSE: usize = 512;
    let mut question = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    question.metadata.recursion_desired = true;
    question.add_query(Query::query(Name::from_ascii(name).map_err(io::Error::other)?, RecordType::TXT));
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(&question.to_vec().map_err(io::Error::other)?).await?;
    let mut buffer = [0; MAX_RESPONSE];
    let length = socket.recv(&mut buffer).await?;
    let answer = Message::from_vec(&buffer[..length]).map_err(io::Error::other)?;
    if answer.metadata.id != question.metadata.id {
        return Err(io::Error::other("mismatched DNS response"));
    }
    // A record can consist of several strings.
    let texts = answer.answers.iter().filter_map(|record| match &record.data {
        RData::TXT(text) => Some(text.txt_data.iter().flat_map(|part| part.iter().copied()).collect::<Vec<u8>>()),
        _ => None,
    });
    Ok(texts.collect())
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use hickory_proto::rr::{Record, rdata::TXT};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    /// Starts a DNS server on which each name has the TXT record `value`.
    async fn dns_server(value: &'static str) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
        let address = socket.local_addr().expect("an address");
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                let question = Message::from_vec(&buffer[..length]).expect("a question");
                let mut answer = Message::response(question.metadata.id, OpCode::Query);
                let name = question.queries[0].name().clone();
                answer.add_answer(Record::from_rdata(name, 1, RData::TXT(TXT::new(vec![value.to_owned()]))));
                socket.send_to(&answer.to_vec().expect("a message"), client).await.expect("sent");
            }
        });
        address
    }

    /// Starts a hook that fails to remove records. Returns its URL and the requests that it gets.
    async fn hook() -> (String, Arc<Mutex<Vec<String>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}/dns/", listener.local_addr().expect("an address"));
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let received = Arc::clone(&requests);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = String::new();
                // The request ends with its JSON body, which has no nested objects.
                while !request.ends_with('}') {
                    let mut buffer = [0; 1024];
                    let length = stream.read(&mut buffer).await.expect("a request");
                    request.push_str(&String::from_utf8_lossy(&buffer[..length]));
                }
                let status = if request.starts_with("POST /dns/present ") { "200 OK" } else { "503 Unavailable" };
                received.lock().expect("not poisoned").push(request);
                let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
                stream.write_all(response.as_bytes()).await.expect("sent");
            }
        });
        (url, requests)
    }

    #[tokio::test]
    async fn a_hook_creates_and_removes_records() {
        let (url, requests) = hook().await;
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("credentials");
        std::fs::write(&file, "warren:secret\n").expect("writable");
        let hook = DnsHook { url, credentials: Some(file.clone()), resolver: Some(dns_server("digest").await) };
        let records = Records::from([("digest".to_owned(), record_name("*.a.example"))]);
        hook.present(&records).await.expect("created");
        assert_eq!(hook.clean_up(records.clone()).await, records);
        let requests = requests.lock().expect("not poisoned").clone();
        assert_eq!(requests.len(), 2);
        for (request, path) in requests.iter().zip(["/dns/present", "/dns/cleanup"]) {
            assert!(request.starts_with(&format!("POST {path} HTTP/1.1\r\n")), "{request}");
            assert!(request.contains("authorization: Basic d2FycmVuOnNlY3JldA==\r\n"), "{request}");
            assert!(request.ends_with(r#"{"fqdn":"_acme-challenge.a.example.","value":"digest"}"#), "{request}");
        }
        std::fs::write(&file, "secret").expect("writable");
        let (_, error) = hook.present(&records).await.expect_err("there is no user");
        assert!(error.ends_with("it is not USER:PASSWORD") && !error.contains("secret"), "{error}");
    }

    #[tokio::test]
    async fn only_the_expected_value_counts() {
        let hook = DnsHook { url: String::new(), credentials: None, resolver: Some(dns_server("one").await) };
        assert!(hook.resolves("_acme-challenge.a.example.", "one").await);
        assert!(!hook.resolves("_acme-challenge.a.example.", "other").await);
    }

    #[test]
    fn all_usable_dns_servers_are_found() {
        let text = "# nameserver 192.0.2.1\nsearch example\nnameserver fe80::1%eth0\nnameserver\t192.0.2.2\nnameserver 192.0.2.3";
        assert_eq!(servers(text), [2, 3].map(|last| SocketAddr::from(([192, 0, 2, last], 53))));
        assert_eq!(servers("search example\n"), []);
    }
}
