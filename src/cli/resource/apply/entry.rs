//! One definition of the files.

use ratequeue_api::client::{Client, ClientError, EditOptions};
use ratequeue_api::{Resource, ResourceView, TemplateView};

use crate::cli::resource::files::Definitions;
use crate::cli::resource::target::Target;

/// A resource or template to apply.
#[derive(Debug)]
pub struct Entry {
    pub name: String,
    /// Its key among all definitions.
    pub key: String,
    pub is_template: bool,
    pub pattern: Option<String>,
    pub config: Resource,
}

impl Entry {
    /// Lists the templates and then the resources, each by name.
    pub fn all(Definitions { resources, templates, .. }: Definitions) -> Vec<Self> {
        let templates = templates.into_iter().map(|(name, template)| {
            let (pattern, config) = template.into_parts();
            let key = Target::Template(&name).key(pattern.as_deref());
            Self { name, key, is_template: true, pattern, config }
        });
        let resources = resources.into_iter().map(|(name, config)| Self {
            key: name.clone(),
            name,
            is_template: false,
            pattern: None,
            config,
        });
        templates.chain(resources).collect()
    }

    pub fn target(&self) -> Target<'_> {
        if self.is_template { Target::Template(&self.name) } else { Target::Resource(&self.name) }
    }

    pub fn label(&self) -> String {
        format!("{}{}", if self.is_template { "template " } else { "" }, self.name)
    }

    /// The prefix of a template that has a `match`.
    pub fn prefix(&self) -> Option<&str> {
        Some(self.pattern.as_ref()?.trim_end_matches('*'))
    }

    /// The plan that the name will have. A file that does not mention it keeps it.
    pub fn plan<'a>(&'a self, current: Option<&'a ResourceView>) -> Option<&'a str> {
        let plan = self.config.plan.as_ref().or(current.and_then(|it| it.plan.as_ref()));
        plan.map(String::as_str).filter(|plan| !plan.is_empty())
    }

    /// Replaces the definition of this name with `config`.
    pub async fn put(
        &self,
        client: &Client,
        config: &Resource,
        mut options: EditOptions,
    ) -> Result<TemplateView, ClientError> {
        options.replace = true;
        self.target().put(client, self.pattern.as_deref(), config, options).await
    }
}
