//! Tests of how `ratequeue top` renders each of its states and handles key presses.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

use std::time::Duration;

use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::buffer::Buffer;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::style::Color;
use ratequeue_api::client::{Client, ClientError};
use serde_json::{Value, json};

use super::draw::draw;
use super::poll::{Detail, Inventory, Overview, Update};
use super::state::{Action, State};

/// Returns a minute of statistics for a resource whose queue has grown by one waiter per second, up
/// to `depth`. The held leases, the grants per second and the utilization (`used`) are constant.
fn series(depth: u32, held: u32, granted: u32, used: f64) -> Value {
    let depths: Vec<Option<u32>> = (0..60).map(|second| (depth + second).checked_sub(59)).collect();
    let constant = |n: u32| vec![Some(n); 60];
    json!({"group": "eu", "queue_depth": depths, "held": constant(held), "granted": constant(granted),
        "released": constant(granted), "rejected": constant(0), "expired": constant(0), "wait_p50_ms": constant(0),
        "wait_p99_ms": constant(depth * 100), "utilization": {"tpm": vec![used; 60]}})
}

/// The notice about the resources that the overview omits.
const OMITTED: &str = "Not shown: resources in us. Use --region NAME.";

/// Returns the overview of a cluster with the regions `eu` and `us`, as node 2 reports it.
fn overview(resources: Value) -> Overview {
    let group = |leader: Option<u64>| {
        json!({"role": "follower", "leader": leader, "term": 1, "voters": [1, 2, 3], "learners": [],
            "last_log_index": 9, "applied_index": 9, "lag": 0, "feature_level": 2, "digest": "",
            "followers": {}})
    };
    let node = |id: u64| json!({"id": id, "region": "eu", "http": format!("http://n{id}"), "peer": format!("n{id}")});
    let cluster = json!({
        "name": "prod", "cluster_id": null, "node": 2,
        "regions": {
            "eu": {"reachable": true, "round_trip_ms": null, "nodes": [node(1), node(2), node(3)]},
            "us": {"reachable": true, "round_trip_ms": 82, "nodes": [node(4)]}
        },
        "groups": {"eu": group(Some(1)), "global": group(Some(4))}
    });
    let series = json!({"step_ms": 1000, "end_ms": 1_796_107_200_000_u64, "since_ms": 0,
        "index": {"eu": 9, "global": 9}, "resources": resources, "total": series(14, 23, 12, 0.0)});
    Overview {
        cluster: serde_json::from_value(cluster).unwrap(),
        series: serde_json::from_value(series).unwrap(),
    }
}

/// Returns a state that shows the overview of three resources, two of which have waiters.
fn busy_overview() -> State {
    State::new(overview(json!({
        "a-resource-with-a-name-that-is-too-long": series(0, 3, 2, 0.15),
        "openai/gpt-5": series(12, 20, 10, 1.0),
        "pdf-render": series(2, 0, 0, 0.999)
    })))
}

fn render(state: &State, color: bool, columns: u16, lines: u16) -> Buffer {
    let mut terminal = Terminal::new(TestBackend::new(columns, lines)).unwrap();
    terminal.draw(|frame| draw(state, color, frame)).unwrap();
    terminal.backend().buffer().clone()
}

/// Renders the state at 80 by 24, and returns the text of each line. In the overview, line 2 has
/// the totals, line 3 is the status line, and the resources start at line 5.
fn lines(state: &State) -> Vec<String> {
    let buffer = render(state, true, 80, 24);
    let text: Vec<&str> = buffer.content.iter().map(|cell| cell.symbol()).collect();
    text.chunks(80).map(|line| line.concat().trim_end().to_owned()).collect()
}

/// Presses the keys in order, and returns the action of the last one.
fn press(state: &mut State, keys: &[KeyCode]) -> Action {
    let mut action = Action::None;
    for key in keys {
        action = state.press(KeyEvent::new(*key, KeyModifiers::NONE));
    }
    action
}

