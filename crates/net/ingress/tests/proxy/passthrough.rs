//! Hosts whose containers terminate TLS.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use rustls::{
    ClientConnection, DigitallySignedStruct, ServerConfig, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime},
};
use sha2::{Digest as _, Sha256};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, client::TlsStream};
use warren_ingress::control::call;
use warren_proto::v1;

use crate::{
    client::trusting,
    world::{World, service, start},
};

/// Timeout for what should happen at once. The ingress closes some connections after ten seconds in any case.
const SOON: Duration = Duration::from_secs(9);

/// Makes an ingress leave the TLS of `a.example` to its containers.
fn passed(spec: &mut v1::IngressSpec) {
    spec.rules[0].host = "a.example".to_owned();
    spec.tls = Some(v1::IngressTls { passthrough: true, ..Default::default() });
}

/// Starts a TLS server for `a.example`. It answers when the client has ended its side. Returns its address and
/// certificate.
async fn server() -> (SocketAddr, CertificateDer<'static>) {
    let made = rcgen::generate_simple_self_signed(vec!["a.example".to_owned()]).expect("a certificate");
    let (certificate, key) = (made.cert.der().clone(), PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into()));
    let tls = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("supported")
        .with_no_client_auth()
        .with_single_cert(vec![certificate.clone()], key)
        .expect("they match");
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let mut stream = acceptor.accept(stream).await?;
                let mut received = String::new();
                stream.read_to_string(&mut received).await?;
                stream.write_all(format!("heard {received}").as_bytes()).await?;
                stream.shutdown().await
            });
        }
    });
    (address, certificate)
}

async fn connect(
    to: SocketAddr,
    host: &'static str,
    certificate: &CertificateDer<'static>,
) -> io::Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from(host).expect("valid");
    let connector = TlsConnector::from(Arc::new(trusting(&[certificate]).with_no_client_auth()));
    timeout(SOON, connector.connect(name, TcpStream::connect(to).await?)).await?
}

/// Accepts all certificates, like an ACME server that validates a host.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

/// Sends a text, ends this side, and returns the answer.
async fn say(mut stream: TlsStream<TcpStream>, text: &str) -> String {
    stream.write_all(text.as_bytes()).await.expect("sent");
    stream.shutdown().await.expect("half closed");
    let mut answer = String::new();
    timeout(SOON, stream.read_to_string(&mut answer)).await.expect("in time").expect("an answer");
    answer
}

/// Returns a ClientHello for `a.example`. It needs several packets, like those with post-quantum keys.
fn hello() -> Vec<u8> {
    let mut tls = trusting(&[]).with_no_client_auth();
    tls.alpn_protocols = (0..200).map(|i| format!("protocol-{i}").into_bytes()).collect();
    let name = ServerName::try_from("a.example").expect("valid");
    let mut hello = Vec::new();
    let mut connection = ClientConnection::new(Arc::new(tls), name).expect("valid settings");
    connection.write_tls(&mut hello).expect("it begins");
    assert!(hello.len() > 1500, "{}", hello.len());
    hello
}

/// Opens a connection that a container has accepted. Returns the client's and the container's side of it, after the
/// ClientHello.
async fn open(world: &World, container: &TcpListener) -> (TcpStream, TcpStream) {
    let mut client = TcpStream::connect(world.https).await.expect("it listens");
    let hello = hello();
    client.write_all(&hello).await.expect("sent");
    let (mut accepted, _) = timeout(SOON, container.accept()).await.expect("in time").expect("a connection");
    let mut received = vec![0; hello.len()];
    timeout(SOON, accepted.read_exact(&mut received)).await.expect("in time").expect("a ClientHello");
    assert!(received == hello, "it is unchanged");
    (client, accepted)
}

