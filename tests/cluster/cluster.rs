//! A test cluster: its cluster file, its nodes, and checks that the nodes agree.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use ratequeue_api::client;
use serde_json::Value;

use crate::addresses::{Addresses, loopback};
use crate::harness::{BINARY, Client, TestDir, eventually, run, run_in};
use crate::load::History;
use crate::member::Member;

/// The region of single-region clusters.
pub const REGION: &str = "eu";

/// The group that spans the regions.
pub const GLOBAL: &str = "global";

/// A node in the cluster file: its id, region, addresses and optional network namespace.
pub type NodeSpec = (u64, String, Addresses, Option<String>);

/// The time for which a client retries a request.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(20);

/// A cluster of node processes. If the test fails, it prints the cluster status and the nodes'
/// logs.
#[derive(Debug)]
pub struct Cluster {
    pub name: String,
    pub file: PathBuf,
    pub members: BTreeMap<u64, Member>,
    /// The region and addresses of every node in the cluster file, including nodes that never ran.
    configured_nodes: BTreeMap<u64, (String, Addresses)>,
    /// The `[global]` section of the cluster file.
    pub global: String,
    /// The CA certificate, if the cluster uses TLS.
    ca: Option<PathBuf>,
    ip: IpAddr,
    // Declared after `members`, whose destructors read the logs in this directory.
    test_dir: TestDir,
}

impl Cluster {
    /// Writes a cluster file with `nodes` nodes in one region, without starting them.
    pub fn configured(nodes: usize) -> Self {
        Self::configured_in(&[(REGION, nodes)])
    }

    /// Writes a cluster file with the given number of nodes per region, without starting them. Ids
    /// count from 1, region by region.
    pub fn configured_in(regions: &[(&str, usize)]) -> Self {
        let ip = loopback();
        let node_regions =
            regions.iter().flat_map(|(region, nodes)| std::iter::repeat_n(*region, *nodes));
        let nodes = (1..)
            .zip(node_regions)
            .map(|(id, region)| (id, region.to_owned(), Addresses::of(id, ip), None));
        Self::of("test", ip, nodes.collect())
    }

    /// Writes a cluster file with exactly these nodes, without starting them.
    pub fn of(name: &str, ip: IpAddr, nodes: Vec<NodeSpec>) -> Self {
        let test_dir = TestDir::new();
        let file = test_dir.path().join("cluster.toml");
        let member = |(id, _, addresses, namespace)| {
            (id, Member::new(id, addresses, &file, test_dir.path(), namespace))
        };
        let configured_nodes = nodes
            .iter()
            .map(|(id, region, addresses, _)| (*id, (region.clone(), *addresses)))
            .collect();
        let members = nodes.into_iter().map(member).collect();
        let (name, global) = (name.to_owned(), String::new());
        let cluster =
            Self { name, file, members, configured_nodes, global, ca: None, ip, test_dir };
        cluster.write();
        cluster
    }

    /// Creates certificates for all nodes and returns their directory. Afterwards, [`Cluster::cli`]
    /// and [`Cluster::client`] connect over TLS.
    pub async fn create_certificates(&mut self) -> PathBuf {
        let (file, certs) = (self.file.to_str().unwrap(), self.test_dir.path().join("certs"));
        for kind in ["ca", "node"] {
            let dir = certs.to_str().unwrap();
            assert_success(&run(&["cert", kind, "--cluster", file, "--dir", dir], &[]).await);
        }
        self.ca = Some(certs.join("ca.crt"));
        certs
    }

    /// Starts `nodes` nodes without bootstrapping the cluster.
    pub async fn started(nodes: usize) -> Self {
        let mut cluster = Self::configured(nodes);
        cluster.start().await;
        cluster
    }

    /// Starts and bootstraps a cluster of `nodes` nodes, and waits until it is ready.
    pub async fn formed(nodes: usize) -> Self {
        let cluster = Self::started(nodes).await;
        cluster.init().await;
        cluster
    }

