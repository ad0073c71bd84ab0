//! Parses JSON request bodies.
//!
//! Nearly all bodies parse directly into their type. Only one that does not is read again as a
//! tree, which accepts a byte order mark, `2000.0` for 2000, `null` for a default, and currency.

use ratequeue_api::currency::WithCurrency;
use ratequeue_api::object::Object;
use ratequeue_input::text;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::problem::Failure;
use crate::document::relaxed::{self, Mismatch, Rules};
use crate::document::{amounts, from_json};

/// Parses a JSON object, without its `ignored` fields. An empty body counts as `{}`.
///
/// # Errors
/// The body is not valid JSON of this type.
pub fn parse<T: DeserializeOwned>(
    body: &[u8],
    rules: Rules,
    ignored: &[&str],
) -> Result<T, Failure> {
    let convert = |tree: &Value| relaxed::convert(tree, rules).map(|Object(value)| value);
    parse_with(body, ignored, convert)
}

/// Like [`parse`], for a request whose money may be currency.
///
/// # Errors
/// The body is not valid JSON of this type.
pub fn parse_money<T: WithCurrency>(
    body: &[u8],
    rules: Rules,
    ignored: &[&str],
) -> Result<T, Failure> {
    parse_with(body, ignored, |tree| amounts::convert(tree, rules))
}

fn parse_with<T: DeserializeOwned>(
    body: &[u8],
    ignored: &[&str],
    convert: impl FnOnce(&Value) -> Result<T, Mismatch>,
) -> Result<T, Failure> {
    let body: &[u8] = if body.is_empty() { b"{}" } else { body };
    if let Ok(Object(value)) = serde_json::from_slice(body) {
        return Ok(value);
    }
    convert(&tree(body, ignored)?).map_err(|error| Failure::bad_request(error.to_string()))
}

/// Parses any JSON value, without the `ignored` fields of an object.
///
/// # Errors
/// The body is not valid JSON.
pub fn tree(body: &[u8], ignored: &[&str]) -> Result<Value, Failure> {
    let text = text::decode(body).map_err(|why| Failure::bad_request(format!("Body: {why}.")))?;
    let mut tree = from_json(&text).map_err(|why| Failure::bad_request(format!("Body: {why}.")))?;
    if let Some(fields) = tree.as_object_mut() {
        fields.retain(|field, _| !ignored.contains(&field.as_str()));
    }
    Ok(tree)
}
