use std::time::{Duration, SystemTime};

use tokio::net::TcpListener;
use tokio_stream::StreamExt as _;

use super::{
    incoming::{ANONYMOUS_TIMEOUT, CONNECTIONS_PER_MEMBER, MAX_ANONYMOUS_PER_CLIENT},
    *,
};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Timeout for what should happen at once, also on a busy machine.
const SOON: Duration = Duration::from_secs(30);
/// How long to wait for what should not happen.
const BRIEFLY: Duration = Duration::from_millis(400);

fn authority(cluster: &str) -> Authority {
    Authority::generate(cluster, SystemTime::now()).expect("an authority")
}

fn identity(role: Role, id: &str) -> Identity {
    Identity { cluster: "c".to_owned(), role, id: id.to_owned() }
}

fn credentials(authority: &Authority, identity: &Identity, at: SystemTime) -> Credentials {
    let request = Request::new().expect("a request");
    let certificate = authority.sign(request.pem(), identity, at, DAY).expect("a certificate");
    Credentials::new(&request.key_pem(), &certificate, authority.certificate_pem()).expect("credentials")
}

#[test]
fn tokens_parse_back_and_malformed_ones_are_rejected() {
    let authority = authority("c");
    let secret = Secret::random().expect("random");
    let token = Token::new(authority.certificate_pem(), secret.clone()).expect("a token");
    let text = token.to_string();
    assert!(text.starts_with("WRN-1-"), "{text}");
    assert_eq!(text.parse::<Token>().expect("a token"), token);
    assert_eq!(Token::read_secret(&token.secret()).expect("a secret").hash(), secret.hash());
    assert_ne!(Secret::random().expect("random").hash(), secret.hash());
    for wrong in ["", "WRN-2-a-b", "WRN-1-", "WRN-1-a-b", &text[..text.len() - 1], &text.replace("WRN-1-", "WRN-1-a")] {
        assert!(wrong.parse::<Token>().is_err(), "{wrong}");
    }
    assert!(!format!("{token:?}{secret:?}").contains(&token.secret()));
}

#[test]
fn credentials_keep_the_identity_signed_by_the_ca() {
    let directory = tempfile::tempdir().expect("a directory");
    assert!(Credentials::load(directory.path()).expect("readable").is_none());
    let authority = authority("c");
    let worker = identity(Role::Worker, "w");
    let request = Request::new().expect("a request");
    let certificate = authority.sign(request.pem(), &worker, SystemTime::now(), DAY).expect("a certificate");
    let key = request.key_pem();
    let made = Credentials::create(directory.path(), &key, &certificate, authority.certificate_pem()).expect("kept");
    let loaded = Credentials::load(directory.path()).expect("readable").expect("there");
    for credentials in [&made, &loaded] {
        assert_eq!(credentials.identity(), worker);
        assert_eq!(credentials.authorities().trim(), authority.certificate_pem().trim());
        let (from, to) = credentials.validity();
        assert!(from < SystemTime::now() && to > SystemTime::now() && to < SystemTime::now() + 2 * DAY);
    }
    assert!(!format!("{made:?}{request:?}{authority:?}{key:?}").contains("PRIVATE"));
    // The key must match the certificate.
    let other = Request::new().expect("a request").key_pem();
    assert!(Credentials::new(&other, &certificate, authority.certificate_pem()).is_err());
    assert!(Credentials::new(&key, &certificate, "").is_err());
    // Only the public key is taken from a signing request.
    let mut greedy = rcgen::CertificateParams::new(vec!["warren-manager".to_owned()]).expect("names");
    greedy.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    greedy.distinguished_name.push(rcgen::DnType::OrganizationalUnitName, "manager");
    let key = rcgen::KeyPair::generate().expect("a key");
    let asked = greedy.serialize_request(&key).and_then(|request| request.pem()).expect("a request");
    let certificate = authority.sign(&asked, &worker, SystemTime::now(), DAY).expect("a certificate");
    let got = Credentials::new(&key.serialize_pem(), &certificate, authority.certificate_pem()).expect("credentials");
    assert_eq!(got.identity(), worker);
    assert!(Authority::from_pem(&certificate, &key.serialize_pem()).is_err(), "it is no authority");
    let another = self::authority("c");
    assert!(Authority::from_pem(authority.certificate_pem(), &another.key_pem()).is_err(), "of another key");
    assert!(Authority::from_pem(authority.certificate_pem(), &authority.key_pem()).is_ok());
    assert!(authority.sign("nonsense", &worker, SystemTime::now(), DAY).is_err());
}

