//! Creating, changing and reading templates.

use reqwest::Method;
use serde::Serialize;

use super::{Client, ClientError, EditOptions, param};
use crate::error::ErrorCode;
use crate::path;
use crate::resource::List;
use crate::template::{TemplateStats, TemplateView};

fn template_path(name: &str) -> String {
    format!("/v1/templates/{}", path::segment(name))
}

impl Client {
    /// Creates or replaces a template, typically from a [`crate::TemplateConfig`].
    pub async fn put_template(
        &self,
        name: &str,
        template: &impl Serialize,
    ) -> Result<TemplateView, ClientError> {
        self.put_template_with(name, template, EditOptions::default()).await
    }

    /// Like [`Client::put_template`], with options.
    pub async fn put_template_with(
        &self,
        name: &str,
        template: &impl Serialize,
        options: EditOptions,
    ) -> Result<TemplateView, ClientError> {
        self.edit(Method::PUT, &template_path(name), Some(template), options).await
    }

    /// Creates a template. Fails with [`ErrorCode::VersionConflict`] if it exists.
    pub async fn create_template(
        &self,
        name: &str,
        template: &impl Serialize,
    ) -> Result<TemplateView, ClientError> {
        self.put_template_with(name, template, EditOptions::creating()).await
    }

    /// Changes a template and all its instances with a JSON merge patch (RFC 7396).
    pub async fn patch_template(
        &self,
        name: &str,
        patch: &impl Serialize,
    ) -> Result<TemplateView, ClientError> {
        self.patch_template_with(name, patch, EditOptions::default()).await
    }

    /// Like [`Client::patch_template`], with options.
    pub async fn patch_template_with(
        &self,
        name: &str,
        patch: &impl Serialize,
        options: EditOptions,
    ) -> Result<TemplateView, ClientError> {
        self.edit(Method::PATCH, &template_path(name), Some(patch), options).await
    }

    /// Returns a template, or `None` if it does not exist.
    pub async fn template(&self, name: &str) -> Result<Option<TemplateView>, ClientError> {
        match self.get(&template_path(name)).await {
            Err(error) if error.code() == Some(ErrorCode::TemplateNotFound) => Ok(None),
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
    ) -> Result<List<TemplateView>, ClientError> {
        self.get(&format!("/v1/templates?limit={limit}{}", param("cursor", cursor))).await
    }

    /// Deletes a template and its instances. Without `force`, fails with
    /// [`ErrorCode::TemplateInUse`] while an instance has a lease.
    pub async fn delete_template(&self, name: &str, force: bool) -> Result<(), ClientError> {
        self.delete_template_with(name, EditOptions { force, ..EditOptions::default() }).await
    }

    /// Like [`Client::delete_template`], with options.
    pub async fn delete_template_with(
        &self,
        name: &str,
        options: EditOptions,
    ) -> Result<(), ClientError> {
        self.edit::<(), ()>(Method::DELETE, &template_path(name), None, options).await
    }
}