/// Returns the first six characters of each visible resource's name.
fn names(state: &State) -> Vec<String> {
    state.visible().iter().map(|(name, _)| name.chars().take(6).collect()).collect()
}

#[test]
fn the_overview_has_a_row_for_each_resource() {
    let screen = lines(&busy_overview());
    assert_eq!(
        screen[..8],
        [
            "prod  4 nodes                                                         via node 2",
            "eu: leader 1   global: leader 4   us: RTT 82 ms",
            "14 waiting   23 held   12/s granted   0/s rejected                           ▂▅█",
            OMITTED,
            " RESOURCE                ▼WAITING    HELD  GRANTED  USED   WAIT P99  LAST MINUTE",
            ">openai/gpt-5                  12      20     10/s  100%      1.2 s          ▁▄█",
            " pdf-render                     2       0      0/s   99%     200 ms            █",
            " a-resource-with-a-name-        0       3    2.0/s   15%       0 ms            ▁",
        ]
    );
    assert!(screen[23].contains("/ filter") && screen[23].contains("q quit"), "{}", screen[23]);
}

#[test]
fn the_header_shows_cluster_problems() {
    let mut state = busy_overview();
    let cluster = &mut state.overview.cluster;
    cluster.groups.get_mut("global").unwrap().leader = None;
    cluster.regions.get_mut("us").unwrap().reachable = false;
    let unreachable_node = json!({"node": 3, "region": "eu", "http": "", "peer": "", "reachable": false,
        "error": "no answer", "report": null});
    state.inventory.nodes = vec![serde_json::from_value(unreachable_node).unwrap()];

    let screen = lines(&state);
    assert!(screen[0].starts_with("prod  4 nodes, node 3 unreachable"), "{}", screen[0]);
    assert_eq!(screen[1], "global: NO LEADER   us: UNREACHABLE   eu: leader 1");
}

#[test]
fn rows_are_resorted_after_a_delay_and_the_selection_follows_its_resource() {
    let mut state = busy_overview();
    assert_eq!(names(&state), ["openai", "pdf-re", "a-reso"]);
    press(&mut state, &[KeyCode::Down]);

    let later = || {
        Update::Overview(Ok(overview(json!({
            "openai/gpt-5": series(0, 0, 0, 0.0), "pdf-render": series(5, 0, 0, 1.0),
            "new": series(9, 0, 0, 1.0)
        }))))
    };
    // Rows keep their order for 5 s. Until then, a new resource is added at the end.
    state.now = Duration::from_secs(4);
    state.apply(later());
    assert_eq!(names(&state), ["openai", "pdf-re", "new"]);
    state.now = Duration::from_secs(5);
    state.apply(later());
    assert_eq!(names(&state), ["new", "pdf-re", "openai"]);
    // `pdf-render` is still selected.
    assert_eq!(state.selected(), 1);

    // A sort order that the user selects applies at once. Left sorts by name, and `r` reverses it.
    press(&mut state, &[KeyCode::Left]);
    assert_eq!(names(&state), ["new", "openai", "pdf-re"]);
    press(&mut state, &[KeyCode::Char('r')]);
    assert_eq!(names(&state), ["pdf-re", "openai", "new"]);
    assert_eq!(press(&mut state, &[KeyCode::Enter]), Action::Open("pdf-render".to_owned()));
}

#[test]
fn an_encoded_name_is_shown_and_filtered_as_text() {
    let idle = || series(0, 0, 0, 0.0);
    let mut state = State::new(overview(json!({"user:m%C3%BCller": idle(), "user:mu": idle()})));
    press(&mut state, &['/', 'M', 'Ü'].map(KeyCode::Char));
    assert!(lines(&state)[5].starts_with(">user:müller "), "{:?}", lines(&state));
    assert_eq!(names(&state).len(), 1);
}

