//! Node selection: leader hints and failure tracking.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Maximum number of cached leader hints. An eviction costs one forwarded request.
const SUBJECTS_MAX: usize = 1_024;
/// A suspect node is probed this often while responses name it as the leader.
const SUSPECT_PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The shortest time from the end of a health check to the next one of the same node.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a failed health check counts as evidence of an outage.
const CHECK_VALID_FOR: Duration = Duration::from_secs(5);
/// After a failover, the earlier URLs are probed this often. They may be in a nearer region.
const FAILBACK_AFTER: Duration = Duration::from_secs(20);

/// The nodes of a cluster. A *subject* is a resource or the group of a lease. Subjects may have
/// leaders in different regions, so each has its own hint. Without a hint a request goes to the
/// default node, since any node can serve any request.
///
/// A node that fails to respond is *suspect* until it responds to a later request or is ready. It
/// gets a request only after the other nodes have failed. A node that also fails a health check is
/// *unreachable*, and comes last.
#[derive(Debug)]
pub(super) struct Nodes {
    urls: Vec<String>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Index of the default node.
    default: usize,
    leaders: BTreeMap<String, usize>,
    /// Subjects in insertion order, for eviction.
    order: VecDeque<String>,
    suspect: BTreeMap<usize, Suspect>,
    /// The time of each node's last response.
    reached: BTreeMap<usize, Instant>,
    /// The time of each unreachable node's last health check.
    unreachable: BTreeMap<usize, Instant>,
    /// The time of each node's last response below 500. Unlike `reached`, it ignores gateways.
    responded: BTreeMap<usize, Instant>,
    /// The time of the last `too-many-requests`.
    busy: Option<Instant>,
    /// The earliest time for each node's next health check.
    check_at: BTreeMap<usize, Instant>,
    /// The time of the next probe, from a failover until the first URL works again.
    failback_at: Option<Instant>,
    /// The time of the last failback.
    failed_back: Option<Instant>,
}

#[derive(Debug)]
struct Suspect {
    failed_at: Instant,
    probe_at: Instant,
}

/// Returns the subject of a path: a resource name, a lease's group, or nothing.
pub(super) fn subject_of(path: &str) -> Option<String> {
    let path = path.split('?').next().unwrap_or_default();
    let mut parts = path.split('/').skip(1);
    match (parts.next(), parts.next(), parts.next()) {
        (Some("v1"), Some("resources"), Some(name)) if !name.is_empty() => {
            Some(format!("resource {name}"))
        }
        (Some("v1"), Some("leases"), Some(id)) => {
            id.rsplit_once('.').map(|(group, _)| group_subject(group))
        }
        _ => None,
    }
}

/// Returns a URL without its scheme.
fn authority(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, place)| place).trim_end_matches('/')
}

pub(super) fn group_subject(group: &str) -> String {
    format!("group {group}")
}

impl Nodes {
    pub fn new(urls: Vec<String>) -> Self {
        Self { urls, state: Mutex::default() }
    }

    pub fn len(&self) -> usize {
        self.urls.len()
    }

    pub fn urls(&self) -> &[String] {
        &self.urls
    }

    pub fn all(&self) -> String {
        self.urls.join(",")
    }

    /// Returns the node to try first.
    pub fn first(&self, subject: Option<&str>) -> String {
        let at = self.state.lock().map(|state| state.at(subject)).unwrap_or_default();
        self.urls.get(at).cloned().unwrap_or_default()
    }

    /// Returns the index of a leader. The scheme is ignored, because during a migration to TLS a
    /// leader may advertise `https` and be reached by `http`.
    fn find_leader(&self, leader: &str) -> Option<usize> {
        let leader = authority(leader);
        self.urls.iter().position(|url| authority(url) == leader)
    }

    /// Returns the index of a node, and the locked state.
    fn lock_for(&self, url: &str) -> Option<(usize, MutexGuard<'_, State>)> {
        Some((self.urls.iter().position(|other| other == url)?, self.state.lock().ok()?))
    }

    /// Records a leader hint, unless the node is unknown or suspect.
    pub fn prefer(&self, subject: &str, leader: &str) {
        if let (Some(at), Ok(mut state)) = (self.find_leader(leader), self.state.lock())
            && !state.suspect.contains_key(&at)
        {
            state.keep(subject, at);
        }
    }

    /// Returns the URL of a leader if it is suspect and its probe is due, and then schedules the
    /// next probe.
    pub fn take_suspect(&self, leader: &str, now: Instant) -> Option<String> {
        let (at, mut state) = (self.find_leader(leader)?, self.state.lock().ok()?);
        let suspect = state.suspect.get_mut(&at).filter(|suspect| suspect.probe_at <= now)?;
        suspect.probe_at = now + SUSPECT_PROBE_INTERVAL;
        self.urls.get(at).cloned()
    }

