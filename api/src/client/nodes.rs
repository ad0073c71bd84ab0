//! Node selection: leader hints and failure tracking.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Maximum number of cached leader hints. An eviction costs one forwarded request.
const SUBJECTS_MAX: usize = 1_024;
/// How long leader hints that name an unresponsive node are ignored.
const SUSPECT_FOR: Duration = Duration::from_secs(2);
/// After a failover, the earlier URLs are probed this often. They may be in a nearer region.
const FAILBACK_AFTER: Duration = Duration::from_secs(20);

/// The nodes of a cluster. A *subject* is a resource or the group of a lease. Subjects may have
/// leaders in different regions, so each has its own hint. Without a hint a request goes to the
/// default node, since any node can serve any request.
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
    /// Unresponsive nodes, and until when they are avoided.
    suspect: BTreeMap<usize, Instant>,
    /// The time of the next probe, from a failover until the first URL works again.
    failback_at: Option<Instant>,
    /// The time of the last failback.
    failed_back: Option<Instant>,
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

    /// Records a leader hint, unless the node is unknown or recently unresponsive. The scheme is
    /// ignored, because during a migration to TLS a leader may advertise `https` and be reached by
    /// `http`.
    pub fn prefer(&self, subject: &str, leader: &str) {
        let leader = authority(leader);
        let at = self.urls.iter().position(|url| authority(url) == leader);
        if let (Some(at), Ok(mut state)) = (at, self.state.lock())
            && state.suspect.get(&at).is_none_or(|until| Instant::now() >= *until)
        {
            state.keep(subject, at);
        }
    }

    pub fn mark_up(&self, url: &str) {
        let at = self.urls.iter().position(|other| other == url);
        if let (Some(at), Ok(mut state)) = (at, self.state.lock()) {
            state.suspect.remove(&at);
        }
    }

    /// Prefers the node after `url`, unless a hint has already named another.
    pub fn try_next(&self, subject: Option<&str>, url: &str) {
        let Ok(mut state) = self.state.lock() else { return };
        let Some(at) = self.urls.iter().position(|other| other == url) else { return };
        let next = (at + 1) % self.urls.len().max(1);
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
        let Ok(mut state) = self.state.lock() else { return };
        let Some(at) = self.urls.iter().position(|other| other == url) else { return };
        let next = (at + 1) % self.urls.len().max(1);
        state.suspect.insert(at, Instant::now() + SUSPECT_FOR);
        state.failback_at.get_or_insert(Instant::now() + FAILBACK_AFTER);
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
        nodes.mark_up("http://a");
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
