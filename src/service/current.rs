//! Reads the state that a change would replace, for checks that must run where it is known.

use ratequeue_limiter::{LaneName, NamePattern, ResourceName, ResourceView};
use ratequeue_raft::Group;

use super::error::ServiceError;
use super::usage::read_usage;
use super::{RequestContext, Service, UsageReport};

/// The current state of a name, as far as this node has it.
#[derive(Debug)]
pub enum Current<T> {
    Here(T),
    /// The name has no definition, and no template covers it.
    Missing,
    /// Another region owns the name, and the request will be relayed there.
    Elsewhere,
}

impl<T> Current<T> {
    fn and_then<U>(self, read: impl FnOnce(T) -> Option<U>) -> Current<U> {
        match self {
            Self::Here(value) => read(value).map_or(Current::Missing, Current::Here),
            Self::Missing => Current::Missing,
            Self::Elsewhere => Current::Elsewhere,
        }
    }
}

impl Service {
    /// Reads the definition that applies to a name, linearizably. For a new template, that is the
    /// template above its `pattern`.
    ///
    /// # Errors
    /// A group is unavailable.
    pub async fn current_definition(
        &self,
        name: &ResourceName,
        pattern: Option<&NamePattern>,
        context: &RequestContext,
    ) -> Result<Current<ResourceView>, ServiceError> {
        let own = self.owner(name, context).await?.and_then(|group| {
            group.read(|state| state.resource(name).or_else(|| state.template_of(name)))
        });
        let prefix = pattern.and_then(|pattern| ResourceName::new(pattern.prefix()).ok());
        let (Current::Missing, Some(prefix)) = (&own, prefix) else { return Ok(own) };
        let owner = self.owner(&prefix, context).await?;
        Ok(owner.and_then(|group| group.read(|state| state.template_of(&prefix))))
    }

    /// Reads the usage of a name or of its lane, linearizably.
    ///
    /// # Errors
    /// A group is unavailable.
    pub async fn current_usage(
        &self,
        name: &ResourceName,
        lane: Option<&LaneName>,
        context: &RequestContext,
    ) -> Result<Current<UsageReport>, ServiceError> {
        Ok(self.owner(name, context).await?.and_then(|group| read_usage(group, name, lane).ok()))
    }

    /// Returns the group that owns a name, once this node's replica has caught up.
    async fn owner(
        &self,
        name: &ResourceName,
        context: &RequestContext,
    ) -> Result<Current<&Group>, ServiceError> {
        let member = self.node.joined_member()?;
        // A relayed request is not relayed again, so an outdated catalog must not skip its check.
        let is_final =
            |placement: &str| !context.is_relayed || member.group_of(placement).is_some();
        let home = match member.locate(name).filter(|home| is_final(&home.placement)) {
            Some(home) => Some(home),
            None => member.locate_linearizable(name).await?,
        };
        let Some(home) = home else { return Ok(Current::Missing) };
        let Some(group) = member.group_of(&home.placement) else { return Ok(Current::Elsewhere) };
        group.read_barrier().await?;
        Ok(Current::Here(group))
    }
}
