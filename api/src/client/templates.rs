//! Creating, changing and reading templates.

use reqwest::Method;
use serde::Serialize;

use super::{Client, ClientError, param};
use crate::error::Problem;
use crate::path;
use crate::resource::List;
use crate::template::{TemplateDetail, TemplateStats};

fn template_path(name: &str) -> String {
    format!("/v1/templates/{}", path::segment(name))
}

impl Client {
    /// Creates or replaces a template, typically from a [`crate::TemplateConfig`].
    pub async fn put_template(
        &self,
        name: &str,
        template: &impl Serialize,
    ) -> Result<TemplateDetail, ClientError> {
        self.call(Method::PUT, &template_path(name), Some(template)).await
    }

    /// Creates a template. Fails with [`crate::ErrorCode::VersionConflict`] if it exists.
    pub async fn create_template(
        &self,
        name: &str,
        template: &impl Serialize,
    ) -> Result<TemplateDetail, ClientError> {
        self.create(&template_path(name), template).await
    }

    /// Changes a template and all its instances with a JSON merge patch (RFC 7396).
    pub async fn patch_template(
        &self,
        name: &str,
        patch: &impl Serialize,
    ) -> Result<TemplateDetail, ClientError> {
        self.call(Method::PATCH, &template_path(name), Some(patch)).await
    }

    /// Returns a template, or `None` if it does not exist.
    pub async fn template(&self, name: &str) -> Result<Option<TemplateDetail>, ClientError> {
        match self.get(&template_path(name)).await {
            Err(ClientError::Problem(problem))
                if problem.code_name() == Problem::TEMPLATE_NOT_FOUND =>
            {
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Returns up to `limit` of the fullest instances of a template, and as many paused ones.
    pub async fn template_stats(
        &self,
        name: &str,
        limit: u64,
    ) -> Result<TemplateStats, ClientError> {
        self.get(&format!("{}/stats?limit={limit}", template_path(name))).await
    }

    /// Returns one page of templates, ordered by name.
    pub async fn templates(
        &self,
        limit: u64,
        cursor: Option<&str>,
    ) -> Result<List<TemplateDetail>, ClientError> {
        self.get(&format!("/v1/templates?limit={limit}{}", param("cursor", cursor))).await
    }

    /// Deletes a template and its instances. Without `force`, fails with
    /// [`Problem::TEMPLATE_IN_USE`] while an instance has a lease.
    pub async fn delete_template(&self, name: &str, force: bool) -> Result<(), ClientError> {
        let query = if force { "?force=true" } else { "" };
        self.call::<(), ()>(Method::DELETE, &format!("{}{query}", template_path(name)), None).await
    }
}
