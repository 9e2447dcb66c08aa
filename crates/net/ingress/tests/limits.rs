//! The limits of connections. A separate test program, because it lowers the process's limit of open files, which would
//! break other tests.

use std::{net::TcpListener, time::Duration};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use world::start;

#[path = "proxy/world.rs"]
mod world;

#[tokio::test(flavor = "multi_thread")]
async fn one_client_cannot_take_all_connections() {
    // The limits are derived from this one: 50 connections, 25 for each client.
    let limit = Rlimit { current: Some(400), maximum: getrlimit(Resource::Nofile).maximum };
    setrlimit(Resource::Nofile, limit).expect("fewer files");
    let world = start().await;
    // It never answers.
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    world.forward_to(&[server.local_addr().expect("an address")]).await;
    let mut greedy = Vec::new();
    for _ in 0..60 {
        let mut stream = TcpStream::connect(world.http).await.expect("it listens");
        stream.write_all(b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\nx").await.expect("sent");
        greedy.push(stream);
    }
    let mut buffer = [0; 100];
    let closed = tokio::time::timeout(Duration::from_secs(30), greedy[0].read(&mut buffer)).await;
    assert!(matches!(closed, Ok(Ok(0) | Err(_))), "its oldest ones are closed: {closed:?}");
    let last = tokio::time::timeout(Duration::from_millis(100), greedy[59].read(&mut buffer)).await;
    assert!(last.is_err(), "its latest ones stay: {last:?}");
}
