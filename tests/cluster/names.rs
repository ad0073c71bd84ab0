//! Three nodes that know each other only by host name. Names may resolve late, and nodes may move
//! to new addresses.
//!
//! The nodes run in a network namespace, and share a hosts file that stands in for DNS. Any other
//! name goes to a DNS server that never responds.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::json;
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, REGION, assert_success};
use crate::harness::{ApiResponse, concurrency, eventually};
use crate::network::{Network, Site, ip};

/// A shell script that mounts the files `$0` and `$1` over `/etc/hosts` and `/etc/resolv.conf`,
/// then executes its remaining arguments. `ip netns exec` makes the mounts private to the process.
const MOUNT_DNS_FILES: &str =
    r#"mount --bind "$0" /etc/hosts && mount --bind "$1" /etc/resolv.conf && shift && exec "$@""#;

/// A shell script that sets the host name to `$0`, then executes its remaining arguments.
const SET_HOST_NAME: &str = r#"hostname "$0" && exec "$@""#;

/// A Python script that binds the DNS port and never responds.
const SILENT_DNS_SERVER: &str = "import socket, time; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(('127.0.0.1', 53)); time.sleep(600)";

/// The time that a command may take while nodes move, which includes a leader election.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a node's URL, with its host name.
fn url(id: u64) -> String {
    format!("http://node-{id}.ratequeue:7600")
}

/// A cluster with its network and its host names.
struct NamedCluster {
    cluster: Cluster,
    site: Site,
    /// The host number of each node whose name resolves. It selects the node's IP addresses, and
    /// equals the node's id until the node moves.
    hosts: BTreeMap<u64, usize>,
    /// The file that replaces `/etc/hosts` on every node.
    hosts_file: PathBuf,
    _name_server: Child,
    _network: Network,
}

impl NamedCluster {
    /// Sets up three stopped nodes. The name of node `unresolved` does not resolve yet; with 0,
    /// all names resolve. Returns `None` if the test must be skipped.
    fn configured(unresolved: u64) -> Option<Self> {
        // Hosts 4 to 6 are for the nodes that move. Host 0 stays unused, because deleting the first
        // address of an interface would delete all of them.
        let (network, mut sites) = Network::real(1, 7, 0)?;
        let site = sites.remove(0);
        let nodes = (1..=3).zip(&site.hosts[1..]).map(|(id, addresses)| {
            (id, REGION.to_owned(), *addresses, Some(site.namespace.clone()))
        });
        let mut cluster = Cluster::of("test", site.hosts[0].http.ip(), nodes.collect());
        // Rewrite the cluster file with host names. `[7..]` strips `http://`.
        let node = |id| {
            format!(
                "{{ id = {id}, http = '{}', peer = 'node-{id}-peer.ratequeue:7700' }}",
                &url(id)[7..]
            )
        };
        let nodes = [1, 2, 3].map(node).join(",\n");
        fs::write(
            &cluster.file,
            format!("name = 'test'\n[regions.{REGION}]\nnodes = [\n{nodes}]\n"),
        )
        .unwrap();

        let hosts_file = cluster.test_dir().file("hosts", "");
        let resolver = "nameserver 127.0.0.1\noptions timeout:2 attempts:2\n";
        let resolver_file = cluster.test_dir().file("resolv.conf", resolver);
        let [hosts, resolver] = [&hosts_file, &resolver_file].map(|file| file.to_str().unwrap());
        for member in cluster.members.values_mut() {
            member.wrapper =
                ["sh", "-c", MOUNT_DNS_FILES, hosts, resolver].map(str::to_owned).into();
        }
        let mut name_server = Command::new("ip");
        name_server.args(["netns", "exec", &site.namespace, "python3", "-c", SILENT_DNS_SERVER]);
        let mut named = Self {
            cluster,
            site,
            hosts: BTreeMap::new(),
            hosts_file,
            _name_server: name_server.stdin(Stdio::null()).kill_on_drop(true).spawn().unwrap(),
            _network: network,
        };
        for (id, host) in (1..=3).zip(1..).filter(|(id, _)| *id != unresolved) {
            named.set_host(id, host);
        }
        Some(named)
    }

