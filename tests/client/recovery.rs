//! The client after its connections have died, or after its first node has returned.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Barrier;
use tokio::time::{sleep, timeout};

use super::fake::{Log, Request, bind_port, listen, problem, serve};

fn lease(resource: &str) -> Value {
    json!({"id": "g.1", "resource": resource, "state": "held"})
}

/// Responds with 200 and `body`, and names `leader` as the URL of the leader.
async fn respond(stream: &mut BufReader<TcpStream>, leader: &str, body: Value) -> io::Result<()> {
    let length = body.to_string().len();
    let head = format!("HTTP/1.1 200 OK\r\nratequeue-leader: {leader}\r\ncontent-length: {length}");
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await
}

#[tokio::test]
async fn dead_idle_connections_cost_one_attempt() {
    const IDLE: usize = 32;
    let (socket, url) = bind_port();
    let (accepted, reused) = (AtomicUsize::new(0), Arc::new(AtomicUsize::new(0)));
    let (all_open, counter) = (Arc::new(Barrier::new(IDLE)), Arc::clone(&reused));
    // The server responds to the first request on each connection, and closes the connection when a
    // second one arrives. To the client, every idle connection is therefore dead.
    listen(socket, move |stream| {
        let is_initial = accepted.fetch_add(1, SeqCst) < IDLE;
        let (all_open, reused) = (Arc::clone(&all_open), Arc::clone(&counter));
        async move {
            let mut stream = BufReader::new(stream);
            Request::read(&mut stream).await?;
            if is_initial {
                all_open.wait().await;
            }
            respond(&mut stream, "none", lease("r")).await?;
            let next = Request::read(&mut stream).await?;
            reused.fetch_add(next.is_some().into(), SeqCst);
            Ok(())
        }
    });
    let client = Client::new(&url, None, Duration::from_secs(10)).unwrap();
    try_join_all((0..IDLE).map(|_| client.lease("g.1"))).await.unwrap();
    client.lease("g.1").await.unwrap();
    // After one dead connection, the client must open a new one instead of trying the other 31.
    assert_eq!(reused.load(SeqCst), 1);
}

#[tokio::test]
async fn a_silent_leader_is_avoided_until_it_is_ready() {
    simulate!();
    let ((leader_socket, leader), (follower_socket, follower)) = (bind_port(), bind_port());
    let client =
        Client::new(&format!("{leader},{follower}"), None, Duration::from_secs(1)).unwrap();
    // The leader ignores two requests, and then recovers.
    let ignored = Log::default();
    for (socket, name) in [(leader_socket, "leader"), (follower_socket, "follower")] {
        let shared = (leader.clone(), Arc::clone(&ignored));
        listen(socket, move |stream| {
            let (mut stream, (leader, ignored)) = (BufReader::new(stream), shared.clone());
            async move {
                while let Some(request) = Request::read(&mut stream).await? {
                    if name == "leader" && ignored.lock().len() < 2 {
                        ignored.lock().push(request);
                    } else {
                        respond(&mut stream, &leader, lease(name)).await?;
                    }
                }
                Ok(())
            }
        });
    }
    let returns = async {
        while client.lease("g.1").await.unwrap().resource != "leader" {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(8), returns).await.unwrap();
    let paths: Vec<_> = ignored.lock().iter().map(|request| request.path.clone()).collect();
    assert_eq!(paths, ["/v1/leases/g.1", "/readyz"]);
}

#[tokio::test]
async fn slow_the_client_returns_to_an_earlier_url_once_its_node_recovers() {
    simulate!();
    // The URLs are `down`, `near` and `far`, in order of preference. `near` fails only its first
    // request. Each node puts its own name in the `resource` of its responses.
    let has_restarted = AtomicBool::new(false);
    let (near, _) = serve(move |_| {
        if has_restarted.swap(true, SeqCst) {
            (200, lease("near"))
        } else {
            problem(503, "no-leader")
        }
    });
    let ((_closed, down), (socket, far)) = (bind_port(), bind_port());
    let client =
        Client::new(&format!("{down},{near},{far}"), None, Duration::from_secs(10)).unwrap();
    // The far node reports itself as the leader. It responds slowly, so that its response arrives
    // after the client's probe of the near node has succeeded.
    listen(socket, move |stream| {
        let (mut stream, far) = (BufReader::new(stream), far.clone());
        async move {
            while Request::read(&mut stream).await?.is_some() {
                sleep(Duration::from_millis(500)).await;
                respond(&mut stream, &far, lease("far")).await?;
            }
            Ok(())
        }
    });
    let responder = async || client.lease("g.1").await.unwrap().resource;
    assert_eq!([responder().await, responder().await], ["far", "far"]);
    timeout(Duration::from_secs(30), async { while responder().await != "near" {} }).await.unwrap();
}

#[tokio::test]
async fn time_in_which_the_client_is_blocked_is_no_outage() {
    simulate!();
    let (_down, url) = bind_port();
    let (window, blocked) = (Duration::from_secs(1), Duration::from_millis(1_500));
    let client = Client::new(&url, None, window).unwrap();
    let block = async {
        sleep(Duration::from_millis(100)).await;
        std::thread::sleep(blocked);
    };
    let began = Instant::now();
    let (result, ()) = tokio::join!(client.request("r").acquire(), block);
    assert!(matches!(result, Err(ClientError::Unavailable(_))), "{result:?}");
    assert!(began.elapsed() > blocked + window * 3 / 4, "{:?}", began.elapsed());
}