#[test]
fn a_filter_can_be_typed_applied_and_cleared() {
    let mut state = busy_overview();
    // While a filter is being typed, `q` is part of it and does not quit.
    press(&mut state, &['/', 'q'].map(KeyCode::Char));
    assert_eq!(names(&state), Vec::<String>::new());
    assert!(lines(&state)[5].contains("No resource matches \"q\""));
    press(&mut state, &[KeyCode::Backspace, KeyCode::Char('P'), KeyCode::Char('D')]);
    assert!(lines(&state)[3].ends_with("1 of 3"), "{}", lines(&state)[3]);
    press(&mut state, &[KeyCode::Enter]);
    assert_eq!(names(&state), ["pdf-re"]);
    // The first Esc clears the filter, and the second one quits.
    assert_eq!(press(&mut state, &[KeyCode::Esc]), Action::None);
    assert_eq!(names(&state).len(), 3);
    assert_eq!(press(&mut state, &[KeyCode::Esc]), Action::Quit);
}

#[tokio::test]
async fn shows_a_lost_connection_until_a_node_responds() {
    let unreachable_client =
        Client::new("http://127.0.0.1:1", None, Duration::from_millis(50)).unwrap();
    let error: ClientError = unreachable_client.cluster().await.unwrap_err();
    let mut state = busy_overview();
    state.apply(Update::Overview(Err(error)));
    state.now = Duration::from_secs(3);
    assert_eq!(lines(&state)[3], OMITTED, "an outage of only 3 s was shown");
    state.now = Duration::from_secs(75);
    let status_line = lines(&state)[3].clone();
    assert!(
        status_line.starts_with("No response for 1 min 15 s, showing old data: "),
        "{status_line}"
    );

    state.apply(Update::Overview(Ok(overview(json!({})))));
    assert_eq!(lines(&state)[3], OMITTED);
}

/// Returns a state in which the detail view of `openai/gpt-5` is open.
fn detail_view() -> State {
    // Position 0 gives a held lease, and any other position a waiter.
    let lease = |position: u64| {
        json!({"id": format!("eu.0000000000000{position}zemyqa"), "resource": "openai/gpt-5",
            "state": if position > 0 { "waiting" } else { "held" }, "position": position,
            "expires_in_ms": 59_000, "load": {"in": 1500, "out": 500}, "priority": 5,
            "metadata": {"job": "42"}})
    };
    let limit = |used: u64, capacity: u64, utilization: f64| {
        json!({"quota": capacity, "capacity": capacity, "used": used,
            "remaining": capacity - used, "utilization": utilization})
    };

    let detail = Detail {
        resource: serde_json::from_value(json!({
            "name": "openai/gpt-5", "placement": "eu", "version": 1, "effective_index": 2,
            "limits": {"slots": {"kind": "concurrency", "quota": 20},
                "tpm": {"kind": "rate", "quota": 90_000, "window_ms": 60_000}},
            "queue": {}, "lease": {}
        }))
        .unwrap(),
        stats: serde_json::from_value(json!({
            "queue_depth": 112, "queue_load": 9, "oldest_wait_ms": 4_100, "held": 1,
            "limits": {"slots": limit(1, 20, 0.05), "tpm": limit(89_400, 90_000, 0.993)},
            "head": {"id": "eu.1", "load": 2000, "priority": 5, "waited_ms": 4_100,
                "violated": ["tpm"], "needs": {"tpm": 2000, "slots": 1}, "fits_in_ms": 4_100,
                "fits_at_release": false},
            "throughput": {"granted_per_s": 1.0, "released_per_s": 1.0, "rejected_per_s": 0.0},
            "wait_ms": null
        }))
        .unwrap(),
        waiting: serde_json::from_value(json!({
            "items": (1..=9).map(lease).collect::<Vec<_>>(), "next_cursor": null
        }))
        .unwrap(),
        held: serde_json::from_value(json!({"items": [lease(0)], "next_cursor": null})).unwrap(),
    };

    let mut state = busy_overview();
    press(&mut state, &[KeyCode::Enter]);
    state.apply(Update::Detail("openai/gpt-5".to_owned(), Ok(Some(detail))));
    // An update for another resource must be ignored. `Ok(None)` would mean that it was deleted.
    state.apply(Update::Detail("another".to_owned(), Ok(None)));
    state
}

