//! `ratequeue tail`.

use clap::Args;
use ratequeue_api::client::{EventMessage, EventsRequest};
use ratequeue_api::event::{Event, EventKind};
use ratequeue_input::money;

use super::completions::resource_names;
use super::names::{lane_or_text, resource_or_text, text_of};
use super::output::{json_line, print_line, printable};
use super::resource::{describe_pause, pace};
use super::{DEFAULT_LANE, Server, duration, failed};
use crate::exit::{Exit, Failed};

/// Stream events such as grants, releases and pauses
///
/// Runs until interrupted. If a node fails, the stream resumes on the next one.
#[derive(Debug, Args)]
pub struct Tail {
    /// Resources to follow, in any region [default: those of the node's region and the global ones]
    #[arg(value_name = "NAME", value_parser = resource_or_text, add = resource_names())]
    names: Vec<String>,
    /// Show only these kinds of events, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "KINDS", value_parser = kind())]
    kinds: Vec<EventKind>,
    /// Show only events about leases and requests in this lane
    #[arg(long, value_parser = lane_or_text, value_name = "NAME")]
    lane: Option<String>,
    /// Follow another region, or only `global` resources
    #[arg(long, conflicts_with = "names", value_name = "REGION")]
    region: Option<String>,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

fn kind() -> impl clap::builder::TypedValueParser<Value = EventKind> {
    use clap::builder::{PossibleValuesParser, TypedValueParser};
    let names = EventKind::ALL.iter().map(|kind| kind.as_str());
    PossibleValuesParser::new(names).try_map(|name| name.parse::<EventKind>())
}

impl Tail {
    pub async fn run(self) -> Result<Exit, Failed> {
        let Self { names: resources, kinds, lane, region, json, server } = self;
        let mut events = server.client()?.events(&EventsRequest { resources, kinds, region });

        loop {
            match events.next().await.map_err(failed)? {
                EventMessage::Event(event)
                    if lane.is_some() && lane.as_deref() != lane_of(&event) => {}
                EventMessage::Event(event) => {
                    let line = if json { json_line(&event) } else { line(&event) };
                    if !print_line(&line) {
                        return Ok(Exit::Done);
                    }
                }
                EventMessage::Gap(gap) => {
                    eprintln!(
                        "ratequeue: some events of group {} are no longer available; continuing at log index {}",
                        gap.group, gap.first_index
                    );
                }
                EventMessage::Lagged(lagged) => {
                    eprintln!(
                        "ratequeue: fell behind and missed events of group {}; continuing with new events",
                        lagged.group
                    );
                }
                EventMessage::Ready(_) | _ => {}
            }
        }
    }
}

/// Returns the lane of an event about a lease or a request.
fn lane_of(event: &Event) -> Option<&str> {
    let is_about_request = event.id.is_some() || event.load.is_some();
    event.lane.as_deref().or(is_about_request.then_some(DEFAULT_LANE))
}

/// Formats an event as one line.
fn line(event: &Event) -> String {
    let template = event.template.as_ref().map(|name| format!("template {name}"));
    let subject = event.resource.as_ref().or(template.as_ref()).unwrap_or(&event.group);
    let mut line = format!("{}  {subject}  {}", time_of_day(event.at_ms), event.kind);
    let mut append = |text: String| {
        line.push(' ');
        line.push_str(&text);
    };

    if let Some(id) = &event.id {
        append(id.clone());
    }
    if let Some(lane) = &event.lane {
        append(format!("lane {}", text_of(lane)));
    }
    if let Some(load) = event.load {
        append(format!("load {load}"));
    }
    if let Some(priority) = event.priority {
        append(format!("priority {priority}"));
    }
    if let Some(waited) = event.waited_ms {
        append(format!("waited {}", duration::about(waited)));
    }
    if let Some(token) = event.fencing_token {
        append(format!("token {token}"));
    }
    if event.fast {
        append("fast".to_owned());
    }
    if let Some(used) = event.used {
        append(format!("used {used}"));
    }
    if let Some(spend) = event.spend {
        append(format!("spend {}", money::show(spend)));
    }
    if let Some(reason) = &event.reason {
        append(reason.clone());
    }
    if let Some(budget) = &event.budget {
        append(format!("budget {budget}"));
    }
    if let Some(pause) = &event.paused {
        append(describe_pause(pause));
    }
    if let Some(limit) = &event.limit {
        append(match event.used {
            Some(_) => format!("of {limit}"),
            None => pace::describe(limit, event.pace, event.cause.as_deref()),
        });
    }
    if let Some(version) = event.version {
        append(format!("version {version}"));
    }
    if let Some((leader, term)) = event.leader.zip(event.term) {
        append(format!("node {leader} in term {term}"));
    }
    if let Some((held, waiting)) = event.held.zip(event.queue_depth) {
        append(format!("({held} held, {waiting} waiting)"));
    }
    printable(&line)
}

/// Formats a Unix time in milliseconds as a UTC time of day.
fn time_of_day(at_ms: u64) -> String {
    let (seconds, ms) = (at_ms / 1000, at_ms % 1000);
    let (hours, minutes) = (seconds / 3_600 % 24, seconds / 60 % 60);
    format!("{hours:02}:{minutes:02}:{:02}.{ms:03}Z", seconds % 60)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn formats_an_event_as_one_line() {
        let event: Event = serde_json::from_value(serde_json::json!({
            "kind": "granted", "group": "eu", "log_index": 7, "ordinal": 1, "at_ms": 45_296_789,
            "resource": "a", "id": "eu.1", "load": 3, "priority": 5, "fencing_token": 9,
            "waited_ms": 1500, "queue_depth": 2, "held": 1
        }))
        .unwrap();
        assert_eq!(
            line(&event),
            "12:34:56.789Z  a  granted eu.1 load 3 priority 5 waited 1500ms token 9 (1 held, 2 waiting)"
        );
        let leader: Event = serde_json::from_value(serde_json::json!({
            "kind": "leader_changed", "group": "eu", "log_index": 7, "ordinal": 1, "at_ms": 0,
            "leader": 2, "term": 4
        }))
        .unwrap();
        assert_eq!(line(&leader), "00:00:00.000Z  eu  leader_changed node 2 in term 4");
    }
}
