//! Reads and changes a definition, whether it is a resource or a template.

use clap::Args;
use ratequeue_api::client::{Client, ClientError, EditOptions};
use ratequeue_api::{Resource, ResourcePatch, ResourceView, TemplateConfig, TemplateView};

use super::inventory::template_key;

/// The flags of a command that changes definitions.
#[derive(Debug, Clone, Copy, Args)]
pub struct EditFlags {
    /// Show the result without making the change
    #[arg(long)]
    pub dry_run: bool,
    /// Allow the change to discard spend, the usage of windows of a day or more, and the pauses of
    /// instances
    #[arg(long)]
    pub discard_usage: bool,
}

impl EditFlags {
    pub fn options(self) -> EditOptions {
        let mut options = EditOptions::default();
        (options.dry_run, options.discard_usage) = (self.dry_run, self.discard_usage);
        options
    }

    /// Describes an outcome, such as `created` or `would be created`.
    pub fn outcome(self, participle: &str) -> String {
        format!("{}{participle}", if self.dry_run { "would be " } else { "" })
    }
}

/// The name of a definition. A resource is returned like a template without `match`.
#[derive(Debug, Clone, Copy)]
pub enum Target<'a> {
    Resource(&'a str),
    Template(&'a str),
}

impl<'a> Target<'a> {
    pub fn name(self) -> &'a str {
        let (Self::Resource(name) | Self::Template(name)) = self;
        name
    }

    /// The command for this kind of definition.
    pub fn command(self) -> &'static str {
        match self {
            Self::Resource(_) => "resource",
            Self::Template(_) => "template",
        }
    }

    /// The key of the definition in [`super::inventory::Definitions`], given its `match`.
    pub fn key(self, pattern: Option<&str>) -> String {
        match self {
            Self::Resource(name) => name.to_owned(),
            Self::Template(name) => template_key(name, pattern),
        }
    }

    pub async fn read(self, client: &Client) -> Result<Option<TemplateView>, ClientError> {
        match self {
            Self::Resource(name) => Ok(client.resource(name).await?.map(without_match)),
            Self::Template(name) => client.template(name).await,
        }
    }

    pub async fn put(
        self,
        client: &Client,
        pattern: Option<&str>,
        config: &Resource,
        options: EditOptions,
    ) -> Result<TemplateView, ClientError> {
        match self {
            Self::Resource(name) => {
                client.put_resource_with(name, config, options).await.map(without_match)
            }
            Self::Template(name) => {
                let template = TemplateConfig::new(pattern.map(str::to_owned), config.clone());
                client.put_template_with(name, &template, options).await
            }
        }
    }

    pub async fn patch(
        self,
        client: &Client,
        patch: &ResourcePatch,
        options: EditOptions,
    ) -> Result<TemplateView, ClientError> {
        match self {
            Self::Resource(name) => {
                client.patch_resource_with(name, patch, options).await.map(without_match)
            }
            Self::Template(name) => client.patch_template_with(name, patch, options).await,
        }
    }

    /// Formats a definition as `--json` prints it.
    pub fn json(self, view: &TemplateView) -> String {
        match self {
            Self::Resource(_) => crate::cli::output::json(&view.base),
            Self::Template(_) => crate::cli::output::json(view),
        }
    }
}

pub fn without_match(resource: ResourceView) -> TemplateView {
    let mut view = TemplateView::default();
    view.base = resource;
    view
}