#[test]
fn the_detail_view_shows_blockers_waiters_and_holders() {
    let mut state = detail_view();
    let screen = lines(&state);
    assert_eq!(
        screen[..13],
        [
            "openai/gpt-5  in eu                                                   via node 2",
            "112 waiting (oldest 4.1 s)   1 held   10/s granted                           ▁▄█",
            "",
            "LIMIT                                                      USED",
            "slots      20 concurrent                                1 of 20    5% █░░░░░░░░░",
            "tpm        90,000 per minute                   89,400 of 90,000   99% █████████░",
            "",
            "tpm is full: 89,400 of 90,000 used, next waiter needs 2,000; next grant in 4.1 s",
            "",
            "",
            "POS   WAITER     LOAD   PRIO METADATA    HOLDER     LOAD   EXPIRES IN  METADATA",
            "1     …001zemyqa 2,000  5    job=42      …000zemyqa 2,000  59 s        job=42",
            "2     …002zemyqa 2,000  5    job=42",
        ]
    );
    // The queue has 112 waiters, of which 9 are listed.
    assert_eq!(screen[20], "and 103 more");

    press(&mut state, &[KeyCode::PageDown]);
    assert!(lines(&state)[11].starts_with("9 "), "{}", lines(&state)[11]);
    assert_eq!(press(&mut state, &[KeyCode::Esc]), Action::Close);
}

#[test]
fn the_detail_view_reports_a_deleted_resource() {
    let mut state = detail_view();
    state.apply(Update::Detail("openai/gpt-5".to_owned(), Ok(None)));
    assert_eq!(lines(&state)[1], "This resource was deleted.");
}

#[test]
fn nightly_renders_at_every_terminal_size() {
    let mut typing = busy_overview();
    press(&mut typing, &[KeyCode::Char('/')]);
    for state in [&busy_overview(), &detail_view(), &typing, &State::new(overview(json!({})))] {
        for columns in 1..130 {
            for lines in [1, 2, 9, 10, 11, 24, 60] {
                render(state, true, columns, lines);
            }
        }
    }
}

#[test]
fn the_text_is_the_same_without_color() {
    let text =
        |buffer: &Buffer| -> String { buffer.content.iter().map(|cell| cell.symbol()).collect() };
    let (color, none) =
        (render(&detail_view(), true, 80, 24), render(&detail_view(), false, 80, 24));
    assert_eq!(text(&color), text(&none));
    assert!(color.content.iter().any(|cell| cell.fg != Color::Reset));
    assert!(none.content.iter().all(|cell| cell.fg == Color::Reset && cell.bg == Color::Reset));
}

#[test]
fn an_unused_resource_is_listed_only_in_its_own_region() {
    let mut state = busy_overview();
    let listed = [("idle", "eu"), ("elsewhere", "us")];
    let resources = Vec::from(listed.map(|(name, group)| {
        let mut resource = ratequeue_api::ResourceView::default();
        (resource.name, resource.placement) = (name.to_owned(), group.to_owned());
        resource
    }));
    state.apply(Update::Inventory(Ok(Inventory { nodes: Vec::new(), resources })));
    assert_eq!(names(&state), ["openai", "pdf-re", "a-reso", "idle"]);
    // `idle` has no statistics, so its row shows dashes.
    assert!(lines(&state)[8].starts_with(" idle                           -       -"));
}

