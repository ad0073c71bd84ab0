//! Templates: one resource definition for every name with a prefix.

use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use crate::config::TemplateConfig;
use crate::detail::ResourceDetail;

/// A template, with all defaults filled in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = TemplateView)]
#[non_exhaustive]
pub struct TemplateDetail {
    /// The name of the template, and the definition of its instances.
    #[serde(flatten)]
    #[schema(inline)]
    pub base: ResourceDetail,
    /// The names that the template applies to: a prefix followed by `*`.
    #[serde(rename = "match")]
    pub pattern: String,
    /// Number of instances that exist now. An idle instance is evicted within a minute.
    pub instances: u64,
}

impl Deref for TemplateDetail {
    type Target = ResourceDetail;
    fn deref(&self) -> &ResourceDetail {
        &self.base
    }
}

impl DerefMut for TemplateDetail {
    fn deref_mut(&mut self) -> &mut ResourceDetail {
        &mut self.base
    }
}
