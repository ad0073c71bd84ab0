//! The terminal, and the loop between keys, answers and the picture.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use crossterm::event::{Event, EventStream, KeyEventKind};
use futures::StreamExt;
use futures::stream::{BoxStream, pending};
use ratatui::DefaultTerminal;
use ratequeue_api::cluster::ClusterView;

use super::ask::{Answer, Overview, Source};
use super::picture::draw;
use super::state::{State, Wish};
use crate::cli::Server;
use crate::cli::connection::told_by;
use crate::exit::{Exit, Failed};
use crate::server::signals::Signals;

/// How often the picture is drawn anew when nothing happens: it says how old it is.
const TICK: Duration = Duration::from_secs(1);

/// The terminal while it shows the picture. It is as it was before once this is dropped; after a
/// panic too, before the panic is told.
struct Screen(Option<DefaultTerminal>);

impl Screen {
    fn open() -> io::Result<Self> {
        let mut screen = Self(None);
        // Also what is opened half is restored.
        screen.0 = Some(ratatui::try_init()?);
        Ok(screen)
    }

    fn draw(&mut self, state: &State, colour: bool) -> io::Result<()> {
        if let Some(terminal) = &mut self.0 {
            terminal.draw(|frame| draw(state, colour, frame))?;
        }
        Ok(())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Shows the cursor.
        drop(self.0.take());
        // A terminal that is gone needs no restoring.
        let _ = ratatui::try_restore();
    }
}

/// Shows the picture until a key or a signal ends it.
pub async fn show(server: Server, source: Source, overview: Overview) -> Result<Exit, Failed> {
    let mut signals = Signals::install()?;
    let lost = |error: io::Error| Failed::new(Exit::Failed, format!("the terminal: {error}"));
    let mut screen = Screen::open().map_err(lost)?;
    let colour = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());

    let (start, mut keys) = (Instant::now(), EventStream::new());
    let mut tick = tokio::time::interval(TICK);
    let mut asked = Asked::new(server, source, &overview);
    let mut state = State::new(overview);

    loop {
        screen.draw(&state, colour).map_err(lost)?;
        let event = tokio::select! {
            _ = signals.next() => return Ok(Exit::Done),
            _ = tick.tick() => None,
            answer = asked.next() => {
                state.now = start.elapsed();
                asked.note(&answer);
                state.take(answer);
                None
            }
            event = keys.next() => Some(event),
        };

        state.now = start.elapsed();
        let key = match event {
            Some(Some(Ok(Event::Key(key)))) if key.kind != KeyEventKind::Release => key,
            Some(Some(Err(error))) => return Err(lost(error)),
            // Nobody can press a key any more.
            Some(None) => return Ok(Exit::Done),
            // Among them a new size: the next picture has it.
            Some(Some(Ok(_))) | None => continue,
        };
        match state.press(key) {
            Wish::Nothing => {}
            Wish::Open(name) => asked.open(Some(name)),
            Wish::Close => asked.open(None),
            Wish::End => return Ok(Exit::Done),
        }
    }
}

/// The questions that are asked again and again.
struct Asked {
    server: Server,
    source: Source,
    /// Other nodes that answer for those that were named.
    others: BTreeSet<String>,
    looks: BoxStream<'static, Answer>,
    open: Option<String>,
    closer_looks: BoxStream<'static, Answer>,
}

impl Asked {
    fn new(server: Server, source: Source, known: &Overview) -> Self {
        let (others, looks) = (neighbours(&known.cluster), source.looks());
        Self { server, source, others, looks, open: None, closer_looks: pending().boxed() }
    }

    /// The next answer. Nothing is lost if the future is dropped.
    async fn next(&mut self) -> Answer {
        loop {
            let answer = tokio::select! {
                answer = self.looks.next() => answer,
                answer = self.closer_looks.next() => answer,
            };
            if let Some(answer) = answer {
                return answer;
            }
        }
    }

    /// Asks about this resource too, or about none.
    fn open(&mut self, name: Option<String>) {
        self.closer_looks = match &name {
            Some(name) => self.source.closer_looks(name),
            None => pending().boxed(),
        };
        self.open = name;
    }

    /// Remembers which nodes there are, and asks them too once those that were named are silent.
    fn note(&mut self, answer: &Answer) {
        match answer {
            Answer::Overview(Ok(overview)) => self.others = neighbours(&overview.cluster),
            Answer::Overview(Err(ratequeue_api::client::ClientError::Unavailable(_))) => {
                self.ask_others();
            }
            Answer::Overview(Err(_)) | Answer::Surroundings(_) | Answer::Closer(..) => {}
        }
    }

    fn ask_others(&mut self) {
        let known = self.source.client.urls();
        let teller = known.iter().find(|url| url.starts_with("https:")).or(known.first());
        let others = self.others.iter().map(|url| told_by(teller.map_or("", String::as_str), url));
        let others: Vec<String> = others.filter(|url| !known.contains(url)).collect();
        if others.is_empty() {
            return;
        }

        self.server.url = [known, &others].concat().join(",");
        if let Ok(client) = self.server.client() {
            self.source.client = client;
            self.looks = self.source.looks();
            self.open(self.open.clone());
        }
    }
}

/// The nodes in the region of the asked one: they know the same resources.
fn neighbours(cluster: &ClusterView) -> BTreeSet<String> {
    let has_asked = |nodes: &[ratequeue_api::cluster::NodeView]| {
        nodes.iter().any(|node| node.id == cluster.node)
    };
    let region = cluster.regions.values().find(|region| has_asked(&region.nodes));
    region.into_iter().flat_map(|region| &region.nodes).map(|node| node.http.clone()).collect()
}
