//! Creating, changing, pausing and reading resources.

use std::time::Duration;

use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Map;

use super::{Client, ClientError, EditOptions, param};
use crate::error::ErrorCode;
use crate::feedback::PauseRequest;
use crate::path;
use crate::resource::List;
use crate::usage::{Usage, UsageUpdate};
use crate::view::ResourceView;

pub(super) fn resource_path(name: &str, suffix: &str) -> String {
    format!("/v1/resources/{}{suffix}", path::segment(name))
}

impl Client {
    /// Creates or replaces a resource from any serializable definition, typically a
    /// [`crate::Resource`]. It keeps the budgets, prices and lanes that the definition omits.
    pub async fn put_resource(
        &self,
        name: &str,
        resource: &impl Serialize,
    ) -> Result<ResourceView, ClientError> {
        self.put_resource_with(name, resource, EditOptions::default()).await
    }

    /// Like [`Client::put_resource`], with options.
    pub async fn put_resource_with(
        &self,
        name: &str,
        resource: &impl Serialize,
        options: EditOptions,
    ) -> Result<ResourceView, ClientError> {
        self.edit(Method::PUT, &resource_path(name, ""), Some(resource), options).await
    }

    /// Creates a resource. Fails with [`ErrorCode::VersionConflict`] if it exists.
    pub async fn create_resource(
        &self,
        name: &str,
        resource: &impl Serialize,
    ) -> Result<ResourceView, ClientError> {
        self.put_resource_with(name, resource, EditOptions::creating()).await
    }

    /// Changes a resource with a JSON merge patch (RFC 7396).
    pub async fn patch_resource(
        &self,
        name: &str,
        patch: &impl Serialize,
    ) -> Result<ResourceView, ClientError> {
        self.patch_resource_with(name, patch, EditOptions::default()).await
    }

    /// Like [`Client::patch_resource`], with options.
    pub async fn patch_resource_with(
        &self,
        name: &str,
        patch: &impl Serialize,
        options: EditOptions,
    ) -> Result<ResourceView, ClientError> {
        self.edit(Method::PATCH, &resource_path(name, ""), Some(patch), options).await
    }

    /// Stops all grants of a resource for `duration`, or until [`Client::resume`]. Requests that
    /// may wait join the queue. Held leases are unaffected.
    pub async fn pause(
        &self,
        name: &str,
        duration: Option<Duration>,
        reason: Option<&str>,
    ) -> Result<ResourceView, ClientError> {
        let for_ms = duration.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        let request = PauseRequest { for_ms, reason: reason.map(str::to_owned), if_pause: None };
        self.call(Method::POST, &resource_path(name, "/pause"), Some(&request)).await
    }

    /// Ends a pause.
    pub async fn resume(&self, name: &str) -> Result<ResourceView, ClientError> {
        self.call(Method::POST, &resource_path(name, "/resume"), Some(&Map::new())).await
    }

    /// Returns the usage of a resource's limits, and of the ceilings and reserves of `lane`. It also
    /// works for a lane or an instance that is not in use.
    pub async fn usage(&self, name: &str, lane: Option<&str>) -> Result<Usage, ClientError> {
        let query = lane.map(|lane| format!("?lane={}", path::segment(lane))).unwrap_or_default();
        self.get(&resource_path(name, &format!("/usage{query}"))).await
    }

    /// Replaces the usage of rate limits, or of the ceilings of `lane`, and returns the result.
    pub async fn set_usage(
        &self,
        name: &str,
        lane: Option<&str>,
        used: impl IntoIterator<Item = (impl Into<String>, u64)>,
    ) -> Result<Usage, ClientError> {
        let used = used.into_iter().map(|(limit, units)| (limit.into(), units)).collect();
        let update = UsageUpdate { used, lane: lane.map(str::to_owned), ..Default::default() };
        self.update_usage(name, &update).await
    }

    /// Like [`Client::set_usage`], from a request that can have [currency](crate::currency).
    pub async fn update_usage(
        &self,
        name: &str,
        update: &UsageUpdate,
    ) -> Result<Usage, ClientError> {
        self.call(Method::POST, &resource_path(name, "/usage"), Some(update)).await
    }

    /// Returns a resource, or `None` if it does not exist.
    pub async fn resource(&self, name: &str) -> Result<Option<ResourceView>, ClientError> {
        self.read_resource(name, "").await
    }

    /// Returns the definition that an acquire of a name would meet, parsed as `T`. For a name without
    /// a resource, that is its template's.
    pub async fn definition_as<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, ClientError> {
        self.read_resource(name, "/definition").await
    }

    async fn read_resource<T: DeserializeOwned>(
        &self,
        name: &str,
        suffix: &str,
    ) -> Result<Option<T>, ClientError> {
        match self.get(&resource_path(name, suffix)).await {
            Err(error) if error.code() == Some(ErrorCode::ResourceNotFound) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns one page of resources, ordered by name.
    pub async fn resources(
        &self,
        limit: u64,
        cursor: Option<&str>,
    ) -> Result<List<ResourceView>, ClientError> {
        self.resources_matching(None, None, limit, cursor).await
    }

    /// Like [`Client::resources`], restricted to the names that start with `prefix` and to the
    /// instances of `template`.
    pub async fn resources_matching(
        &self,
        prefix: Option<&str>,
        template: Option<&str>,
        limit: u64,
        cursor: Option<&str>,
    ) -> Result<List<ResourceView>, ClientError> {
        let filters = [param("prefix", prefix), param("template", template)].concat();
        self.get(&format!("/v1/resources?limit={limit}{filters}{}", param("cursor", cursor))).await
    }

    /// Like [`Client::resources`], without the instances of templates.
    pub async fn resources_without_instances(
        &self,
        limit: u64,
        cursor: Option<&str>,
    ) -> Result<List<ResourceView>, ClientError> {
        let cursor = param("cursor", cursor);
        self.get(&format!("/v1/resources?limit={limit}&instances=false{cursor}")).await
    }

    /// Deletes a resource. Fails with [`ErrorCode::UsageWouldBeLost`] for an instance with spend,
    /// usage of a day or more, or a manual pause.
    pub async fn delete_resource(&self, name: &str) -> Result<(), ClientError> {
        self.delete_resource_with(name, EditOptions::default()).await
    }

    /// Like [`Client::delete_resource`], with options.
    pub async fn delete_resource_with(
        &self,
        name: &str,
        options: EditOptions,
    ) -> Result<(), ClientError> {
        self.edit::<(), ()>(Method::DELETE, &resource_path(name, ""), None, options).await
    }
}