    /// Makes a node's name resolve to the addresses of `host`.
    fn set_host(&mut self, id: u64, host: usize) {
        self.hosts.insert(id, host);
        self.write_hosts_file();
    }

    /// Removes a node's name from the hosts file, so that lookups go to the unresponsive DNS
    /// server.
    fn remove_host(&mut self, id: u64) {
        self.hosts.remove(&id);
        self.write_hosts_file();
    }

    fn write_hosts_file(&self) {
        let line = |(id, host): (&u64, &usize)| {
            let addresses = self.site.hosts[*host];
            format!(
                "{} node-{id}.ratequeue\n{} node-{id}-peer.ratequeue\n",
                addresses.http.ip(),
                addresses.peer.ip()
            )
        };
        let text: String = self.hosts.iter().map(line).collect();
        fs::write(&self.hosts_file, format!("127.0.0.1 localhost\n{text}")).unwrap();
    }

    /// Restarts a stopped node at the addresses of host `to`, with the same command line. The other
    /// nodes are not reconfigured.
    async fn restart_at(&mut self, id: u64, to: usize) {
        // The old addresses disappear, so connections to them time out instead of being refused.
        let old = self.site.hosts[self.hosts[&id]];
        ip(&self.site.namespace, &format!("addr del {}/27 dev http", old.http.ip()));
        ip(&self.site.namespace, &format!("addr del {}/16 dev peer", old.peer.ip()));
        self.set_host(id, to);
        let moved = self.cluster.node_mut(id);
        moved.client.set_url(format!("http://{}", self.site.hosts[to].http));
        moved.start().await;
        moved.ready().await;
        self.cluster.wait_caught_up(id).await;
    }

    /// Runs the binary where the nodes' names resolve.
    async fn run(&self, args: &[&str]) -> Output {
        let mut command = self.cluster.node(1).base_command();
        tokio::time::timeout(COMMAND_TIMEOUT, command.args(args).output())
            .await
            .expect("the command exits in time")
            .unwrap()
    }

    /// Returns the leader's URL, with its host name, as node `id` reports it.
    async fn leader(&self, id: u64) -> String {
        let lease = self.cluster.at(id).acquire("named", json!({})).await;
        let leader =
            |response: &ApiResponse| response.header("ratequeue-leader").map(str::to_owned);
        leader(&lease).expect("the response names a leader")
    }
}

