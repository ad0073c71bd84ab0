//! Failures that take elections or timeouts to resolve.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use ratequeue_test_clock::simulate;
use rustix::process::Signal;
use serde_json::json;

use super::setup::{
    DEAD_URL, ProxyProcess, Setup, USAGE, Upstream, assert_rejected, send, wait_for_stat,
};
use crate::harness::{Client, TestDir, eventually, ratequeue_command, run};

#[tokio::test]
async fn rejects_requests_by_default_while_the_cluster_stays_unavailable() {
    simulate!();
    let proxy = ProxyProcess::start(DEAD_URL, DEAD_URL, "r", &[]).await;
    let body = assert_rejected(proxy.chat(), 503, "unavailable", false).await;
    assert!(body.to_string().contains("cannot connect to"), "{body}");
}

#[tokio::test]
async fn a_queued_request_falls_back_when_its_node_hangs_and_leases_resume_afterwards() {
    simulate!();
    let setup = Setup::start(&["--on-unavailable", "allow"]).await;
    let holder = setup.stream("").await;
    let waiter = send(setup.proxy.chat());
    setup.wait_for_stat("/queue_depth", 1).await;
    setup.node.suspend();
    setup.upstream.next().await.1.respond(200, "", USAGE).await;
    assert_eq!(waiter.await.unwrap().status(), 200);

    setup.node.signal(Signal::CONT);
    setup.wait_for_stat("/queue_depth", 0).await;
    drop(holder);
    // `holder` was the first request with a lease, so the count rises to 2.
    eventually("a request takes a lease again", || async {
        let _open = setup.stream("").await;
        let metrics = send(setup.proxy.get("/_ratequeue/metrics")).await.unwrap();
        metrics.text().await.unwrap().contains("{lease=\"held\"} 2").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_when_the_leader_is_killed_under_load() {
    // Use a loopback address that is derived from the process id, so that the fixed ports are free.
    let [.., high, low] = std::process::id().to_be_bytes();
    let (host, dir) = (format!("127.78.{high}.{low}"), TestDir::new());
    let members = ["1", "2", "3"].map(|id| {
        format!("{{ id = {id}, http = \"{host}:1100{id}\", peer = \"{host}:1200{id}\" }}")
    });
    let text = format!("name = \"test\"\n[regions.eu]\nnodes = [{}]\n", members.join(", "));
    let file = dir.file("cluster.toml", &text);
    let file = file.to_str().unwrap();
    let mut nodes = ["1", "2", "3"].map(|id| {
        let mut node = ratequeue_command();
        node.args(["node", "--cluster", file, "--id", id, "--data"]).arg(dir.path().join(id));
        (format!("http://{host}:1100{id}"), node.spawn().unwrap())
    });
    eventually("the cluster is bootstrapped", || async {
        run(&["cluster", "init", "--cluster", file], &[]).await.status.success().then_some(())
    })
    .await;
    let urls = nodes.each_ref().map(|(url, _)| url.clone());
    let first = Client::new(urls[0].clone());
    let requests =
        json!({"kind": "rate", "quota": 1_000_000, "window_ms": 3_600_000, "cost": "one"});
    let limits = json!({"slots": {"kind": "concurrency", "quota": 10}, "requests": requests});
    first.create("r", limits).await;

    let upstream = Upstream::start().await;
    let proxy = ProxyProcess::start(&urls.join(","), &upstream.url, "r", &[]).await;
    let (served, is_done) = (AtomicU64::new(0), AtomicBool::new(false));
    let serve = async {
        loop {
            let (_, peer) = upstream.next().await;
            served.fetch_add(1, Relaxed);
            peer.respond(200, "", USAGE).await;
        }
    };
    let workers = futures::future::join_all((0..30).map(|_| async {
        while !is_done.load(Relaxed) {
            assert_eq!(send(proxy.chat()).await.unwrap().text().await.unwrap(), USAGE);
        }
    }));
    let wait_until_served = async |count: u64| {
        eventually("requests are served", || async {
            (served.load(Relaxed) >= count).then_some(())
        })
        .await;
    };
    let kill_leader = async {
        wait_until_served(100).await;
        let leader =
            first.get("/v1/resources/r").await.header("ratequeue-leader").unwrap().to_owned();
        nodes.iter_mut().find(|(url, _)| *url == leader).unwrap().1.kill().await.unwrap();
        wait_until_served(served.load(Relaxed) + 200).await;
        is_done.store(true, Relaxed);
        Client::new(urls.iter().find(|url| **url != leader).unwrap().clone())
    };
    let (survivor, _) = tokio::select! {
        result = async { tokio::join!(kill_leader, workers) } => result,
        () = serve => unreachable!(),
    };

    // Each request that reached the upstream was charged exactly once.
    let stats = wait_for_stat(&survivor, "r", "/held", 0).await;
    assert_eq!(stats["limits"]["requests"]["used"], served.load(Relaxed));
}
