//! `ratequeue resource create`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{ArgGroup, Args};
use ratequeue_api::resource::Kind;
use ratequeue_api::{ErrorCode, LimitConfig, ResourceConfig, ResourceDetail};
use ratequeue_input::number;
use ratequeue_limiter::caps::LOAD_MAX;

use super::presets::{self, PRESETS};
use super::{diff, print_changes};
use crate::cli::output::{json, print};
use crate::cli::{Server, duration, failed, resource_name};
use crate::exit::{Exit, Failed};

const EXAMPLES: &str = "\
Examples:
  ratequeue resource create openai/gpt-4o --preset openai --rpm 500 --tpm 90000
  ratequeue resource create claude --preset anthropic --rpm 500 --itpm 60000 --otpm 30000
  ratequeue resource create partner-api --rate 100/1m --concurrency 8";

/// Create a resource from a provider preset or from simple limits
///
/// A preset paces requests, corrects estimates with the reported usage, and reacts to the
/// provider's 429s. Fails if the resource exists; use `resource set` to change it.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
#[command(group(ArgGroup::new("limits").required(true).multiple(true)))]
pub struct Create {
    /// Resource name
    #[arg(value_parser = resource_name)]
    name: String,
    /// Provider preset; needs at least one quota, such as --rpm
    #[arg(long, group = "limits", value_parser = preset_names())]
    preset: Option<String>,
    /// Requests per minute
    #[arg(long, requires = "preset", value_parser = quota, value_name = "N")]
    rpm: Option<u64>,
    /// Tokens per minute
    #[arg(long, requires = "preset", value_parser = quota, value_name = "N")]
    tpm: Option<u64>,
    /// Input tokens per minute
    #[arg(long, requires = "preset", value_parser = quota, value_name = "N")]
    itpm: Option<u64>,
    /// Output tokens per minute
    #[arg(long, requires = "preset", value_parser = quota, value_name = "N")]
    otpm: Option<u64>,
    /// Requests per day
    #[arg(long, requires = "preset", value_parser = quota, value_name = "N")]
    rpd: Option<u64>,
    /// Tokens per day
    #[arg(long, requires = "preset", value_parser = quota, value_name = "N")]
    tpd: Option<u64>,
    /// Maximum requests in any window, such as 100/1m; adds a limit named `rate`
    #[arg(long, group = "limits", value_parser = parse_rate, value_name = "N/TIME")]
    rate: Option<LimitConfig>,
    /// Maximum leases held at once; adds a limit named `concurrency`
    #[arg(long, group = "limits", value_parser = quota, value_name = "N")]
    concurrency: Option<u64>,
    /// Maximum time that a request may wait in the queue
    #[arg(long, value_parser = duration::parse, value_name = "TIME")]
    max_wait: Option<Duration>,
    /// Region that serves the resource, or `global` [default: the region of the node]
    #[arg(long, value_name = "REGION")]
    placement: Option<String>,
    /// Print the resource as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

fn preset_names() -> PossibleValuesParser {
    let values = PRESETS
        .iter()
        .map(|(name, preset)| PossibleValue::new(name.as_str()).help(preset.description.as_str()));
    PossibleValuesParser::new(values)
}

#[derive(Debug, thiserror::Error)]
#[error("expected an integer in 1..={LOAD_MAX}, such as 90000 or 90,000")]
struct InvalidQuota;

fn quota(text: &str) -> Result<u64, InvalidQuota> {
    number::parse(text).ok().filter(|quota| (1..=LOAD_MAX).contains(quota)).ok_or(InvalidQuota)
}

#[derive(Debug, thiserror::Error)]
#[error("expected a number of requests and a window of 1ms to 31d, such as 100/1m or 5/s")]
struct InvalidRate;

fn parse_rate(text: &str) -> Result<LimitConfig, InvalidRate> {
    let (quota, window) = text.split_once('/').ok_or(InvalidRate)?;
    let (quota, window) = (self::quota(quota).ok(), window.trim());
    let one = if window.starts_with(char::is_alphabetic) { "1" } else { "" };
    let window = duration::parse(&format!("{one}{window}")).ok().filter(|time| !time.is_zero());

    let mut limit = LimitConfig::new(Kind::Rate, quota.ok_or(InvalidRate)?);
    limit.window_ms = Some(duration::ms(window.ok_or(InvalidRate)?));
    limit.cost = Some("one".to_owned());
    Ok(limit)
}

impl Create {
    pub async fn run(self) -> Result<Exit, Failed> {
        let (name, config) = (&self.name, self.config()?);
        let created = self.server.client()?.create_resource(name, &config).await;
        let created: ResourceDetail = created.map_err(|error| {
            if error.code() != Some(ErrorCode::VersionConflict) {
                return failed(error);
            }
            let text = format!(
                "resource {name} already exists. Use `ratequeue resource set` to change it."
            );
            Failed::new(Exit::Refused, text)
        })?;

        if self.json {
            print(&json(&created));
        } else {
            print_changes(name, "created", &diff::created(&config));
        }
        Ok(Exit::Done)
    }

    fn config(&self) -> Result<ResourceConfig, Failed> {
        let Self { rpm, tpm, itpm, otpm, rpd, tpd, .. } = *self;
        let quotas = [
            ("rpm", rpm),
            ("tpm", tpm),
            ("itpm", itpm),
            ("otpm", otpm),
            ("rpd", rpd),
            ("tpd", tpd),
        ];
        let quotas: BTreeMap<_, _> =
            quotas.into_iter().filter_map(|(name, n)| Some((name, n?))).collect();
        let preset = self.preset.as_ref().map(|preset| presets::build(preset, &quotas));
        let preset = preset.transpose().map_err(|why| Failed::new(Exit::Usage, why.to_string()))?;

        let mut config = preset.unwrap_or_default();
        let concurrency = self.concurrency.map(|n| LimitConfig::new(Kind::Concurrency, n));
        for (name, limit) in [("rate", self.rate.clone()), ("concurrency", concurrency)] {
            config.limits.extend(limit.map(|limit| (name.to_owned(), limit)));
        }
        config.placement.clone_from(&self.placement);
        config.queue.max_wait_ms = self.max_wait.map(duration::ms).or(config.queue.max_wait_ms);
        Ok(config)
    }
}