/// A worker that runs `ratequeue acquire` in a loop, and addresses the nodes by host name.
struct Worker {
    acquired: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Worker {
    fn start(named: &NamedCluster) -> Self {
        let (acquired, stop) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, should_stop) = (Arc::clone(&acquired), Arc::clone(&stop));
        let urls = [1, 2, 3].map(url).join(",");
        let mut command = named.cluster.node(1).base_command();
        command.args(["acquire", "named", "--wait", "20s", "--url", &urls, "--", "true"]);

        let task = tokio::spawn(async move {
            while !should_stop.load(Ordering::Relaxed) {
                let output = tokio::time::timeout(COMMAND_TIMEOUT, command.output())
                    .await
                    .expect("the command exits in time")
                    .unwrap();
                assert_success(&output);
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
        Self { acquired, stop, task }
    }

    /// Waits until the worker has acquired `times` more leases.
    async fn wait_for_grants(&self, times: usize) {
        let target = self.acquired.load(Ordering::Relaxed) + times;
        let is_reached = || async {
            assert!(!self.task.is_finished(), "the worker has failed");
            (self.acquired.load(Ordering::Relaxed) >= target).then_some(())
        };
        eventually("the worker acquires more leases", is_reached).await;
    }

    async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap();
    }
}

#[tokio::test]
async fn nodes_are_found_by_host_name_after_their_addresses_change() {
    let Some(mut named) = NamedCluster::configured(3) else { return };

    // The start order does not matter. Node 3 waits until its name resolves, while the others
    // already serve requests.
    for id in [3, 2, 1] {
        named.cluster.node_mut(id).spawn();
    }
    for id in [1, 2] {
        named.cluster.node(id).wait_serving().await;
    }
    eventually("node 3 waits for its name to resolve", || async {
        let log = named.cluster.node(3).stderr();
        log.contains("waiting to listen on node-3.ratequeue:7600").then_some(())
    })
    .await;
    let file = named.cluster.file.to_str().unwrap().to_owned();
    let early = named.run(&["cluster", "init", "--cluster", &file]).await;
    assert_eq!(early.status.code(), Some(1), "init must fail while node 3 is unreachable");
    named.set_host(3, 3);
    named.cluster.node(3).wait_serving().await;

    assert_success(&named.run(&["cluster", "init", "--cluster", &file]).await);
    for id in 1..=3 {
        named.cluster.node(id).ready().await;
    }
    named.cluster.at(1).create("named", concurrency(100)).await;
    let kept = named.cluster.at(2).granted("named", json!({"ttl_ms": 600_000})).await.id();
    let leader = named.cluster.leader().await;
    assert_eq!(named.leader(1).await, url(leader));

    // Move a follower, then the leader, then the next leader. `None` stands for the current leader.
    let follower = named.cluster.follower().await;
    for (nth, moving) in (0..).zip([Some(follower), None, None]) {
        let leader = named.cluster.leader().await;
        let id = moving.unwrap_or(leader);
        let worker = Worker::start(&named);
        worker.wait_for_grants(3).await;
        named.cluster.node_mut(id).kill().await;
        named.restart_at(id, 4 + nth).await;
        worker.wait_for_grants(3).await;
        worker.stop().await;
    }

    let leader = named.cluster.leader().await;
    for id in 1..=3 {
        eventually("each node names the leader", || async {
            (named.leader(id).await == url(leader)).then_some(())
        })
        .await;
        assert_eq!(
            named.cluster.at(id).lease(&kept).await.is(200).str("state"),
            "held",
            "the lease was lost"
        );
    }

    // Looking up a removed name blocks until DNS times out, but must not stall the other two nodes.
    named.remove_host(leader);
    named.cluster.node_mut(leader).kill().await;
    let next = named.cluster.leader().await;
    assert_eq!(named.cluster.at(next).lease(&kept).await.is(200).str("state"), "held");
    let worker = Worker::start(&named);
    worker.wait_for_grants(5).await;
    worker.stop().await;
}

/// Runs the nodes as an orchestrator does: with identical command lines, and replaced one at a
/// time.
#[tokio::test]
async fn pods_form_a_cluster_and_are_replaced_one_by_one() {
    let Some(mut named) = NamedCluster::configured(0) else { return };
    for member in named.cluster.members.values_mut() {
        let host = format!("node-{}", member.id);
        member
            .wrapper
            .extend(["unshare", "--uts", "sh", "-c", SET_HOST_NAME, &host].map(str::to_owned));
        member.omits_id = true;
        member.args.push("--form".to_owned());
        member.spawn();
    }
    for id in 1..=3 {
        named.cluster.node(id).ready().await;
    }
    named.cluster.at(1).create("named", concurrency(100)).await;
    let kept = named.cluster.at(2).granted("named", json!({"ttl_ms": 600_000})).await.id();

    for (nth, id) in (0..).zip([3, 2, 1]) {
        let worker = Worker::start(&named);
        worker.wait_for_grants(3).await;
        named.cluster.node_mut(id).stop().await;
        named.restart_at(id, 4 + nth).await;
        worker.wait_for_grants(3).await;
        worker.stop().await;
    }
    assert_eq!(named.cluster.at(1).lease(&kept).await.is(200).str("state"), "held");
}