    /// Returns true if a node may be checked again. The check ends with [`Nodes::end_check`], or
    /// after `timeout`.
    pub fn take_check(&self, url: &str, now: Instant, timeout: Duration) -> bool {
        let Some((at, mut state)) = self.lock_for(url) else { return false };
        let is_due = state.check_at.get(&at) <= Some(&now);
        if is_due {
            state.check_at.insert(at, now + timeout);
        }
        is_due
    }

    pub fn end_check(&self, url: &str) {
        if let Some((at, mut state)) = self.lock_for(url) {
            state.check_at.insert(at, Instant::now() + CHECK_INTERVAL);
        }
    }

    /// Records a response. Only a request that was sent after the node's last failure shows a
    /// recovery.
    pub fn mark_up(&self, url: &str, sent: Instant) {
        let Some((at, mut state)) = self.lock_for(url) else { return };
        state.reach(at);
        if state.suspect.get(&at).is_some_and(|suspect| suspect.failed_at <= sent) {
            state.suspect.remove(&at);
        }
    }

    /// Records a health check. A failure is ignored if the node has responded to another request
    /// meanwhile.
    pub fn record_check(&self, url: &str, sent: Instant, has_passed: bool) {
        let Some((at, mut state)) = self.lock_for(url) else { return };
        if has_passed {
            state.reach(at);
        } else if state.reached.get(&at) < Some(&sent) {
            state.unreachable.insert(at, Instant::now());
            drop(state);
            self.silent(url);
        }
    }

    /// Records a response below 500 that came from the node itself.
    pub fn record_response(&self, url: &str) {
        if let Some((at, mut state)) = self.lock_for(url) {
            state.responded.insert(at, Instant::now());
        }
    }

    /// Returns the time of the last such response.
    pub fn responded(&self, url: &str) -> Option<Instant> {
        self.lock_for(url).and_then(|(at, state)| state.responded.get(&at).copied())
    }

    pub fn record_busy(&self) {
        if let Ok(mut state) = self.state.lock() {
            state.busy = Some(Instant::now());
        }
    }

    /// Returns the time at which a node last responded with `too-many-requests`.
    pub fn last_busy(&self) -> Option<Instant> {
        self.state.lock().ok()?.busy
    }

    pub fn are_all_unreachable(&self) -> bool {
        self.state.lock().is_ok_and(|state| {
            let recent = state.unreachable.values().filter(|at| at.elapsed() < CHECK_VALID_FOR);
            recent.count() == self.urls.len()
        })
    }

    /// Returns the next of the healthiest untried nodes, or the next node if all have been tried.
    fn after(&self, state: &State, at: usize, tried: &BTreeSet<String>) -> usize {
        let ring = self.urls.iter().enumerate().cycle().skip(at + 1).take(self.urls.len());
        ring.filter_map(|(each, url)| (!tried.contains(url)).then_some(each))
            .min_by_key(|each| {
                (state.unreachable.contains_key(each), state.suspect.contains_key(each))
            })
            .unwrap_or((at + 1) % self.urls.len().max(1))
    }

    /// Prefers the node after `url`, unless a hint has already named another.
    pub fn try_next(&self, subject: Option<&str>, url: &str) {
        self.try_untried(subject, url, &self.urls.iter().cloned().collect());
    }

    /// Like [`Nodes::try_next`], but takes the healthiest untried node while there is one.
    pub fn try_untried(&self, subject: Option<&str>, url: &str, tried: &BTreeSet<String>) {
        let Some((at, mut state)) = self.lock_for(url) else { return };
        let next = self.after(&state, at, tried);
        if state.at(subject) != at {
            return;
        }
        state.failback_at.get_or_insert(Instant::now() + FAILBACK_AFTER);
        match subject {
            Some(subject) => state.keep(subject, next),
            None => state.default = next,
        }
    }

    /// Marks a node as unresponsive and moves all its subjects to the next one, so that only one
    /// request pays for the discovery.
    pub fn silent(&self, url: &str) {
        let Some((at, mut state)) = self.lock_for(url) else { return };
        let now = Instant::now();
        state
            .suspect
            .insert(at, Suspect { failed_at: now, probe_at: now + SUSPECT_PROBE_INTERVAL });
        state.failback_at.get_or_insert(now + FAILBACK_AFTER);
        let next = self.after(&state, at, &BTreeSet::new());
        state
            .leaders
            .values_mut()
            .filter(|leader| **leader == at)
            .for_each(|leader| *leader = next);
        if state.default == at {
            state.default = next;
        }
    }

