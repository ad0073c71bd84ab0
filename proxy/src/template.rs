//! The resource's name, with the placeholders that each request fills.

use std::fmt;

use ratequeue_api::name;

/// A name such as `own/{lane=default}/{model}`.
#[derive(Debug, Clone)]
pub struct Template {
    text: String,
    parts: Vec<Part>,
}

#[derive(Debug, Clone)]
enum Part {
    Text(String),
    /// It has the fallback for a request without the value, if any.
    Placeholder(Placeholder, Option<String>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Placeholder {
    Lane,
    Model,
}

impl Template {
    /// Returns `None` unless the text and its fallbacks give a valid name.
    pub fn parse(text: &str) -> Option<Self> {
        let mut pieces = text.split('{');
        let mut parts = vec![Part::Text(pieces.next()?.to_owned())];
        for piece in pieces {
            let (placeholder, rest) = piece.split_once('}')?;
            parts.extend([Part::placeholder(placeholder)?, Part::Text(rest.to_owned())]);
        }
        let example: String = parts.iter().map(|it| it.text_for(None).unwrap_or("x")).collect();
        name::is_resource(&example).then(|| Self { text: text.to_owned(), parts })
    }

    pub fn has_model(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Placeholder(Placeholder::Model, _)))
    }

    /// Returns true if the name has `{model}` without a fallback.
    pub fn needs_model(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Placeholder(Placeholder::Model, None)))
    }

    /// Returns the name for a request, which may be invalid, or `None` if a placeholder has no
    /// value. `lane` is already encoded.
    pub fn fill(&self, lane: Option<&str>, model: Option<&str>) -> Option<String> {
        let texts = self.parts.iter().map(|part| match part {
            Part::Text(_) => part.text_for(None),
            Part::Placeholder(Placeholder::Lane, _) => part.text_for(lane),
            Part::Placeholder(Placeholder::Model, _) => part.text_for(model),
        });
        texts.collect()
    }
}

impl Part {
    /// Parses the text between two braces.
    fn placeholder(text: &str) -> Option<Self> {
        let (key, fallback) = text.split_once('=').map_or((text, None), |it| (it.0, Some(it.1)));
        if fallback.is_some_and(|name| name.is_empty() || name.contains('=')) {
            return None;
        }
        let placeholder = match key {
            "lane" => Placeholder::Lane,
            "model" => Placeholder::Model,
            _ => return None,
        };
        Some(Self::Placeholder(placeholder, fallback.map(str::to_owned)))
    }

    /// Returns the part's text for a request that has this value for its placeholder.
    fn text_for<'a>(&'a self, value: Option<&'a str>) -> Option<&'a str> {
        match self {
            Self::Text(text) => Some(text),
            Self::Placeholder(_, fallback) => value.or(fallback.as_deref()),
        }
    }
}

impl fmt::Display for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn placeholders_match_the_shared_cases() {
        let cases: Value =
            serde_json::from_str(include_str!("../../sdk/conformance/names.json")).unwrap();
        for case in cases["placeholders"].as_array().unwrap() {
            let id = |id: &Value| id.as_str().map_or_else(|| id.to_string(), name::part);
            let (lane, model) = (case.get("lane").map(id), case["model"].as_str());
            let template = Template::parse(case["template"].as_str().unwrap());
            let filled = template.and_then(|it| it.fill(lane.as_deref(), model));
            let valid = filled.as_deref().filter(|filled| name::is_resource(filled));
            assert_eq!(valid, case["name"].as_str(), "{case}");
        }
    }

    #[test]
    fn a_malformed_placeholder_is_rejected() {
        for text in ["", "a/{lane", "a/lane}", "a/{}", "a/{user}", "a/{{lane}}", "a/{lane=b=c}"] {
            assert!(Template::parse(text).is_none(), "{text}");
        }
    }
}
