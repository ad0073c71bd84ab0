//! Creating, changing and reading templates.

use std::collections::BTreeSet;

use reqwest::Method;
use serde::Serialize;

use super::{Client, ClientError, EditOptions, param};
use crate::caps::PAGE_ITEMS_MAX;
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
        self.template_stats_page(name, None, limit, None).await
    }

    /// Like [`Client::template_stats`], for the instances that have used at least this fraction of a
    /// limit, and from the `next_cursor` of the previous page on.
    pub async fn template_stats_page(
        &self,
        name: &str,
        min_utilization: Option<f64>,
        limit: u64,
        cursor: Option<&str>,
    ) -> Result<TemplateStats, ClientError> {
        let min = min_utilization.map(|fraction| fraction.to_string());
        let (min, cursor) = (param("min_utilization", min.as_deref()), param("cursor", cursor));
        self.get(&format!("{}/stats?limit={limit}{min}{cursor}", template_path(name))).await
    }

    /// Joins all pages of [`Client::template_stats_page`]. Each list has an instance once.
    pub async fn all_template_stats(
        &self,
        name: &str,
        min_utilization: Option<f64>,
    ) -> Result<TemplateStats, ClientError> {
        let mut all = self.template_stats_page(name, min_utilization, PAGE_ITEMS_MAX, None).await?;
        while let Some(cursor) = all.next_cursor.take() {
            let page = self
                .template_stats_page(name, min_utilization, PAGE_ITEMS_MAX, Some(&cursor))
                .await?;
            all.fullest.extend(page.fullest);
            all.paused.extend(page.paused);
            all.next_cursor = page.next_cursor;
        }
        for list in [&mut all.fullest, &mut all.paused] {
            let mut seen = BTreeSet::new();
            list.retain(|instance| seen.insert(instance.name.clone()));
        }
        Ok(all)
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
