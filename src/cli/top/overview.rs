//! The overview screen: cluster health and a table of resources.

use ratatui::Frame;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Rect};
use ratatui::style::{Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{self, HighlightSpacing, Table, TableState};

use super::format::duration;
use super::parts::{split_line, status, trend, viewpoint};
use super::rows::{Column, Row, totals};
use super::state::State;
use crate::cli::names::text_of;

const KEYS: &str = "↑↓ select  Enter open  / filter  ←→ sort  r reverse  q quit";

pub fn draw(state: &State, frame: &mut Frame<'_>) {
    let heights = [Length(1), Length(1), Length(1), Length(1), Fill(1), Length(1)];
    let [title, groups, summary, notice, body, footer] =
        Layout::vertical(heights).areas(frame.area());

    split_line(frame, title, cluster(state), viewpoint(state));
    frame.render_widget(leaders(state), groups);
    let total = Row::new(&state.overview.series.total, state.overview.series.end_ms);
    trend(frame, summary, &total);
    frame.render_widget(totals(&total).bold(), summary);
    status(state, frame, notice);
    let page = resources(state, frame, body);
    split_line(frame, footer, Line::from(KEYS).dim(), Line::from(page));
}

/// Draws the page of the table that has the selected row. Returns the range shown, or nothing if
/// all rows fit.
fn resources(state: &State, frame: &mut Frame<'_>, area: Rect) -> String {
    let [_, body] = Layout::vertical([Length(1), Fill(1)]).areas(area);
    let (all, selected) = (state.visible(), state.selected());
    let height = usize::from(body.height).max(1);
    let first = selected / height * height;
    let page: Vec<_> = all.iter().skip(first).take(height).collect();

    let columns = Column::fitting(area.width);
    let header = widgets::Row::new(columns.iter().map(|column| title(state, *column)));
    let rows = page.iter().map(|(name, row)| {
        widgets::Row::new(columns.iter().map(|column| cell(*column, name, row)))
    });
    let table = Table::new(rows, columns.iter().map(|column| column.width()))
        .header(header.underlined())
        .highlight_symbol(">")
        .highlight_spacing(HighlightSpacing::Always)
        .row_highlight_style(Style::new().reversed());
    let mut selection = TableState::new().with_selected(Some(selected - first));
    frame.render_stateful_widget(table, area, &mut selection);

    if columns.contains(&Column::Trend) {
        for ((_, row), line) in page.iter().zip(body.rows()) {
            trend(frame, line, row);
        }
    }
    if state.len() == 0 {
        frame.render_widget("No resources yet. Create one with `ratequeue resource create`.", body);
    } else if all.is_empty() {
        let text =
            format!("No resource matches {:?}. Press Esc to clear the filter.", state.filter);
        frame.render_widget(text, body);
    }
    if all.len() > height {
        format!("{}-{} of {}", first + 1, first + page.len(), all.len())
    } else {
        String::new()
    }
}

fn title(state: &State, column: Column) -> Line<'static> {
    let title = match state.sort {
        (sorted, false) if sorted == column => Line::from(format!("▼{}", column.title())).bold(),
        (sorted, true) if sorted == column => Line::from(format!("▲{}", column.title())).bold(),
        _ => Line::from(column.title()),
    };
    if column == Column::Name { title } else { title.right_aligned() }
}

fn cell<'a>(column: Column, name: &'a str, row: &Row) -> Line<'a> {
    if column == Column::Name {
        // The marker comes first, so that a long name cannot push it out of view.
        let marker = row.pause_label().map(|label| format!("[{label}] ").red().bold());
        return Line::from_iter(marker.into_iter().chain([Span::from(text_of(name))]));
    }
    let cell = Line::from(column.cell(row)).right_aligned();
    let has_queue = column == Column::Waiting && row.queue_depth.is_some_and(|depth| depth > 0);
    if has_queue { cell.yellow().bold() } else { cell }
}

/// The cluster's name, its size, and any unreachable nodes.
fn cluster(state: &State) -> Line<'static> {
    let cluster = &state.overview.cluster;
    let size: usize = cluster.regions.values().map(|region| region.nodes.len()).sum();
    let size = format!("  {size} node{}", if size == 1 { "" } else { "s" });
    let down = state.inventory.nodes.iter().filter(|node| !node.reachable);
    let down: Vec<String> = down.map(|node| node.node.to_string()).collect();
    let nodes = match down.as_slice() {
        [] => Span::from(size),
        [one] => format!("{size}, node {one} unreachable").red(),
        several => format!("{size}, nodes {} unreachable", several.join(", ")).red(),
    };
    Line::from(vec![cluster.name.clone().bold(), nodes])
}

/// The leaders of the node's groups and the state of other regions, with problems first.
fn leaders(state: &State) -> Line<'static> {
    let cluster = &state.overview.cluster;
    let groups = cluster.groups.iter().map(|(name, group)| match group.leader {
        Some(leader) => (true, format!("{name}: leader {leader}")),
        None => (false, format!("{name}: NO LEADER")),
    });
    let regions = cluster.regions.iter().filter(|(name, _)| !cluster.groups.contains_key(*name));
    let regions = regions.map(|(name, region)| match (region.reachable, region.round_trip_ms) {
        (true, Some(ms)) => (true, format!("{name}: RTT {}", duration(ms))),
        (true, None) => (true, format!("{name}: reachable")),
        (false, _) => (false, format!("{name}: UNREACHABLE")),
    });

    let mut parts: Vec<(bool, String)> = groups.chain(regions).collect();
    parts.sort_by_key(|(healthy, _)| *healthy);
    let (healthy, parts): (Vec<bool>, Vec<String>) = parts.into_iter().unzip();
    let line = Line::from(parts.join("   "));
    if healthy.contains(&false) { line.red().bold() } else { line }
}
