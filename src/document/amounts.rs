//! Reads the fields of a definition, a patch or a usage that can be money.
//!
//! Such a field takes an integer, which for money is millionths, or currency as a string with a
//! decimal point. The typed requests hold only integers, so [`convert`] replaces each string in the
//! tree, and records its path in the request. Only the limit's cost decides whether a field is money,
//! so the caller checks that.

use ratequeue_api::currency::WithCurrency;
use ratequeue_api::object::Object;
use ratequeue_input::{money, number};
use ratequeue_limiter::SPEND;
use serde_json::Value;

use super::relaxed::{self, Mismatch, Rules};

/// The start of the names that `--spend` gives its limits.
pub const NAME_PREFIX: &str = "spend_per_";
/// A cap or a usage below this many millionths was probably meant as currency.
const AMOUNT_PLAUSIBLE_MIN: u64 = 100_000;
/// A price below this many millionths was probably meant as currency, or for one token.
pub const PRICE_PLAUSIBLE_MIN: u64 = 1_000;

/// The paths of the fields, where `*` is any key.
const FIELDS: [&[&str]; 6] = [
    &["prices", "*"],
    &["limits", "*", "quota"],
    &["limits", "*", "burst"],
    &["lanes", "*", "max", "*"],
    &["lanes", "*", "reserve", "*"],
    &["used", "*"],
];

/// A field that can be money.
#[derive(Debug)]
pub struct Amount<'a> {
    pub path: Vec<&'a str>,
    pub value: &'a Value,
}

/// Returns the amounts of a tree.
pub fn of(tree: &Value) -> impl Iterator<Item = Amount<'_>> {
    FIELDS.into_iter().flat_map(move |pattern| {
        let root = vec![Amount { path: Vec::new(), value: tree }];
        pattern.iter().fold(root, |found, key| found.iter().flat_map(|it| it.under(key)).collect())
    })
}

/// Returns the value at a path.
pub fn at<'a>(tree: &'a Value, path: &[impl AsRef<str>]) -> Option<&'a Value> {
    path.iter().try_fold(tree, |value, key| value.get(key.as_ref()))
}

/// Converts a tree whose amounts may be currency.
pub fn convert<T: WithCurrency>(tree: &Value, rules: Rules) -> Result<T, Mismatch> {
    let (tree, currency) = in_millionths(tree, rules)?;
    let Object(mut request): Object<T> = relaxed::convert(&tree, rules)?;
    request.currency_mut().extend(currency);
    Ok(request)
}

/// Returns a tree with millionths in place of currency, and the paths of those amounts.
pub fn in_millionths(tree: &Value, rules: Rules) -> Result<(Value, Vec<String>), Mismatch> {
    let (mut plain, mut paths) = (tree.clone(), Vec::new());
    for amount in of(tree) {
        if let Some(millionths) = amount.currency(tree, rules)?
            && let Some(place) = amount.path.iter().try_fold(&mut plain, |it, key| it.get_mut(key))
        {
            *place = millionths.into();
            paths.push(amount.path.join("."));
        }
    }
    Ok((plain, paths))
}

impl<'a> Amount<'a> {
    fn under(&self, pattern: &str) -> Vec<Self> {
        let entries = self.value.as_object().into_iter().flatten();
        let entries = entries.filter(|(key, _)| pattern == "*" || pattern == *key);
        entries
            .map(|(key, value)| Self { path: [&self.path[..], &[key]].concat(), value })
            .collect()
    }

    /// The name of the limit whose units these are. A price has none.
    pub fn limit(&self) -> Option<&'a str> {
        match self.path.as_slice() {
            ["limits", name, _] | ["lanes", _, _, name] | ["used", name] => Some(name),
            _ => None,
        }
    }

    /// Returns true for a price, or an amount of a limit on spend. The first of `definitions` that
    /// defines the limit decides. If none does, the limit's name decides.
    pub fn is_money(&self, definitions: &[&Value]) -> bool {
        let Some(name) = self.limit() else { return true };
        let mut limits = definitions.iter().filter_map(|it| at(it, &["limits", name]));
        match limits.clone().find_map(|limit| limit.get("cost")) {
            Some(cost) => cost == SPEND,
            None => limits.all(|it| it.get("kind").is_none()) && name.starts_with(NAME_PREFIX),
        }
    }

    /// Returns an integer that, as money, was probably meant as currency. A limit must be named like
    /// a cap, because outside a budget `spend` is a dimension in units of the user's choice.
    pub fn too_small(&self) -> Option<u64> {
        let is_cap = |name: &str| name.starts_with(NAME_PREFIX);
        let plausible_min = match self.path.as_slice() {
            ["prices", _] => PRICE_PLAUSIBLE_MIN,
            ["limits", name, _] | ["used", name] if is_cap(name) => AMOUNT_PLAUSIBLE_MIN,
            _ => return None,
        };
        self.value.as_u64().filter(|n| (1..plausible_min).contains(n))
    }

    /// Returns the integer that text such as `100.00` is in a file or an argument, although it looks
    /// like currency. A small price never had that notation.
    pub fn zero_fraction(&self) -> Option<u64> {
        let text = self.value.as_str().filter(|it| it.contains('.') && money::parse(it).is_ok())?;
        let min = if self.limit().is_some() { 1 } else { PRICE_PLAUSIBLE_MIN };
        number::parse(text).ok().filter(|n| *n >= min)
    }

    /// Returns the millionths of an amount that is written as currency.
    pub fn currency(&self, tree: &Value, rules: Rules) -> Result<Option<u64>, Mismatch> {
        if let Some(n) = self.value.as_f64().filter(|n| *n > 0.0 && n.fract() != 0.0)
            && self.is_money(&[tree])
        {
            let advice = format!("a number is whole millionths. For currency, quote it: \"{n}\"");
            return Err(self.mismatch(advice));
        }
        let text = self.value.as_str().unwrap_or_default().trim();
        let is_decimal =
            text.contains('.') && text.bytes().all(|c| c == b'.' || c.is_ascii_digit());
        let is_integer = self.zero_fraction().is_some() || number::parse(text) == Ok(0);
        if !is_decimal || (rules.has_text() && is_integer) {
            return Ok(None);
        }
        let millionths =
            money::parse(text).map_err(|why| self.mismatch(format!("{text}: {why}")))?;
        match money::without_grouping(text).filter(|_| text.ends_with('0')) {
            None => Ok(Some(millionths)),
            Some(digits) => Err(self.mismatch(format!(
                "{text} is ambiguous, because a dot groups digits in many locales. Write the whole \
                 number {digits}, or {millionths} for {} in currency",
                money::show(millionths)
            ))),
        }
    }

    /// Builds the error for currency in a field that is not money.
    pub fn not_money(&self) -> Mismatch {
        self.mismatch(format!(
            "expected a whole number instead of {}. Only a limit whose cost is spend takes currency",
            self.value
        ))
    }

    pub fn mismatch(&self, message: String) -> Mismatch {
        Mismatch { path: self.path.iter().map(|key| (*key).to_owned()).collect(), message }
    }
}