/// Sends a text, ends this side, and checks that the text arrives.
async fn end(from: &mut TcpStream, to: &mut TcpStream, text: &str) {
    from.write_all(text.as_bytes()).await.expect("sent");
    from.shutdown().await.expect("half closed");
    let mut received = String::new();
    timeout(SOON, to.read_to_string(&mut received)).await.expect("in time").expect("read");
    assert_eq!(received, text);
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_see_the_certificate_of_the_container() {
    let (mut world, (container, certificate)) = (start().await, server().await);
    let site = rcgen::generate_simple_self_signed(vec!["b.example".to_owned()]).expect("a certificate");
    let pem = site.cert.pem() + &site.signing_key.serialize_pem();
    world.settings.secrets = [("site".to_owned(), pem.into_bytes())].into();
    let ingress = |host: &str, tls: v1::IngressTls| {
        let port = container.port().into();
        let backend = Some(v1::IngressBackend { service_name: "web".to_owned(), port, weight: None });
        let path = v1::IngressPath { path: "/".to_owned(), backend, ..Default::default() };
        let rule = v1::IngressRule { host: host.to_owned(), paths: vec![path] };
        v1::IngressSpec { name: host.to_owned(), rules: vec![rule], tls: Some(tls), ..Default::default() }
    };
    let ingresses = vec![
        ingress("*.example", v1::IngressTls { secret_name: "site".to_owned(), ..Default::default() }),
        ingress("a.example", v1::IngressTls { passthrough: true, ..Default::default() }),
    ];
    world.apply(ingresses, vec![service("web", &[container])]).await;

    let stream = connect(world.https, "a.example", &certificate).await.expect("the container's certificate");
    assert_eq!(stream.get_ref().1.peer_certificates(), Some(&[certificate][..]));
    let report = call(&world.control, &v1::IngressControl::default()).await.expect("it answers");
    let is_active = |series: &&v1::Series| {
        series.metric == "warren_ingress_connections" && series.labels.get("state").is_some_and(|is| is == "active")
    };
    let active = report.series.iter().find(is_active).and_then(|series| series.value.clone());
    assert_eq!(active, Some(v1::series::Value::Gauge(1.0)));
    assert_eq!(say(stream, "hello").await, "heard hello");

    // Browsers use a connection for other hosts, too.
    let request = "GET / HTTP/1.1\r\nhost: a.example\r\nconnection: close\r\n\r\n";
    let mut other = connect(world.https, "b.example", site.cert.der()).await.expect("the ingress's certificate");
    other.write_all(request.as_bytes()).await.expect("sent");
    let mut answer = String::new();
    timeout(SOON, other.read_to_string(&mut answer)).await.expect("in time").expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 421"), "{answer}");
    let mut plain = TcpStream::connect(world.http).await.expect("it listens");
    plain.write_all(request.as_bytes()).await.expect("sent");
    let mut answer = String::new();
    timeout(SOON, plain.read_to_string(&mut answer)).await.expect("in time").expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 308") && answer.contains("location: https://a.example/\r\n"), "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_gets_the_address_of_the_client() {
    let world = start().await;
    let container = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let with_header = |spec: &mut v1::IngressSpec| {
        passed(spec);
        spec.tls.as_mut().expect("it has TLS").proxy_protocol = true;
    };
    world.forward_as(&[container.local_addr().expect("an address")], with_header).await;
    let mut client = TcpStream::connect(world.https).await.expect("it listens");
    client.set_nodelay(true).expect("set");
    let hello = hello();
    for part in [&hello[..3], &hello[3..1000], &hello[1000..]] {
        client.write_all(part).await.expect("sent");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let (mut accepted, _) = timeout(SOON, container.accept()).await.expect("in time").expect("a connection");
    let mut expected = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x7f\0\0\x01\x7f\0\0\x01".to_vec();
    expected.extend(client.local_addr().expect("an address").port().to_be_bytes());
    expected.extend(world.https.port().to_be_bytes());
    expected.extend(hello);
    let mut received = vec![0; expected.len()];
    timeout(SOON, accepted.read_exact(&mut received)).await.expect("in time").expect("a header and a ClientHello");
    assert!(received == expected, "{}", received.escape_ascii());
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_outlive_changes_and_each_side_can_end_first() {
    let world = start().await;
    let container = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let other = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    world.forward_as(&[container.local_addr().expect("an address")], passed).await;
    let (mut first, mut second) = (open(&world, &container).await, open(&world, &container).await);
    // The container is being drained.
    world.forward_as(&[other.local_addr().expect("an address")], passed).await;
    let mut third = open(&world, &other).await;
    end(&mut first.0, &mut first.1, "the client ends first").await;
    end(&mut first.1, &mut first.0, "the container answers").await;
    world.forward_to(&[other.local_addr().expect("an address")]).await;
    end(&mut second.1, &mut second.0, "the container ends first").await;
    end(&mut second.0, &mut second.1, "the client answers").await;
    // The process is being replaced.
    call(&world.control, &v1::IngressControl { drain: true, ..Default::default() }).await.expect("it answers");
    end(&mut third.0, &mut third.1, "it still forwards").await;
    end(&mut third.1, &mut third.0, "both ways").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_reachable_containers_and_allowed_clients_are_connected() {
    let (world, (container, certificate)) = (start().await, server().await);
    // Nobody listens at this address.
    let gone = SocketAddr::from(([127, 0, 0, 77], container.port()));
    world.forward_as(&[gone, container], passed).await;
    for i in 0..4 {
        let stream = connect(world.https, "a.example", &certificate).await.expect("a container is left");
        assert_eq!(say(stream, &i.to_string()).await, format!("heard {i}"));
    }
    world.forward_as(&[gone], passed).await;
    assert!(connect(world.https, "a.example", &certificate).await.is_err());
    let only_others = |spec: &mut v1::IngressSpec| {
        passed(spec);
        spec.allowed_clients = vec!["192.0.2.0/24".to_owned()];
    };
    world.forward_as(&[container], only_others).await;
    assert!(connect(world.https, "a.example", &certificate).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acme_server_can_validate_the_host() {
    /// The extension `acmeIdentifier`: its object identifier, that it is critical, and the beginning of a hash.
    const EXTENSION: &[u8] = b"\x06\x08\x2b\x06\x01\x05\x05\x07\x01\x1f\x01\x01\xff\x04\x22\x04\x20";
    let (mut world, (container, certificate)) = (start().await, server().await);
    let mut tls = trusting(&[]).with_no_client_auth();
    tls.dangerous().set_certificate_verifier(Arc::new(AnyCertificate));
    tls.alpn_protocols = vec![b"acme-tls/1".to_vec()];
    let (connector, https) = (TlsConnector::from(Arc::new(tls)), world.https);
    let handshake = || async {
        let (name, stream) = (ServerName::try_from("a.example").expect("valid"), TcpStream::connect(https).await);
        let connecting = connector.connect(name, stream.expect("it listens"));
        let stream = timeout(SOON, connecting).await.expect("in time").expect("a connection");
        let connection = stream.get_ref().1;
        let certificate = connection.peer_certificates().expect("a certificate")[0].to_vec();
        (connection.alpn_protocol().map(<[u8]>::to_vec), certificate)
    };
    // While the ingress has no challenge for the host, the container gets the ACME server's handshake.
    world.forward_as(&[container], passed).await;
    assert_eq!(handshake().await, (None, certificate.to_vec()));

    let challenges = [("a.example".to_owned(), "token.thumbprint".to_owned())].into();
    world.settings.ingresses = vec![v1::IngressEntry { challenges, ..Default::default() }];
    world.forward_as(&[container], passed).await;
    let (protocol, proof) = handshake().await;
    assert_eq!(protocol.as_deref(), Some(&b"acme-tls/1"[..]));
    let extension = [EXTENSION, &Sha256::digest("token.thumbprint")[..]].concat();
    let contains = |part: &[u8]| proof.windows(part.len()).any(|bytes| bytes == part);
    assert!(contains(&extension) && contains(b"a.example"), "{}", proof.escape_ascii());
    // Other clients still reach the container.
    let stream = connect(world.https, "a.example", &certificate).await.expect("the container's certificate");
    assert_eq!(say(stream, "hello").await, "heard hello");
}
