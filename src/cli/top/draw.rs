//! The entry point for drawing.
//!
//! Color and weight only add emphasis: the text alone carries all information.

use ratatui::Frame;
use ratatui::style::Color;

use super::state::State;
use super::{detail, overview};

const WIDTH_MIN: u16 = 40;
const HEIGHT_MIN: u16 = 10;

pub fn draw(state: &State, color: bool, frame: &mut Frame<'_>) {
    let area = frame.area();
    if area.width < WIDTH_MIN || area.height < HEIGHT_MIN {
        frame.render_widget(format!("Terminal too small: needs {WIDTH_MIN}x{HEIGHT_MIN}"), area);
    } else if let Some(open) = &state.open {
        detail::draw(state, open, frame);
    } else {
        overview::draw(state, frame);
    }

    if !color {
        for cell in &mut frame.buffer_mut().content {
            (cell.fg, cell.bg) = (Color::Reset, Color::Reset);
        }
    }
}
