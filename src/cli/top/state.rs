//! UI state, and how keys and poll results change it.

use std::collections::BTreeMap;
use std::time::Duration;

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratequeue_api::client::ClientError;

use super::poll::{Detail, Inventory, Overview, Update};
use super::rows::{Column, Row, rows};
use crate::cli::names::text_of;

/// Rows keep their order for this long, so that they stay readable.
const RESORT_INTERVAL: Duration = Duration::from_secs(5);
/// Data counts as stale after this long without an update.
const STALE_AFTER: Duration = Duration::from_secs(4);
/// Maximum length of the filter, which is that of a resource name.
const FILTER_MAX: usize = 256;
/// Rows moved by Page Up and Page Down.
const PAGE: usize = 15;

#[derive(Debug)]
pub struct State {
    /// Time since the start.
    pub now: Duration,
    pub overview: Overview,
    pub inventory: Inventory,
    /// When the last overview arrived.
    updated_at: Duration,
    /// The last error since then.
    error: Option<String>,
    /// The sort column, and whether the order is reversed.
    pub sort: (Column, bool),
    rows: BTreeMap<String, Row>,
    /// Row names in display order, and when they were sorted.
    order: (Vec<String>, Duration),
    pub filter: String,
    pub editing_filter: bool,
    selected: Option<String>,
    pub open: Option<DetailState>,
}

/// The state of the detail screen.
#[derive(Debug, Default)]
pub struct DetailState {
    pub name: String,
    pub detail: Option<Detail>,
    pub deleted: bool,
    /// Number of leases scrolled past.
    pub scroll: usize,
}

/// An effect of a key, beyond a redraw.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    None,
    /// Start polling this resource.
    Open(String),
    /// Stop polling it.
    Close,
    Quit,
}

impl State {
    pub fn new(overview: Overview) -> Self {
        let mut state = Self {
            now: Duration::ZERO,
            overview,
            inventory: Inventory::default(),
            updated_at: Duration::ZERO,
            error: None,
            sort: (Column::Waiting, false),
            rows: BTreeMap::new(),
            order: (Vec::new(), Duration::ZERO),
            filter: String::new(),
            editing_filter: false,
            selected: None,
            open: None,
        };
        state.refresh_rows(true);
        state
    }

    /// Applies the result of a poll.
    pub fn apply(&mut self, update: Update) {
        match update {
            Update::Overview(Ok(overview)) => {
                (self.overview, self.updated_at, self.error) = (overview, self.now, None);
                self.refresh_rows(false);
            }
            Update::Inventory(Ok(inventory)) => {
                self.inventory = inventory;
                self.refresh_rows(false);
            }
            Update::Detail(name, Ok(detail)) => {
                if let Some(open) = self.open.as_mut().filter(|open| open.name == name) {
                    open.deleted = detail.is_none();
                    open.detail = detail;
                }
            }
            Update::Overview(Err(error))
            | Update::Inventory(Err(error))
            | Update::Detail(_, Err(error)) => self.error = Some(reason(&error)),
        }
    }

    /// If the data is stale, returns its age and the last error.
    pub fn stale(&self) -> Option<(Duration, &str)> {
        let age = self.now.saturating_sub(self.updated_at);
        (age >= STALE_AFTER).then(|| (age, self.error.as_deref().unwrap_or("request timed out")))
    }

    fn refresh_rows(&mut self, sort: bool) {
        self.rows = rows(&self.overview.series, &self.inventory.resources);
        let (order, since) = &mut self.order;
        if sort || self.now.saturating_sub(*since) >= RESORT_INTERVAL {
            let (column, reversed) = self.sort;
            let mut sorted: Vec<(&String, &Row)> = self.rows.iter().collect();
            sorted.sort_by(|(_, a), (_, b)| column.order(a, b));
            if reversed {
                sorted.reverse();
            }
            *order = sorted.into_iter().map(|(name, _)| name.clone()).collect();
            *since = self.now;
            return;
        }

        // New resources go last until the next sort.
        order.retain(|name| self.rows.contains_key(name));
        let known: std::collections::BTreeSet<&String> = order.iter().collect();
        let new: Vec<String> =
            self.rows.keys().filter(|name| !known.contains(name)).cloned().collect();
        order.extend(new);
    }

    /// Returns the rows that match the filter, in display order.
    pub fn visible(&self) -> Vec<(&str, &Row)> {
        let wanted = self.filter.to_lowercase();
        let matches = |text: &str| text.to_lowercase().contains(&wanted);
        let names = self
            .order
            .0
            .iter()
            .filter(|name| matches(name) || (name.contains('%') && matches(&text_of(name))));
        names.filter_map(|name| Some((name.as_str(), self.rows.get(name)?))).collect()
    }

