//! Elements that both screens draw.

use ratatui::Frame;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Rect};
use ratatui::style::Stylize;
use ratatui::symbols::bar;
use ratatui::text::Line;
use ratatui::widgets::Sparkline;

use super::format::{buckets, duration};
use super::rows::{Row, TREND_WIDTH};
use super::state::State;

/// Draws text at both ends of a line. The right part is omitted if they do not both fit.
pub fn split_line(frame: &mut Frame<'_>, area: Rect, left: Line<'_>, right: Line<'_>) {
    let fits = left.width() + right.width() < usize::from(area.width);
    let width = u16::try_from(right.width()).ok().filter(|_| fits).unwrap_or(0);
    let [left_area, right_area] = Layout::horizontal([Fill(1), Length(width)]).areas(area);
    frame.render_widget(left, left_area);
    frame.render_widget(right, right_area);
}

/// Draws the queue depth of the last minute at the right end of a line.
pub fn trend(frame: &mut Frame<'_>, line: Rect, row: &Row) {
    let [_, area] = Layout::horizontal([Fill(1), Length(TREND_WIDTH)]).areas(line);
    let depths = buckets(&row.depths, row.end_s, usize::from(TREND_WIDTH));
    // An empty queue is a flat line, and an unknown one is blank.
    let bars = bar::Set { empty: bar::ONE_EIGHTH, ..bar::NINE_LEVELS };
    frame.render_widget(Sparkline::default().data(depths).bar_set(bars).cyan(), area);
}

/// Names the node that the data comes from.
pub fn viewpoint(state: &State) -> Line<'static> {
    Line::from(format!("via node {}", state.overview.cluster.node)).dim()
}

/// Draws the status line: a lost connection, the filter, or the regions that are not shown.
pub fn status(state: &State, frame: &mut Frame<'_>, area: Rect) {
    if let Some((age, error)) = state.stale() {
        let age = duration(age.as_secs() * 1_000);
        let text = format!("No response for {age}, showing old data: {error}. Retrying.");
        frame.render_widget(Line::from(text).reversed(), area);
    } else if state.open.is_none() && (state.editing_filter || !state.filter.is_empty()) {
        let cursor = if state.editing_filter { "█" } else { "" };
        let filter = Line::from(vec!["/".bold(), state.filter.as_str().into(), cursor.into()]);
        let matches = format!("{} of {}", state.visible().len(), state.len());
        split_line(frame, area, filter, Line::from(matches));
    } else if let Some(note) = state.overview.omission().filter(|_| state.open.is_none()) {
        frame.render_widget(Line::from(note).dim(), area);
    }
}
