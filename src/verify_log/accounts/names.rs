//! Expands the placeholders of a budget's name.

use ratequeue_limiter::{BudgetEntry, LaneName, Metadata, ResourceName};

/// The budget that an entry names for a request; `None` if a value is missing or empty, or if the
/// result is no valid name.
pub fn expand(
    entry: &BudgetEntry,
    lane: Option<&LaneName>,
    metadata: &Metadata,
) -> Option<ResourceName> {
    let entry = entry.to_string();
    let mut parts = entry.split('{').peekable();
    let mut name = parts.next()?.to_owned();
    while let Some(part) = parts.next() {
        let (placeholder, text) = part.split_once('}')?;
        let (field, fallback) = match placeholder.rsplit_once('=') {
            Some((field, fallback)) => (field, Some(fallback.to_owned())),
            None => (placeholder, None),
        };
        let given = match field.strip_prefix("metadata.") {
            Some(key) => metadata.get(key).map(String::as_str).map(ResourceName::encode),
            None => lane.map(ToString::to_string),
        };
        let mut value = given.or(fallback).filter(|value| !value.is_empty())?;
        if let Some(separator) = parts.peek().and(text.chars().next()) {
            let escaped = format!("%25{:02X}", u32::from(separator));
            value = value.replace("%25", "%2525").replace(separator, &escaped);
        }
        name.extend([value.as_str(), text]);
    }
    ResourceName::new(&name).ok()
}
