//! Terminal setup and the event loop.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use crossterm::event::{Event, EventStream, KeyEventKind};
use futures::StreamExt;
use futures::stream::{BoxStream, pending};
use ratatui::DefaultTerminal;
use ratequeue_api::cluster::ClusterView;

use super::draw::draw;
use super::poll::{Overview, Source, Update};
use super::state::{Action, State};
use crate::cli::Server;
use crate::cli::connection::advertised_url;
use crate::exit::{Exit, Failed};
use crate::server::signals::Signals;

/// Redraw interval, which keeps the age of stale data current.
const TICK: Duration = Duration::from_secs(1);

/// The terminal in raw mode. It is restored on drop, and before a panic message is printed.
struct Screen(Option<DefaultTerminal>);

impl Screen {
    fn open() -> io::Result<Self> {
        let mut screen = Self(None);
        // On failure, dropping `screen` undoes a partial setup.
        screen.0 = Some(ratatui::try_init()?);
        Ok(screen)
    }

    fn draw(&mut self, state: &State, color: bool) -> io::Result<()> {
        if let Some(terminal) = &mut self.0 {
            terminal.draw(|frame| draw(state, color, frame))?;
        }
        Ok(())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Dropping the terminal shows the cursor again.
        drop(self.0.take());
        // This fails only if the terminal is gone.
        let _ = ratatui::try_restore();
    }
}

/// Runs until a key or a signal ends it.
pub async fn show(server: Server, source: Source, overview: Overview) -> Result<Exit, Failed> {
    let mut signals = Signals::install()?;
    let lost = |error: io::Error| Failed::new(Exit::Failed, format!("terminal error: {error}"));
    let mut terminal = Screen::open().map_err(lost)?;
    let color = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());

    let (start, mut keys) = (Instant::now(), EventStream::new());
    let mut tick = tokio::time::interval(TICK);
    let mut poller = Poller::new(server, source, &overview);
    let mut state = State::new(overview);

    loop {
        terminal.draw(&state, color).map_err(lost)?;
        let event = tokio::select! {
            _ = signals.next() => return Ok(Exit::Done),
            _ = tick.tick() => None,
            update = poller.next() => {
                state.now = start.elapsed();
                poller.observe(&update);
                state.apply(update);
                None
            }
            event = keys.next() => Some(event),
        };

        state.now = start.elapsed();
        let key = match event {
            Some(Some(Ok(Event::Key(key)))) if key.kind != KeyEventKind::Release => key,
            Some(Some(Err(error))) => return Err(lost(error)),
            // Standard input was closed.
            Some(None) => return Ok(Exit::Done),
            // Other events, such as a resize, only need a redraw.
            Some(Some(Ok(_))) | None => continue,
        };
        match state.press(key) {
            Action::None => {}
            Action::Open(name) => poller.open(Some(name)),
            Action::Close => poller.open(None),
            Action::Quit => return Ok(Exit::Done),
        }
    }
}

/// The running polls.
struct Poller {
    server: Server,
    source: Source,
    /// Nodes to fall back to when the configured ones fail.
    others: BTreeSet<String>,
    updates: BoxStream<'static, Update>,
    open: Option<String>,
    detail_updates: BoxStream<'static, Update>,
}

impl Poller {
    fn new(server: Server, source: Source, known: &Overview) -> Self {
        let (others, updates) = (region_peers(&known.cluster), source.updates());
        Self { server, source, others, updates, open: None, detail_updates: pending().boxed() }
    }

    /// Returns the next update. Cancel safe.
    async fn next(&mut self) -> Update {
        loop {
            let update = tokio::select! {
                update = self.updates.next() => update,
                update = self.detail_updates.next() => update,
            };
            if let Some(update) = update {
                return update;
            }
        }
    }

    /// Starts polling a resource, or stops.
    fn open(&mut self, name: Option<String>) {
        self.detail_updates = match &name {
            Some(name) => self.source.detail_updates(name),
            None => pending().boxed(),
        };
        self.open = name;
    }

    /// Records the region's nodes, and adds them to the client when the configured ones fail.
    fn observe(&mut self, update: &Update) {
        match update {
            Update::Overview(Ok(overview)) => self.others = region_peers(&overview.cluster),
            Update::Overview(Err(ratequeue_api::client::ClientError::Unavailable(_))) => {
                self.add_peers();
            }
            Update::Overview(Err(_)) | Update::Inventory(_) | Update::Detail(..) => {}
        }
    }

    fn add_peers(&mut self) {
        let known = self.source.client.urls();
        let source = known.iter().find(|url| url.starts_with("https:")).or(known.first());
        let others =
            self.others.iter().map(|url| advertised_url(source.map_or("", String::as_str), url));
        let others: Vec<String> = others.filter(|url| !known.contains(url)).collect();
        if others.is_empty() {
            return;
        }

        self.server.url = Some([known, &others].concat().join(","));
        if let Ok(client) = self.server.client() {
            self.source.client = client;
            self.updates = self.source.updates();
            self.open(self.open.clone());
        }
    }
}

/// Returns the nodes in the connected node's region, which serve the same resources.
fn region_peers(cluster: &ClusterView) -> BTreeSet<String> {
    let has_node = |nodes: &[ratequeue_api::cluster::NodeView]| {
        nodes.iter().any(|node| node.id == cluster.node)
    };
    let region = cluster.regions.values().find(|region| has_node(&region.nodes));
    region.into_iter().flat_map(|region| &region.nodes).map(|node| node.http.clone()).collect()
}
