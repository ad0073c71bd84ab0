//! Reads the text of a resource file.

use std::path::Path;

use ratequeue_input::caps::{RESOURCE_FILE_BYTES_MAX, RESOURCE_JSON_BYTES_MAX};
use ratequeue_input::file::{self, ReadError};
use ratequeue_input::text;

use crate::cli::output::printable;
use crate::document::Format;
use crate::exit::{Exit, Failed};

/// Reads a file, or standard input for `-`, and detects its format.
pub fn load(path: &Path) -> Result<(String, Format), ReadError> {
    let limit = |format| match format {
        Format::Json => RESOURCE_JSON_BYTES_MAX,
        Format::Toml | Format::Yaml => RESOURCE_FILE_BYTES_MAX,
    };
    let max = Format::of_extension(path).map_or(RESOURCE_JSON_BYTES_MAX, limit);
    let bytes = if path.as_os_str() == "-" {
        file::read_from(std::io::stdin(), max)?
    } else {
        file::read(path, max)?
    };
    let text = text::decode(&bytes)?;
    let format = Format::detect(path, &text);
    if bytes.len() as u64 > limit(format) {
        return Err(ReadError::TooLarge(limit(format)));
    }
    Ok((text.into_owned(), format))
}

/// Builds an error about a file.
pub fn cannot(path: &Path, why: impl std::fmt::Display) -> Failed {
    let name = if path.as_os_str() == "-" {
        "standard input".to_owned()
    } else {
        path.display().to_string()
    };
    Failed::new(Exit::Usage, printable(&format!("{name}: {why}")))
}
