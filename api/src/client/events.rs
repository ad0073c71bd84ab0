//! Event streams that resume across node failures.

use std::fmt;
use std::time::{Duration, Instant};

use futures::stream::{BoxStream, StreamExt};
use serde_json::from_str;
use sse_stream::{Sse, SseStream};
use tokio::time::{sleep, timeout};

use super::attempt::Cause;
use super::error::Unavailable;
use super::retry::required_delay;
use super::stream::unavailable;
use super::{Client, ClientError};
use crate::event::{Event, EventKind, EventsGap, EventsLagged, EventsReady};
use crate::path;

/// Minimum and maximum delay before reconnecting.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// An event filter.
#[derive(Debug, Clone, Default)]
pub struct EventsRequest {
    /// Resource names. Empty means all.
    pub resources: Vec<String>,
    /// Event kinds. Empty means all.
    pub kinds: Vec<EventKind>,
    /// A region or `global`. Defaults to both groups of the connected node.
    pub region: Option<String>,
}

impl EventsRequest {
    fn path(&self) -> String {
        let list = |items: Vec<String>| (!items.is_empty()).then(|| items.join("%2C"));
        let names = self.resources.iter().map(|name| path::segment(name));
        let kinds = self.kinds.iter().map(|kind| kind.as_str().to_owned());
        let params = [
            ("resource", list(names.collect())),
            ("kinds", list(kinds.collect())),
            ("region", self.region.as_deref().map(path::segment)),
        ];
        let params = params.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let params: Vec<_> = params.map(|(name, value)| format!("{name}={value}")).collect();
        format!("/v1/events?{}", params.join("&"))
    }
}

type Messages = BoxStream<'static, Result<Sse, sse_stream::Error>>;

/// A message of an event stream.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventMessage {
    /// The stream has started, or resumed on another node.
    Ready(EventsReady),
    /// An event.
    Event(Box<Event>),
    /// Some events are no longer retained.
    Gap(EventsGap),
    /// The reader fell behind. The stream continues with new events.
    Lagged(EventsLagged),
}

/// An event stream that resumes on the next node when its node fails.
pub struct EventReader {
    client: Client,
    path: String,
    /// The position to resume from.
    last_id: Option<String>,
    open: Option<(String, Messages)>,
}

impl fmt::Debug for EventReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventReader").field("last_id", &self.last_id).finish_non_exhaustive()
    }
}

impl Client {
    /// Subscribes to new events. The first [`EventReader::next`] opens the connection.
    #[must_use]
    pub fn events(&self, request: &EventsRequest) -> EventReader {
        EventReader { client: self.clone(), path: request.path(), last_id: None, open: None }
    }
}

impl EventReader {
    /// Waits for the next message. An event may have a kind that this version does not know. May be
    /// called again after an error.
    pub async fn next(&mut self) -> Result<EventMessage, ClientError> {
        loop {
            let (name, data) = self.next_raw().await?;
            let message = match name.as_str() {
                "ready" => from_str(&data).map(EventMessage::Ready),
                "gap" => from_str(&data).map(EventMessage::Gap),
                "lagged" => from_str(&data).map(EventMessage::Lagged),
                _ => from_str(&data).map(EventMessage::Event),
            };
            // A message with an unknown name need not be an event.
            if message.is_ok()
                || ["ready", "gap", "lagged"].contains(&&*name)
                || name.parse::<EventKind>().is_ok()
            {
                return message.map_err(|error| self.malformed(&error));
            }
        }
    }

    fn malformed(&self, error: &serde_json::Error) -> ClientError {
        ClientError::Foreign(self.client.nodes.all(), error.to_string())
    }

    /// Returns the name and data of the next message, reconnecting as needed.
    async fn next_raw(&mut self) -> Result<(String, String), ClientError> {
        let mut give_up = None;
        let mut pause = BACKOFF.0;
        loop {
            let Some((url, stream)) = &mut self.open else {
                let give_up = give_up.get_or_insert_with(|| Instant::now() + self.client.timeout);
                self.open = self.try_open(*give_up, &mut pause).await?;
                continue;
            };
            let sse = match stream.next().await {
                Some(Ok(sse)) => sse,
                // The node failed or closed the stream.
                Some(Err(_)) | None => {
                    let url = url.clone();
                    self.open = None;
                    self.client.nodes.try_next(None, &url);
                    continue;
                }
            };

            let Some(data) = sse.data else {
                // A message without data only advances the position.
                self.last_id = sse.id.or(self.last_id.take());
                continue;
            };
            let name = sse.event.unwrap_or_default();
            if name == "lagged" {
                (self.last_id, self.open) = (None, None);
            } else if sse.id.is_some() {
                self.last_id = sse.id;
            }
            return Ok((name, data));
        }
    }

    /// Opens the stream on the preferred node. Returns `None` to try the next one.
    async fn try_open(
        &mut self,
        give_up: Instant,
        pause: &mut Duration,
    ) -> Result<Option<(String, Messages)>, ClientError> {
        let url = self.client.nodes.first(None);
        let left = give_up.saturating_duration_since(Instant::now());
        let failed = match timeout(left.max(BACKOFF.0), self.open_at(&url)).await {
            Ok(Ok(stream)) => return Ok(Some((url, stream))),
            Ok(Err((Cause::Final { .. }, error))) => return Err(error),
            Ok(Err((_, error))) => error,
            Err(_elapsed) => unavailable("request timed out", &url),
        };
        let delay = required_delay(&failed);
        if left <= delay {
            let all = self.client.nodes.all();
            return Err(ClientError::Unavailable(Unavailable::new(true, &failed, all)));
        }

        self.client.nodes.try_next(None, &url);
        sleep((delay + *pause).min(left)).await;
        *pause = (*pause * 2).min(BACKOFF.1);
        Ok(None)
    }

    async fn open_at(&mut self, url: &str) -> Result<Messages, (Cause, ClientError)> {
        let resumed = self.last_id.as_ref().map(|id| ("last-event-id", id.as_str()));
        let bytes = self.client.stream(url, &self.path, resumed).await?;
        Ok(SseStream::from_bytes_stream(bytes).boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_encoded() {
        let request = EventsRequest {
            resources: vec!["a/b".to_owned(), "c".to_owned()],
            kinds: vec![EventKind::Granted, EventKind::TimedOut],
            region: None,
        };
        assert_eq!(request.path(), "/v1/events?resource=a%2Fb%2Cc&kinds=granted%2Ctimed_out");
        assert_eq!(EventsRequest::default().path(), "/v1/events?");
    }
}