    /// Starts all nodes.
    pub async fn start(&mut self) {
        self.members.values_mut().for_each(Member::spawn);
        for member in self.members.values() {
            member.wait_serving().await;
        }
    }

    /// Starts all nodes with authentication, bootstraps the cluster, and returns the first API key.
    pub async fn start_with_keys(&mut self) -> String {
        self.members.values_mut().for_each(|member| member.args.push("--auth=on".to_owned()));
        self.start().await;
        let output = assert_success(&self.cli(&["init"]).await);
        let key =
            output.lines().find_map(|line| line.trim().strip_prefix("export RATEQUEUE_API_KEY="));
        key.unwrap_or_else(|| panic!("no key in {output}")).to_owned()
    }

    /// Bootstraps the cluster and waits until every node is ready.
    pub async fn init(&self) {
        assert_success(&self.cli(&["init"]).await);
        let is_single_version = self.members.values().all(Member::is_current);
        for member in self.members.values() {
            member.ready().await;
            if is_single_version {
                let is_raised = || async { member.client.is_at_max_level().await.then_some(()) };
                eventually("the level is raised", is_raised).await;
            }
        }
    }

    /// Writes the cluster file.
    pub fn write(&self) {
        let mut text = format!("name = {:?}\n", self.name);
        let regions: BTreeSet<&str> =
            self.configured_nodes.values().map(|(region, _)| region.as_str()).collect();
        for region in regions {
            writeln!(text, "[regions.{region}]\nnodes = [").unwrap();
            for (id, (_, addresses)) in
                self.configured_nodes.iter().filter(|(_, (node_region, _))| node_region == region)
            {
                writeln!(
                    text,
                    "  {{ id = {id}, http = \"{}\", peer = \"{}\" }},",
                    addresses.http, addresses.peer
                )
                .unwrap();
            }
            text += "]\n";
        }

        fs::write(&self.file, text + &self.global).unwrap();
    }

    /// Adds a node in [`REGION`] to the cluster file, without starting it.
    pub fn configure_node(&mut self, id: u64) -> &mut Member {
        self.configure_node_in(REGION, id)
    }

    /// Adds a node to the cluster file, without starting it.
    pub fn configure_node_in(&mut self, region: &str, id: u64) -> &mut Member {
        let addresses = Addresses::of(id, self.ip);
        self.configured_nodes.insert(id, (region.to_owned(), addresses));
        self.write();
        let member = Member::new(id, addresses, &self.file, self.test_dir.path(), None);
        self.members.entry(id).or_insert(member)
    }

    /// Assigns new addresses to a stopped node, and updates the cluster file.
    pub fn relocate(&mut self, id: u64) {
        let addresses = Addresses::of(id + 1_000, self.ip);
        let region = self.region_of(id).to_owned();
        self.configured_nodes.insert(id, (region, addresses));
        self.write();
        let member = Member::new(id, addresses, &self.file, self.test_dir.path(), None);
        self.members.insert(id, member);
    }

    /// Removes a node from the cluster file.
    pub fn remove_from_file(&mut self, id: u64) {
        self.configured_nodes.remove(&id);
        self.write();
    }

    pub fn test_dir(&self) -> &TestDir {
        &self.test_dir
    }

    /// Runs `ratequeue cluster ARGS --cluster FILE`.
    pub async fn cli(&self, args: &[&str]) -> Output {
        let file = self.file.to_str().unwrap();
        let args: Vec<&str> = ["cluster"]
            .into_iter()
            .chain(args.iter().copied())
            .chain(["--cluster", file])
            .collect();
        let ca = self.ca.as_ref().map(|ca| ("RATEQUEUE_CA", ca.to_str().unwrap()));
        // `remove-node` saves a region's usage in its working directory.
        run_in(self.test_dir.path(), &args, ca.as_slice()).await
    }