    /// Returns true if a request was sent before the last failback, which its hint would undo.
    pub fn is_outdated(&self, sent: Instant) -> bool {
        self.state.lock().is_ok_and(|state| state.failed_back > Some(sent))
    }

    /// Returns true if a probe is due, and then schedules the next one.
    pub fn take_failback(&self, now: Instant) -> bool {
        let Ok(mut state) = self.state.lock() else { return false };
        let due = state.failback_at.as_mut().filter(|at| **at <= now && self.urls.len() > 1);
        due.map(|at| *at = now + FAILBACK_AFTER).is_some()
    }

    /// Starts over from the node at this index. The hints go too, because a node in another region
    /// names its own leader for fast grants.
    pub fn fail_back(&self, at: usize) {
        if let Ok(mut state) = self.state.lock() {
            (state.default, state.failed_back) = (at, Some(Instant::now()));
            state.leaders.clear();
            state.order.clear();
            state.failback_at.take_if(|_| at == 0);
        }
    }
}

impl State {
    fn reach(&mut self, at: usize) {
        self.reached.insert(at, Instant::now());
        self.unreachable.remove(&at);
    }

    fn at(&self, subject: Option<&str>) -> usize {
        subject.and_then(|subject| self.leaders.get(subject)).copied().unwrap_or(self.default)
    }

    fn keep(&mut self, subject: &str, at: usize) {
        if let Some(leader) = self.leaders.get_mut(subject) {
            *leader = at;
            return;
        }
        if self.order.len() >= SUBJECTS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.leaders.remove(&oldest);
        }
        self.order.push_back(subject.to_owned());
        self.leaders.insert(subject.to_owned(), at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes() -> Nodes {
        Nodes::new(vec!["http://a".to_owned(), "http://b".to_owned(), "http://c".to_owned()])
    }

    #[test]
    fn each_subject_has_its_own_leader() {
        let nodes = nodes();
        nodes.prefer("resource x", "http://b/");
        nodes.prefer("resource y", "https://c");
        nodes.prefer("resource z", "http://not-ours");
        assert_eq!(nodes.first(Some("resource x")), "http://b");
        assert_eq!(nodes.first(Some("resource y")), "http://c");
        assert_eq!(nodes.first(Some("resource z")), "http://a");
        assert_eq!(nodes.first(None), "http://a");
    }

    #[test]
    fn an_unresponsive_node_is_dropped_for_all_its_subjects() {
        let nodes = nodes();
        nodes.prefer("resource x", "http://a");
        nodes.silent("http://a");
        assert_eq!(
            (nodes.first(Some("resource x")), nodes.first(None)),
            ("http://b".to_owned(), "http://b".to_owned())
        );
        nodes.try_next(Some("resource x"), "http://a");
        assert_eq!(nodes.first(Some("resource x")), "http://b", "another was named meanwhile");
        nodes.try_next(Some("resource x"), "http://b");
        assert_eq!(nodes.first(Some("resource x")), "http://c");
    }

    #[test]
    fn leader_hints_for_an_unresponsive_node_are_ignored_until_it_is_up() {
        let nodes = nodes();
        nodes.silent("http://a");
        nodes.prefer("resource x", "http://a");
        assert_eq!(nodes.first(Some("resource x")), "http://b");
        nodes.mark_up("http://a", Instant::now());
        nodes.prefer("resource x", "http://a");
        assert_eq!(nodes.first(Some("resource x")), "http://a");
    }

    #[test]
    fn derives_the_subject_from_the_path() {
        assert_eq!(subject_of("/v1/resources/a/acquire").as_deref(), Some("resource a"));
        assert_eq!(subject_of("/v1/resources/a?x=1").as_deref(), Some("resource a"));
        assert_eq!(
            subject_of("/v1/leases/eu-west-1.0000/release").as_deref(),
            Some("group eu-west-1")
        );
        assert_eq!(subject_of("/v1/resources?limit=3"), None);
        assert_eq!(subject_of("/v1/cluster"), None);
    }

    #[test]
    fn the_subjects_are_bounded() {
        let nodes = nodes();
        for n in 0..=SUBJECTS_MAX {
            nodes.prefer(&format!("resource {n}"), "http://b");
        }
        assert_eq!(nodes.first(Some("resource 0")), "http://a");
        assert_eq!(nodes.first(Some("resource 1")), "http://b");
    }
}