    pub fn row(&self, name: &str) -> Option<&Row> {
        self.rows.get(name)
    }

    /// Returns the number of rows, ignoring the filter.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns the index of the selected row among the visible ones.
    pub fn selected(&self) -> usize {
        let selected = self.selected.as_deref();
        self.visible().iter().position(|(name, _)| Some(*name) == selected).unwrap_or_default()
    }

    /// Handles a key.
    pub fn press(&mut self, key: KeyEvent) -> Action {
        let is_control = key.modifiers.contains(KeyModifiers::CONTROL);
        if is_control {
            return if key.code == KeyCode::Char('c') { Action::Quit } else { Action::None };
        }
        if self.editing_filter {
            return self.type_filter(key.code);
        }
        if key.code == KeyCode::Char('q') {
            return Action::Quit;
        }
        if self.open.is_some() {
            self.press_in_detail(key.code)
        } else {
            self.press_in_overview(key.code)
        }
    }

    fn type_filter(&mut self, key: KeyCode) -> Action {
        if key == KeyCode::Enter {
            self.editing_filter = false;
        } else if key == KeyCode::Esc {
            (self.editing_filter, self.filter) = (false, String::new());
        } else if key == KeyCode::Backspace {
            self.editing_filter = self.filter.pop().is_some();
        } else if let KeyCode::Char(letter) = key
            && self.filter.chars().count() < FILTER_MAX
        {
            self.filter.push(letter);
        }
        Action::None
    }

    fn press_in_overview(&mut self, key: KeyCode) -> Action {
        let (column, reversed) = self.sort;

        if let Some(to) = navigate(key, self.selected()) {
            let visible = self.visible();
            let selected = visible.get(to.min(visible.len().saturating_sub(1)));
            self.selected = selected.map(|(name, _)| (*name).to_owned());
        } else if key == KeyCode::Esc {
            if self.filter.is_empty() {
                return Action::Quit;
            }
            self.filter.clear();
        } else if key == KeyCode::Char('/') {
            self.editing_filter = true;
        } else if matches!(key, KeyCode::Left | KeyCode::Right) {
            self.sort = (column.next(key == KeyCode::Left), false);
            self.refresh_rows(true);
        } else if key == KeyCode::Char('r') {
            self.sort = (column, !reversed);
            self.refresh_rows(true);
        } else if key == KeyCode::Enter {
            return self.open_selected();
        }
        Action::None
    }

    fn open_selected(&mut self) -> Action {
        let Some(name) = self.visible().get(self.selected()).map(|(name, _)| (*name).to_owned())
        else {
            return Action::None;
        };
        self.selected = Some(name.clone());
        self.open = Some(DetailState { name: name.clone(), ..DetailState::default() });
        Action::Open(name)
    }

    fn press_in_detail(&mut self, key: KeyCode) -> Action {
        if matches!(key, KeyCode::Esc | KeyCode::Backspace | KeyCode::Left) {
            self.open = None;
            return Action::Close;
        }
        if let Some(open) = &mut self.open
            && let Some(to) = navigate(key, open.scroll)
        {
            let leases = open
                .detail
                .as_ref()
                .map_or(0, |detail| detail.waiting.items.len().max(detail.held.items.len()));
            open.scroll = to.min(leases.saturating_sub(1));
        }
        Action::None
    }
}

/// Returns the list index that a navigation key moves to.
fn navigate(key: KeyCode, from: usize) -> Option<usize> {
    if matches!(key, KeyCode::Up | KeyCode::Char('k')) {
        Some(from.saturating_sub(1))
    } else if matches!(key, KeyCode::Down | KeyCode::Char('j')) {
        Some(from.saturating_add(1))
    } else if key == KeyCode::PageUp {
        Some(from.saturating_sub(PAGE))
    } else if key == KeyCode::PageDown {
        Some(from.saturating_add(PAGE))
    } else if key == KeyCode::Home {
        Some(0)
    } else if key == KeyCode::End {
        Some(usize::MAX)
    } else {
        None
    }
}

/// Returns the cause of an error without the list of URLs.
fn reason(error: &ClientError) -> String {
    match error {
        ClientError::Unavailable(unavailable) => unavailable.why().to_owned(),
        ClientError::Problem(_)
        | ClientError::Foreign(..)
        | ClientError::WaitOver(_)
        | ClientError::Configuration(_) => error.to_string(),
    }
}