    /// Kills every node and verifies its log: no limit was exceeded, and every grant that a client
    /// received is logged with the same fencing token and log index.
    pub async fn verify(mut self, resource: &str, history: &History) {
        for member in self.members.values_mut().filter(|member| member.is_running()) {
            member.kill().await;
        }

        let mut checked = 0;
        for member in self.members.values() {
            let data = member.data.to_str().unwrap();
            let verdicts =
                assert_success(&run(&["verify-log", "--data", data, "--json"], &[]).await);
            let verdicts: Value = serde_json::from_str(&verdicts).unwrap();
            // Earlier entries are in a checkpoint, so their grants cannot be checked.
            let first_index = verdicts[0]["first_index"].as_u64().unwrap();
            let dump = ["log", "dump", "--data", data, "--resource", resource, "--json"];
            let granted = parse_grants(&assert_success(&run(&dump, &[]).await));
            for grant in history.grants.iter().filter(|grant| grant.log_index >= first_index) {
                let received = (grant.token, grant.log_index);
                assert_eq!(
                    granted.get(&grant.lease),
                    Some(&received),
                    "{} at {}",
                    grant.lease,
                    member.id
                );
                checked += 1;
            }
        }
        assert!(checked > 0, "the logs have no grant of {resource} after their checkpoints");
        println!("{checked} grants of {resource} are in the logs of {} nodes", self.members.len());
    }

    pub fn node(&self, id: u64) -> &Member {
        &self.members[&id]
    }