#[test]
fn shows_a_pause_its_cause_and_provider_429s() {
    let mut paused = series(1, 0, 0, 0.0);
    paused["paused"] = json!({"remaining_ms": 12_000, "cause": "throttled"});
    paused["throttled"] = json!(vec![3; 60]);
    let mut state = State::new(overview(json!({"r": paused})));
    state.overview.series.total.throttled = vec![Some(3); 60];
    let screen = lines(&state);
    assert!(screen[2].contains("3.0/s 429s"), "{}", screen[2]);
    assert!(screen[5].starts_with(">[paused:429] r "), "{}", screen[5]);

    // The detail view shows the same pause.
    let mut state = detail_view();
    let stats = &mut state.open.as_mut().unwrap().detail.as_mut().unwrap().stats;
    stats.paused = serde_json::from_value(paused["paused"].take()).unwrap();
    stats.recent.throttled = 30;
    assert_eq!(
        lines(&state)[7..9],
        ["Paused for 12s (provider returned 429)", "Provider 429s in the last 10 s: 30"]
    );
}

#[test]
fn the_detail_view_shows_lanes_and_the_cause_of_each_wait() {
    let mut state = detail_view();
    let detail = state.open.as_mut().unwrap().detail.as_mut().unwrap();
    let lane = |waiting| json!({"weight": 2, "queue_depth": waiting, "held": 0, "granted": 4, "granted_load": 9});
    detail.stats.lanes =
        serde_json::from_value(json!({"chat": lane(2), "trial": lane(1)})).unwrap();
    let max = json!({"tpm": {"quota": 3000, "capacity": 3000, "used": 2900, "remaining": 100}});
    let limits = json!({"trial": {"max": max, "reserve": {}}});
    detail.stats.lane_limits = serde_json::from_value(limits).unwrap();
    detail.stats.head.as_mut().unwrap().violated = vec!["lane:tpm".to_owned()];
    detail.stats.head_lane = Some("trial".to_owned());
    // The lane of each waiter, and its cause: the lane's ceiling, the limit, or earlier waiters.
    let waiters = [("trial", "lane:tpm"), ("chat", "tpm"), ("chat", "queue")];
    for (lease, (lane, cause)) in detail.waiting.items.iter_mut().zip(waiters) {
        (lease.lane, lease.blocked_by) = (Some(lane.to_owned()), vec![cause.to_owned()]);
    }

    let collapse_spaces = |line: &String| line.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(
        lines(&state)[7..18]
            .iter()
            .map(collapse_spaces)
            .filter(|line| !line.is_empty())
            .collect::<Vec<_>>(),
        [
            "Lane trial is at its max of tpm: 2,900 of 3,000 used; next grant in 4.1 s",
            "LANE WEIGHT WAITING HELD IN 10 S USED",
            "chat 2 2 0 4",
            "trial 2 1 0 4 max tpm 2,900 of 3,000",
            "LANE WAITER LOAD PRIO WAITS FOR LANE HOLDER LOAD",
            "trial …001zemyqa 2,000 5 max tpm default …000zemyqa 2,000",
            "chat …002zemyqa 2,000 5 tpm",
            "chat …003zemyqa 2,000 5 its turn",
        ]
    );
    // Rendering the lanes must not panic at other terminal sizes.
    for (columns, lines) in [(1, 1), (30, 12), (64, 14), (140, 60)] {
        render(&state, true, columns, lines);
    }
}

#[test]
fn both_views_show_quota_utilization_instead_of_bucket_utilization() {
    // The bucket has refilled, so its utilization is 0, but 40 % of its quota was used.
    let mut bucket = series(0, 0, 3, 0.0);
    bucket["quota_utilization"] = json!({"tpm": vec![0.4; 60]});
    let row = lines(&State::new(overview(json!({"r": bucket}))))[5].clone();
    assert!(row.contains(" 40% "), "{row}");

    let mut state = detail_view();
    let stats = &mut state.open.as_mut().unwrap().detail.as_mut().unwrap().stats;
    let tpm = stats.limits.get_mut("tpm").unwrap();
    (tpm.capacity, tpm.used, tpm.quota_used, tpm.quota_utilization) =
        (3_600, 0, Some(36_000), Some(0.4));
    assert!(lines(&state)[5].contains("36,000 of 90,000   40% "), "{}", lines(&state)[5]);
}