#[tokio::test]
async fn a_certificate_is_renewed_before_it_expires() {
    let directory = tempfile::tempdir().expect("a directory");
    let authority = authority("c");
    let worker = identity(Role::Worker, "w");
    let request = Request::new().expect("a request");
    // Certificates are backdated by an hour, so more than half of this one's lifetime is over.
    let short = Duration::from_secs(60);
    let certificate = authority.sign(request.pem(), &worker, SystemTime::now(), short).expect("a certificate");
    let own = authority.certificate_pem().to_owned();
    let made = Credentials::create(directory.path(), &request.key_pem(), &certificate, &own).expect("kept");
    let end = made.validity().1;
    let asked = std::sync::atomic::AtomicU32::new(0);
    let ask = |request: String| -> Asked {
        let signed = if asked.fetch_add(1, std::sync::atomic::Ordering::Relaxed) == 0 {
            Err("not now".to_owned())
        } else {
            let signed = authority.sign(&request, &worker, SystemTime::now(), DAY).expect("a certificate");
            Ok((signed, own.clone()))
        };
        Box::pin(async { signed })
    };
    let (_wanted, never) = tokio::sync::watch::channel(None);
    let renewed = async {
        while made.validity().1 <= end {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        () = keep_valid(made.clone(), directory.path(), never, ask) => panic!("it never ends"),
        renewed = tokio::time::timeout(SOON, renewed) => renewed.expect("it is renewed"),
    }
    let kept = Credentials::load(directory.path()).expect("readable").expect("there");
    assert_eq!((kept.validity(), kept.identity()), (made.validity(), worker.clone()));
    assert_eq!(asked.into_inner(), 2, "refused once, and asked once more");
}

/// Returns the peer that a manager sees; `None` if it sees none within this time.
async fn seen(manager: &Credentials, dial: impl FnOnce(&str) -> Dialer, within: Duration) -> Option<Peer> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let mut incoming = incoming(listener, manager.clone());
    let dialer = dial(&address);
    let call = tokio::spawn(async move { dialer.connect().await.map(drop) });
    let seen = tokio::time::timeout(within, incoming.next()).await.ok().flatten();
    call.abort();
    seen.map(|incoming| tonic::transport::server::Connected::connect_info(&incoming.expect("a connection")))
}

/// Whether the manager closes this connection within this time.
async fn ends(connection: &mut Incoming, within: Duration) -> bool {
    let mut byte = [0; 1024];
    let end = async { while tokio::io::AsyncReadExt::read(connection, &mut byte).await.is_ok_and(|read| read > 0) {} };
    tokio::time::timeout(within, end).await.is_ok()
}

/// Clients without a certificate cannot block others, not even from the same address.
#[tokio::test]
async fn clients_without_certificates_cannot_block_others() {
    let ours = authority("c");
    let manager = credentials(&ours, &identity(Role::Manager, "1"), SystemTime::now());
    let worker = credentials(&ours, &identity(Role::Worker, "w"), SystemTime::now());
    let token = Token::new(ours.certificate_pem(), Secret::random().expect("random")).expect("a token");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let mut incoming = incoming(listener, manager.clone());
    // Connections without a handshake.
    let mut silent = Vec::new();
    for _ in 0..600 {
        silent.push(tokio::net::TcpStream::connect(&address).await.expect("connected"));
    }
    let mut calls = Vec::new();
    let mut enter = async |dialer: Dialer| {
        calls.push(tokio::spawn(async move { dialer.connect().await }));
        let next = tokio::time::timeout(SOON, incoming.next()).await.expect("admitted");
        next.expect("more").expect("a connection")
    };
    let newcomer = || Dialer::newcomer(&address, &token).expect("an address");
    let mut there = Vec::new();
    for _ in 0..MAX_ANONYMOUS_PER_CLIENT {
        there.push(enter(newcomer()).await);
    }
    assert!(!ends(&mut there[0], BRIEFLY).await, "there is room for so many");
    let mut next = enter(newcomer()).await;
    assert!(ends(&mut there[0], SOON).await, "the oldest makes room");
    assert!(!ends(&mut there[1], BRIEFLY).await, "the others stay");
    let mut member = enter(Dialer::new(&address, &worker).expect("an address")).await;
    assert!(member.peer().identity.is_some());
    there.push(enter(newcomer()).await);
    assert!(!ends(&mut member, BRIEFLY).await, "members do not count among them");
    // Their connections are closed after `ANONYMOUS_TIMEOUT`.
    tokio::time::pause();
    tokio::time::advance(ANONYMOUS_TIMEOUT + Duration::from_secs(1)).await;
    let mut byte = [0];
    let end = tokio::io::AsyncReadExt::read_exact(&mut next, &mut byte).await.expect_err("it is over");
    assert_eq!(end.kind(), std::io::ErrorKind::ConnectionAborted);
    let end = tokio::io::AsyncWriteExt::write_all(&mut next, &byte).await.expect_err("nor to be written to");
    assert_eq!(end.kind(), std::io::ErrorKind::ConnectionAborted);
    calls.iter().for_each(tokio::task::JoinHandle::abort);
}

