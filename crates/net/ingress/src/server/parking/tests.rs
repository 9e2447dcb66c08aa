use http_body_util::{BodyExt as _, Full};
use hyper::service::service_fn;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};
use warren_connections::Connections;

use super::*;

const GET: &str = "GET /a HTTP/1.1\r\n\r\n";
const LARGE: usize = 5000;

/// Sends each part and pauses, to a server that answers before it reads a body. Returns whether the connection was parked
/// in each pause, and the responses, which are read only at the end.
async fn converse(parts: &[&str]) -> (Vec<bool>, String) {
    let (mut client, stream) = tokio::io::duplex(LARGE / 2);
    let usage = Connection::new(&Arc::default(), Connections::new(1, 1).enter([192, 0, 2, 2].into()));
    let service = service_fn(|request: Request<Incoming>| {
        let _request = usage.begin();
        let body = if request.uri() == "/large" {
            "~".repeat(LARGE)
        } else {
            format!("<{} {}>", request.method(), request.uri())
        };
        tokio::spawn(request.into_body().collect());
        std::future::ready(Ok(Response::new(Full::<Bytes>::from(body))))
    });
    let mut parking = Parking::new(stream, service, Arc::clone(&usage));
    let mut parked = Vec::new();
    for part in parts {
        client.write_all(part.as_bytes()).await.unwrap();
        timeout(3 * PARK_AFTER, &mut parking).await.expect_err("it stays open");
        parked.push(matches!(parking.stage, ParkingStage::Parked(..)));
    }
    Pin::new(&mut parking).graceful_shutdown();
    let mut responses = String::new();
    let (served, read) = tokio::join!(parking, client.read_to_string(&mut responses));
    served.unwrap();
    read.unwrap();
    (parked, responses)
}

#[tokio::test(start_paused = true)]
async fn the_next_request_may_pause_anywhere() {
    for at in 0..GET.len() {
        let (head, rest) = GET.split_at(at);
        let (parked, responses) = converse(&[&format!("{GET}{head}"), rest, head, rest]).await;
        assert_eq!(parked, [at == 0, true, at == 0, true]);
        assert_eq!(responses.matches("<GET /a>").count(), 3, "{responses}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_follows_its_response_is_no_request() {
    let length = GET.len();
    let sized = format!("POST / HTTP/1.1\r\ncontent-length: {length}\r\n\r\n");
    let chunked = format!("GET / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n{length:x}\r\n");
    for (head, end) in [(sized, ""), (chunked, "\r\n0\r\n\r\n")] {
        let (_, responses) = converse(&[GET, &head, GET, end]).await;
        assert_eq!(responses.matches("200 OK").count(), 2, "{responses}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_gets_its_whole_response() {
    let (_, responses) = converse(&["GET /large HTTP/1.1\r\n\r\n"]).await;
    assert_eq!(responses.matches('~').count(), LARGE);
}
