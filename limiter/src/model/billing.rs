//! The parts of an acquire and of a release that decide who pays, and how much. They need level 10.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::load::Load;
use crate::model::name::{PriceKey, ResourceName};
use crate::model::numbers::{Bounds, OutOfBounds};

/// The dimensions that an earmark may have although its load lacks them.
const UNITS_OF_TEXT: [&str; 5] = ["input", "output", "input_tokens", "output_tokens", "characters"];

/// The terms of an acquire for its budgets. They are not part of the request's hash, so a retry is
/// recognized also if the feature level has risen meanwhile.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BillTerms {
    /// True if the request names the default lane, instead of naming none.
    pub names_default_lane: bool,
    /// The most that the request can use, for the dimensions in which that may exceed the load.
    pub earmark: Option<Load>,
    /// The prices of which the resource needs one, if it has a budget of money.
    pub priced_by: Option<Vec<PriceKey>>,
    /// Set if another lease pays for the request: the budgets that it has charged.
    pub paid: Option<Vec<ResourceName>>,
}

/// The details of the bill in a release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BillDetails {
    /// The units of `billed` that are a guess.
    pub estimated_part: Option<Load>,
    /// Replaces the price of the usage.
    pub spend: Option<u64>,
    /// The part of `spend` that is a guess.
    pub estimated_spend: Option<u64>,
    /// As in [`BillTerms`], if the holder has learned it only from the response.
    pub paid: Option<Vec<ResourceName>>,
}

impl BillTerms {
    /// The terms of an acquire that states none.
    pub(crate) const NONE: &Self =
        &Self { names_default_lane: false, earmark: None, priced_by: None, paid: None };

    /// The value for [`crate::Acquire::terms`].
    #[must_use]
    pub fn boxed(self) -> Option<Box<Self>> {
        (self != *Self::NONE).then(|| Box::new(self))
    }

    pub(crate) fn validate(&self, load: &Load) -> Result<(), OutOfBounds> {
        validate_map("earmark", self.earmark.as_ref())?;
        if self.earmark.is_some() && matches!(load, Load::Scalar(_)) {
            return Err(OutOfBounds("earmark needs a load with dimensions".to_owned()));
        }
        // A mistyped dimension would hold nothing back.
        for (name, _) in self.earmark.iter().flat_map(Load::dimensions) {
            if !UNITS_OF_TEXT.contains(&name.as_str()) && load.dimension(name.as_str()).is_none() {
                return Err(OutOfBounds(format!(
                    "earmark has the dimension {name}, which load lacks: correct it, or add it to load with 0"
                )));
            }
        }
        validate_list("priced_by", self.priced_by.as_deref(), caps::PRICES_MAX)?;
        validate_list("paid", self.paid.as_deref(), caps::PAID_BUDGETS_MAX)
    }
}

impl BillDetails {
    /// The details of a release that states none.
    pub(crate) const NONE: &Self =
        &Self { estimated_part: None, spend: None, estimated_spend: None, paid: None };

    /// The value for `Release::details`.
    #[must_use]
    pub fn boxed(self) -> Option<Box<Self>> {
        (self != *Self::NONE).then(|| Box::new(self))
    }

    pub(crate) fn validate(&self, billed: Option<&Load>) -> Result<(), OutOfBounds> {
        validate_map("estimated_part", self.estimated_part.as_ref())?;
        for (name, units) in self.estimated_part.iter().flat_map(Load::dimensions) {
            if billed.map(|it| it.dimension(name.as_str()).unwrap_or(0)) < Some(units) {
                return Err(OutOfBounds(format!("estimated_part has more {name} than billed")));
            }
        }
        self.spend.map_or(Ok(()), |spend| Bounds::LOAD.check("spend", spend))?;
        if self.estimated_spend > self.spend {
            return Err(OutOfBounds("estimated_spend must be a part of spend".to_owned()));
        }
        validate_list("paid", self.paid.as_deref(), caps::PAID_BUDGETS_MAX)
    }
}

/// Checks a field that must have dimensions.
pub(super) fn validate_map(field: &str, units: Option<&Load>) -> Result<(), OutOfBounds> {
    let Some(units) = units else { return Ok(()) };
    if units.dimensions().next().is_none() {
        let max = caps::DIMENSIONS_PER_LOAD_MAX;
        return Err(OutOfBounds(format!("{field} must be a map of 1 to {max} dimensions")));
    }
    units.validate().map_err(|bad| OutOfBounds(format!("{field}: {bad}")))
}

fn validate_list<T>(field: &str, list: Option<&[T]>, max: usize) -> Result<(), OutOfBounds> {
    if list.is_some_and(|list| list.len() > max) {
        return Err(OutOfBounds(format!("{field} must have at most {max} entries")));
    }
    Ok(())
}