/// The connection limit is per member: a stolen certificate can only displace connections that use the same
/// certificate.
#[tokio::test]
async fn connections_are_limited_per_member() {
    let ours = authority("c");
    let manager = credentials(&ours, &identity(Role::Manager, "1"), SystemTime::now());
    let [thief, other] =
        ["thief", "other"].map(|id| credentials(&ours, &identity(Role::Worker, id), SystemTime::now()));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let mut incoming = incoming(listener, manager.clone());
    let mut calls = Vec::new();
    let mut enter = async |credentials: &Credentials| {
        let dialer = Dialer::new(&address, credentials).expect("an address");
        calls.push(tokio::spawn(async move { dialer.connect().await }));
        let next = tokio::time::timeout(SOON, incoming.next()).await.expect("admitted");
        next.expect("more").expect("a connection")
    };
    let mut honest = enter(&other).await;
    let mut stolen = Vec::new();
    for _ in 0..=CONNECTIONS_PER_MEMBER {
        stolen.push(enter(&thief).await);
    }
    assert!(ends(&mut stolen[0], SOON).await && !ends(&mut stolen[1], BRIEFLY).await);
    assert!(!ends(&mut honest, BRIEFLY).await);
    calls.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test]
async fn only_certificates_of_the_cluster_are_trusted() {
    let (ours, theirs) = (authority("c"), authority("c"));
    let now = SystemTime::now();
    let manager = credentials(&ours, &identity(Role::Manager, "1"), now);
    let worker = credentials(&ours, &identity(Role::Worker, "w"), now);
    let stranger = credentials(&theirs, &identity(Role::Worker, "w"), now);
    let late = credentials(&ours, &identity(Role::Worker, "w"), now - 2 * DAY);
    let dial = |credentials: &Credentials| {
        let credentials = credentials.clone();
        move |address: &str| Dialer::new(address, &credentials).expect("an address")
    };
    let known = seen(&manager, dial(&worker), SOON).await.expect("admitted");
    assert_eq!(known.identity, Some(identity(Role::Worker, "w")));
    assert!(seen(&manager, dial(&stranger), BRIEFLY).await.is_none(), "of another authority");
    assert!(seen(&manager, dial(&late), BRIEFLY).await.is_none(), "expired");

    let invite = |authority: &Authority| {
        let token = Token::new(authority.certificate_pem(), Secret::random().expect("random")).expect("a token");
        move |address: &str| Dialer::newcomer(address, &token).expect("an address")
    };
    let nobody = seen(&manager, invite(&ours), SOON).await.expect("admitted");
    assert_eq!(nobody.identity, None);
    assert!(seen(&manager, invite(&theirs), BRIEFLY).await.is_none(), "the token is another cluster's");
    // The impostor sends the right authority's certificate, but is not signed by it.
    let impostor = {
        let request = Request::new().expect("a request");
        let certificate = theirs.sign(request.pem(), &identity(Role::Manager, "1"), now, DAY).expect("a certificate");
        let both = [theirs.certificate_pem(), ours.certificate_pem()].concat();
        Credentials::new(&request.key_pem(), &certificate, &both).expect("credentials")
    };
    assert!(seen(&impostor, invite(&ours), BRIEFLY).await.is_none(), "an impostor");
    assert!(seen(&impostor, dial(&worker), BRIEFLY).await.is_none(), "an impostor");
    // Replaced while in use.
    let directory = tempfile::tempdir().expect("a directory");
    let request = Request::new().expect("a request");
    let next = ours.sign(request.pem(), &identity(Role::Worker, "v"), now, DAY).expect("a certificate");
    let clone = worker.clone();
    worker.replace(directory.path(), &request.key_pem(), &next, ours.certificate_pem()).expect("kept");
    let known = seen(&manager, dial(&clone), SOON).await.expect("admitted");
    assert_eq!(known.identity, Some(identity(Role::Worker, "v")));
}

