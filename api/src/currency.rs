//! Money that a request spells as currency.
//!
//! Every amount in these types is an integer, and money is in millionths. The server rejects a new
//! amount that is small enough to have been meant as currency, such as a cap of 500. To set such an
//! amount, list its path in the request's `currency`. It is then sent as a string with a decimal
//! point:
//!
//! ```
//! use ratequeue_api::usage::UsageUpdate;
//!
//! let mut update = UsageUpdate::default();
//! update.used.insert("spend_per_month".to_owned(), 500);
//! update.currency.insert("used.spend_per_month".to_owned());
//! assert_eq!(serde_json::json!(update)["used"]["spend_per_month"], "0.0005");
//! ```

use std::collections::BTreeSet;

use ratequeue_input::money;
use serde::de::DeserializeOwned;
use serde::ser::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::usage::UsageUpdate;
use crate::{Resource, ResourcePatch, TemplateConfig};

/// A request that can contain money.
pub trait WithCurrency: Serialize + DeserializeOwned {
    /// The paths of the amounts that are spelled as currency.
    fn currency_mut(&mut self) -> &mut BTreeSet<String>;
}

/// Wraps the functions that `serde(remote = "Self")` derives.
macro_rules! with_currency {
    ($($name:ident),*) => {$(
        impl WithCurrency for $name {
            fn currency_mut(&mut self) -> &mut BTreeSet<String> {
                &mut self.currency
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
                if self.currency.is_empty() {
                    return Self::serialize(self, s);
                }
                let tree = Self::serialize(self, serde_json::value::Serializer);
                let mut tree = tree.map_err(S::Error::custom)?;
                spell(&mut tree, "", &self.currency);
                tree.serialize(s)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
                Self::deserialize(d)
            }
        }
    )*};
}

with_currency!(Resource, TemplateConfig, ResourcePatch, UsageUpdate);

fn spell(value: &mut Value, prefix: &str, currency: &BTreeSet<String>) {
    for (key, inner) in value.as_object_mut().into_iter().flatten() {
        let path = format!("{prefix}{key}");
        match inner.as_u64().filter(|_| currency.contains(&path)) {
            Some(millionths) => *inner = money::show(millionths).into(),
            None => spell(inner, &format!("{path}."), currency),
        }
    }
}