    pub fn node_mut(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).unwrap()
    }

    /// Returns the HTTP client of one node.
    pub fn at(&self, id: u64) -> &Client {
        &self.members[&id].client
    }

    pub fn running(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| member.is_running())
    }

    /// Returns the URLs of these nodes as the comma-separated list that clients accept.
    pub fn urls(&self, ids: impl IntoIterator<Item = u64>) -> String {
        ids.into_iter().map(|id| self.node(id).url()).collect::<Vec<_>>().join(",")
    }

    /// Returns a Rust client with the URLs of all nodes.
    pub fn client(&self) -> client::Client {
        let urls = self.urls(self.members.keys().copied());
        let client = client::Client::new(&urls, None, CLIENT_TIMEOUT).unwrap();
        match &self.ca {
            Some(ca) => client.with_ca(ca).unwrap(),
            None => client,
        }
    }

    /// The ids of the nodes of a region.
    pub fn ids_in(&self, region: &str) -> Vec<u64> {
        self.configured_nodes
            .iter()
            .filter(|(_, (node_region, _))| node_region == region)
            .map(|(id, _)| *id)
            .collect()
    }

    /// The region of a node.
    pub fn region_of(&self, id: u64) -> &str {
        &self.configured_nodes[&id].0
    }

    /// Like [`Cluster::groups_of`], for the group of [`REGION`].
    pub async fn groups(&self) -> BTreeMap<u64, Value> {
        self.groups_of(REGION).await
    }

    /// Returns each running member's view of a group. Nodes that do not respond are omitted.
    pub async fn groups_of(&self, name: &str) -> BTreeMap<u64, Value> {
        let mut groups = BTreeMap::new();
        for member in self.running() {
            let response = member.try_get("/v1/cluster").await;
            let group = response.map(|response| response.body["groups"][name].clone());
            groups.extend(group.filter(|group| !group.is_null()).map(|group| (member.id, group)));
        }
        groups
    }

    /// Like [`Cluster::leader_of`], for the group of [`REGION`].
    pub async fn leader(&self) -> u64 {
        self.leader_of(REGION).await
    }

    /// Waits until a group has a leader, and returns its id. As many nodes as make a majority of
    /// the voters must agree on it, including the leader itself.
    pub async fn leader_of(&self, group: &str) -> u64 {
        eventually(&format!("a majority of {group} agrees on a leader"), || async {
            let groups = self.groups_of(group).await;
            // A partitioned node may still consider itself the leader.
            let views_naming = |id: u64| groups.values().filter(move |group| group["leader"] == id);
            let is_agreed = |(id, group): &(&u64, &Value)| {
                let voters = group["voters"].as_array().map_or(0, Vec::len);
                views_naming(**id).filter(|other| other["term"] == group["term"]).count() * 2
                    > voters
            };
            let mut leading = groups.iter().filter(|(_, group)| group["role"] == "leader");
            leading.find(is_agreed).map(|(id, _)| *id)
        })
        .await
    }

    /// Returns the running follower with the lowest id.
    pub async fn follower(&self) -> u64 {
        self.followers().await[0]
    }

    /// Returns the ids of all running nodes except the leader.
    pub async fn followers(&self) -> Vec<u64> {
        let leader = self.leader().await;
        self.running().map(|member| member.id).filter(|id| *id != leader).collect()
    }

    /// Waits until a node has reached the leader's current applied index.
    pub async fn wait_caught_up(&self, id: u64) {
        let leader = self.leader().await;
        let target = self.at(leader).applied_index().await;
        eventually(&format!("node {id} has caught up to {target}"), || async {
            let groups = self.node(id).try_get("/v1/cluster").await?;
            (groups.body["groups"][REGION]["applied_index"].as_u64()? >= target).then_some(())
        })
        .await;
    }

    /// Like [`Cluster::assert_converged_in`], for the group of [`REGION`].
    pub async fn assert_converged(&self, ids: &[u64]) {
        self.assert_converged_in(REGION, ids).await;
    }

    /// Waits until these nodes have the same applied index in a group, and asserts that their state
    /// digests match.
    pub async fn assert_converged_in(&self, group: &str, ids: &[u64]) {
        eventually(&format!("nodes {ids:?} have applied the same entries of {group}"), || async {
            let groups = self.groups_of(group).await;
            let state_of = |id: &u64| {
                groups
                    .get(id)
                    .map(|group| (group["applied_index"].clone(), group["digest"].clone()))
            };
            let states: Vec<_> = ids.iter().map(state_of).collect::<Option<_>>()?;
            let same_index = states.iter().all(|(index, _)| *index == states[0].0);
            if !same_index {
                return None;
            }
            assert!(
                states.iter().all(|state| *state == states[0]),
                "the nodes {ids:?} differ at the same index: {states:?}"
            );
            Some(())
        })
        .await;
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let mut status = std::process::Command::new(BINARY);
            let status =
                status.args(["cluster", "status", "--json", "--cluster"]).arg(&self.file).output();
            println!("{}", status.map(|output| stdout(&output)).unwrap_or_default());
        }
    }
}

/// Parses a JSON log dump into the fencing token and log index of each granted lease.
fn parse_grants(dump: &str) -> HashMap<String, (u64, u64)> {
    let decisions = dump.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let granted = decisions.filter(|decision| decision["decision"] == "granted");
    let number = |value: &Value| value.as_u64().unwrap();
    let pair = |grant: Value| {
        let token_and_index = (number(&grant["fencing_token"]), number(&grant["index"]));
        (grant["lease"].as_str().unwrap().to_owned(), token_and_index)
    };
    granted.map(pair).collect()
}

/// Asserts that a command succeeded, and returns its stdout.
#[track_caller]
pub fn assert_success(output: &Output) -> String {
    assert!(output.status.success(), "{}\n{}\n{}", output.status, stdout(output), stderr(output));
    stdout(output)
}

/// Asserts a command's exit code and that its stderr has all of `expected`. Returns the stderr.
#[track_caller]
pub fn assert_failure(output: &Output, code: i32, expected: &[&str]) -> String {
    let message = stderr(output);
    assert_eq!(output.status.code(), Some(code), "{}\n{message}", stdout(output));
    for text in expected {
        assert!(message.contains(text), "expected {text:?} in stderr: {message}");
    }
    message
}

pub fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