/// A connection is closed when its certificate expires, or when the authority that signed it is removed.
#[tokio::test]
async fn connections_close_when_their_certificate_becomes_invalid() {
    let (old, new) = (authority("c"), authority("c"));
    let now = SystemTime::now();
    let manager = credentials(&old, &identity(Role::Manager, "1"), now);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let mut incoming = incoming(listener, manager.clone());
    let mut calls = Vec::new();
    let mut connect = async |worker: &Credentials| {
        let dialer = Dialer::new(&address, worker).expect("an address");
        calls.push(tokio::spawn(async move { dialer.connect().await }));
        let next = tokio::time::timeout(SOON, incoming.next()).await.expect("admitted");
        next.expect("more").expect("a connection")
    };
    // Valid for two more seconds.
    let request = Request::new().expect("a request");
    let who = identity(Role::Worker, "w");
    let brief = old.sign(request.pem(), &who, now, Duration::from_secs(2)).expect("a certificate");
    let brief = Credentials::new(&request.key_pem(), &brief, old.certificate_pem()).expect("credentials");
    assert!(ends(&mut connect(&brief).await, SOON).await, "it has expired");
    let mut known = connect(&credentials(&old, &who, now)).await;
    let directory = tempfile::tempdir().expect("a directory");
    let replace = |signer: &Authority, authorities: &[&Authority]| {
        let request = Request::new().expect("a request");
        let own = signer.sign(request.pem(), &identity(Role::Manager, "1"), now, DAY).expect("a certificate");
        let authorities: String = authorities.iter().map(|authority| authority.certificate_pem()).collect();
        manager.replace(directory.path(), &request.key_pem(), &own, &authorities).expect("kept");
    };
    replace(&new, &[&old, &new]);
    assert!(!ends(&mut known, Duration::from_secs(3)).await, "both are trusted");
    replace(&new, &[&new]);
    assert!(ends(&mut known, SOON).await, "the old one is not trusted any more");
    calls.iter().for_each(tokio::task::JoinHandle::abort);
}

#[test]
fn arbitrary_input_is_parsed_or_rejected() {
    use rustls::pki_types::{CertificateDer, pem::PemObject as _};

    let ours = authority("c");
    let token = Token::new(ours.certificate_pem(), Secret::random().expect("random")).expect("a token").to_string();
    let certificate = CertificateDer::from_pem_slice(ours.certificate_pem().as_bytes()).expect("a certificate");
    let request = Request::new().expect("a request");
    let good = [token.as_bytes(), &certificate, request.pem().as_bytes(), ours.certificate_pem().as_bytes()];
    warren_fuzz::fuzz(&good, |bytes| {
        let _ = crate::tls::read(bytes);
        if let Ok(text) = std::str::from_utf8(bytes) {
            let _ = text.parse::<Token>();
            let _ = ours.sign(text, &identity(Role::Worker, "w"), SystemTime::now(), DAY);
        }
    });
}

#[test]
fn an_expired_certificate_proves_an_identity_only_with_its_key_and_its_ca() {
    let own = authority("c");
    let node = identity(Role::Worker, "n1");
    let first = Request::new().expect("a request");
    let expired = own.sign(first.pem(), &node, SystemTime::now() - 120 * DAY, DAY).expect("a certificate");
    let directory = tempfile::tempdir().expect("a directory");
    Credentials::create(directory.path(), &first.key_pem(), &expired, own.certificate_pem()).expect("saved");

    let (request, certificate) = prove_identity(directory.path()).expect("readable");
    assert!(!certificate.contains("PRIVATE"), "{certificate}");
    let proven =
        |request: &Request, ca: &Authority| proven_identity(request.pem(), &certificate, ca.certificate_pem()).ok();
    assert_eq!(proven(&request, &own), Some(node));
    assert_eq!(proven(&Request::new().expect("a request"), &own), None);
    assert_eq!(proven(&request, &authority("c")), None);
}
