//! Selects the profile of a request from its URL and its SDK.
//!
//! A URL that no rule recognizes has the profile `http`, whose load is 1. That suits a resource that
//! counts requests, but would lift a limit on tokens. So a request to Cohere's `/v2/chat` starts with
//! `http`, and switches to `cohere` if its resource counts tokens. A request with a model on an unknown
//! URL has no profile to switch to, and fails.

use ratequeue_api::caps::OPEN_QUOTA;
use reqwest::Url;
use serde::Deserialize;

use super::limits::Limits;
use super::request::{Endpoint, Request, decoded_path};
use super::{DATA, Provider, bedrock, is_within};

const PLAIN: &str = "http";

/// Matches a URL that meets all of its conditions.
#[derive(Debug, Deserialize)]
pub(super) struct UrlRule {
    host: Option<String>,
    path: Option<String>,
    ends: Option<String>,
    provider: String,
}

impl UrlRule {
    fn find(rules: &'static [Self], host: &str, path: &str) -> Option<&'static str> {
        let matches = |rule: &&Self| {
            rule.host.as_deref().is_none_or(|domain| is_within(host, domain))
                && rule.path.as_deref().is_none_or(|part| path.contains(part))
                && rule.ends.as_deref().is_none_or(|end| path.ends_with(end))
        };
        Some(&rules.iter().find(matches)?.provider)
    }
}

/// Matches the `User-Agent` of a provider's SDK.
#[derive(Debug, Deserialize)]
pub(super) struct AgentRule {
    starts: Vec<String>,
    contains: Vec<String>,
    provider: String,
}

impl AgentRule {
    fn find(user_agent: &str) -> Option<&'static str> {
        let matches = |rule: &&Self| {
            rule.starts.iter().any(|start| user_agent.starts_with(start))
                || rule.contains.iter().any(|part| user_agent.contains(part))
        };
        Some(&DATA.detect_by_agent.iter().find(matches)?.provider)
    }
}

/// Returns the name of the profile for a decoded path. `has_model` is true if the resource's name has
/// `{model}`.
pub(super) fn detect(host: &str, path: &str, user_agent: &str, has_model: bool) -> &'static str {
    // Without `{model}`, the resource may be sized for Bedrock requests with a load of 1.
    let bedrock = || (has_model && bedrock::model_in(path).is_some()).then_some("bedrock");
    UrlRule::find(&DATA.detect, host, path)
        .or_else(bedrock)
        .or_else(|| AgentRule::find(user_agent))
        .unwrap_or(PLAIN)
}

/// Returns the name of the profile to which a request with the default profile may switch.
pub(super) fn detect_for_tokens(host: &str, path: &str) -> Option<&'static str> {
    UrlRule::find(&DATA.detect_for_tokens, host, path)
}

/// The proxy's settings that apply to the route of every request.
#[derive(Debug, Clone, Copy)]
pub struct Settings<'a> {
    pub provider: Option<&'a str>,
    /// True if the resource's name has `{model}`.
    pub has_model: bool,
}

/// The facts about a request that do not depend on its body.
#[derive(Debug, Clone, Copy)]
pub struct Route {
    pub provider: &'static Provider,
    /// True if the profile is `http` only because no rule has matched.
    pub is_plain_by_default: bool,
    /// The profile to which such a request switches if its resource counts tokens.
    pub for_tokens: Option<&'static Provider>,
    /// True if the request has a prompt, under either profile.
    has_prompt: bool,
    /// True if the request makes a model work, although its text does not predict the usage.
    starts_work: bool,
    has_model: bool,
}

impl Route {
    pub fn new(settings: Settings<'_>, is_post: bool, url: &Url, user_agent: &str) -> Self {
        let (host, path) = (url.host_str().unwrap_or_default(), decoded_path(url));
        let Settings { provider: explicit, has_model } = settings;
        let name = explicit.unwrap_or_else(|| detect(host, &path, user_agent, has_model));
        let is_plain_by_default = explicit.is_none() && name == PLAIN;
        let for_tokens = is_plain_by_default.then(|| detect_for_tokens(host, &path)).flatten();
        let (provider, for_tokens) = (Provider::named(name), for_tokens.map(Provider::named));

        let profile = for_tokens.unwrap_or(provider);
        let mut starts = profile.format().into_iter().flat_map(|format| &format.starts);
        Self {
            provider,
            is_plain_by_default,
            for_tokens,
            has_prompt: Endpoint::of(profile, is_post, &path).has_prompt(),
            starts_work: is_post && starts.any(|end| path.ends_with(end)),
            has_model,
        }
    }

    /// Returns the value of a `{model}` without a fallback. A request that generates always has one,
    /// and a read or an upload may have none.
    pub fn model<'a>(&self, request: &'a Request) -> Option<&'a str> {
        let generates = self.has_prompt || self.starts_work || request.work.is_some();
        request.model.as_deref().or(generates.then_some(DATA.billing.unknown_model.as_str()))
    }

    /// Returns the token limits that must not count a request as 1, if it may use tokens.
    pub fn token_limits(&self, request: &Request) -> Option<TokenLimits> {
        let names_model = request.model.is_some();
        if !(self.is_plain_by_default && request.has_unit_load) {
            None
        } else if self.for_tokens.is_some() {
            (names_model || self.has_prompt).then_some(TokenLimits::All)
        } else {
            (names_model && self.has_model).then_some(TokenLimits::WithQuota)
        }
    }
}

/// A selection of the limits that accept a load of 1, although their names show that they count tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenLimits {
    /// For a request that can switch to another profile.
    All,
    /// For a request that would fail. An open quota is no reason for that, because it limits nothing.
    WithQuota,
}

impl TokenLimits {
    /// Returns the name of the first such limit.
    pub fn find(self, limits: &Limits) -> Option<&str> {
        let found = limits.iter().find(|(name, limit)| {
            limit.is_rate()
                && limit.cost == "load"
                && DATA.token_limits.iter().any(|start| name.starts_with(start))
                && (self == Self::All || limit.quota < OPEN_QUOTA)
        });
        Some(found?.0)
    }
}
