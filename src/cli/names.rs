//! Names of resources and lanes, as people type and read them.
//!
//! The server knows the id `auth0|123` only as the name `auth0%7C123`. Displays show the text, and
//! arguments that refer to a lane, or that only read a resource, take either form. A command that
//! changes a resource takes only the name, so that a mistake such as `a,b` creates no instance.

use percent_encoding::percent_decode_str;
use ratequeue_api::name;
use ratequeue_limiter::{BadName, LaneName, ResourceName};

use super::output::printable;

/// Returns the text of a name or of a prefix such as `pro:*`. A name whose text could be misread
/// stays encoded.
pub fn text_of(name: &str) -> String {
    let (stem, star) = split_star(name);
    match percent_decode_str(stem).decode_utf8() {
        Ok(text) if is_plain(&text) => format!("{text}{star}"),
        Ok(_) | Err(_) => printable(name),
    }
}

/// Reverses [`text_of`]. A name is returned unchanged.
pub fn name_of(text: &str) -> String {
    let (stem, star) = split_star(text);
    if is_plain(stem) { name::part(stem) + star } else { text.to_owned() }
}

/// Parses the value of `--prefix`. `user:*` is how a template and an API key write `user:`.
pub fn prefix_of(text: &str) -> Option<String> {
    Some(name_of(text).trim_end_matches('*').to_owned()).filter(|prefix| !prefix.is_empty())
}

fn split_star(text: &str) -> (&str, &str) {
    text.strip_suffix('*').map_or((text, ""), |stem| (stem, "*"))
}

fn is_plain(text: &str) -> bool {
    !text.contains(['%', '*']) && text.trim() == text && printable(text) == text
}

/// Parses a resource name.
pub fn resource_name(text: &str) -> Result<String, String> {
    ResourceName::new(text).map(|name| name.to_string()).map_err(|bad| {
        match resource_or_text(text) {
            Ok(name) => format!("{bad}. If this text is an id, its name is {name}"),
            Err(_) => bad.to_string(),
        }
    })
}

/// Parses a resource name, or its text.
pub fn resource_or_text(text: &str) -> Result<String, BadName> {
    ResourceName::new(&name_of(text)).map(|name| name.to_string())
}

/// Parses an id, which is always encoded, so that two ids never share a lane.
pub fn lane_id(id: &str) -> Result<String, BadName> {
    LaneName::new(&name::part(id)).map(|name| name.to_string())
}

/// Parses a lane name, or its text.
pub fn lane_or_text(text: &str) -> Result<String, BadName> {
    if name::is_lane(text) { Ok(text.to_owned()) } else { lane_id(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_displayed_name_can_be_typed_back() {
        for id in ["gpt-4.1", "auth0|123", "müller", "Acme Corp", "<b>"] {
            assert_eq!(text_of(&name::part(id)), id);
            assert_eq!(name_of(&format!("{id}*")), name::part(id) + "*");
            assert_eq!(lane_or_text(id).unwrap(), name::part(id));
        }
        for id in ["50%", "a%7Cb", "a*", " a", "a\r", "\x1b[2J", "a\u{202e}b"] {
            let name = name::part(id);
            assert_eq!([text_of(&name), name_of(&name)], [name.clone(), name.clone()]);
            assert_eq!(lane_or_text(&name).unwrap(), name);
        }
        assert_eq!(text_of("m%C3%BC*"), "mü*");
        assert!(["user:*", "a%2Fb", "a "].iter().all(|text| resource_or_text(text).is_err()));
    }
}
