//! Turns one request and its response into the feedback for their lease.

use std::time::SystemTime;

use hyper::HeaderMap;
use ratequeue_api::client::{Outcome, Report};
use ratequeue_api::feedback::Observation;
use ratequeue_api::lease::Load;
use serde_json::Value;

use super::bill::Bill;
use super::caps::Caps;
use super::estimate::Estimates;
use super::limits::{Definition, Limits};
use super::meter::{Framing, Meter, Reading};
use super::quota::{self, Context, Quota};
use super::request::{Endpoint, Prompt, Request, Tokens};
use super::time::MINUTE_MS;
use super::usage::Usage;
use super::{DATA, errors, header, time};

/// The way in which an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The response was read to its end.
    Eof,
    /// The client disconnected.
    Closed,
    /// The upstream failed, and may have received the request.
    Broken,
    /// No connection to the upstream was made.
    Unsent,
}

/// The reason why a successful response has no exact bill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Inexact {
    /// The provider reported no usage for a prompt.
    Estimated,
    /// Neither the load nor the response has tokens, as for speech.
    NoTokens,
}

/// The content of one report to the server.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Feedback {
    pub used: Usage,
    /// True if the usage is unknown, or if prices cannot express it.
    pub is_estimated: bool,
    /// The charge for the resource's limits, if it is not `used`.
    pub counted: Option<Tokens>,
    /// The longest window to which `counted` applies, if the resource has a longer one.
    pub counted_window_ms: Option<u64>,
    pub bill: Bill,
    pub outcome: Outcome,
    pub retry_after_ms: Option<u64>,
    /// True if a complete response to a prompt had no usage in a known format.
    pub lacks_usage: bool,
    pub inexact: Option<Inexact>,
    quotas: Vec<Quota>,
    /// The estimate that was acquired.
    load: Tokens,
    /// True if the report must refund a reservation, even if the usage is unknown.
    ends_reservation: bool,
    /// True if the report refunds a load of 1.
    is_uncounted: bool,
}

impl Feedback {
    /// Maps the provider's quotas to the resource's limits.
    pub fn observations<'a>(
        &'a self,
        limits: &'a Limits,
    ) -> impl Iterator<Item = (&'a String, Observation)> {
        limits.iter().filter_map(|(name, limit)| Some((name, quota::observe(&self.quotas, limit)?)))
    }

    /// Returns `used`, with the load for each unknown dimension.
    fn charge(&self) -> Tokens {
        let input = self.used.input.unwrap_or(self.load.input);
        let output = self.used.output.unwrap_or(self.load.output);
        Caps::default().apply(Tokens { input, output })
    }

    pub fn report(&self, limits: &Limits) -> Report {
        let mut report = Report::default();
        if self.is_uncounted {
            report.used = Some(Load::One(0));
        } else if self.used != Usage::UNKNOWN || self.ends_reservation {
            // Unknown dimensions repeat their load, as the other clients do.
            report.used = Some(as_load(self.charge()));
        }
        report.counted = self.counted.map(as_load);
        report.counted_window_ms = self.counted_window_ms;
        // The client omits this for a lease without prices.
        report.billed = self.bill.dimensions();
        report.estimated = self.is_estimated.then_some(true);
        report.outcome = Some(self.outcome).filter(|outcome| *outcome != Outcome::Ok);
        report.retry_after_ms = self.retry_after_ms;
        self.observations(limits)
            .fold(report, |report, (name, each)| report.observation(name, each))
    }
}

fn as_load(Tokens { input, output }: Tokens) -> Load {
    Load::Map([("input".to_owned(), input), ("output".to_owned(), output)].into())
}

/// One request that was admitted with the estimate `load`.
pub struct Attempt {
    request: Request,
    load: Tokens,
    /// True if the lease has reserved more output than `load`.
    pub is_reserved: bool,
    /// True if the lease has a spend.
    pub is_priced: bool,
    /// The lane of a lease with spend or budgets.
    pub billed_lane: Option<String>,
    response: Option<Response>,
}

struct Response {
    status: u16,
    headers: HeaderMap,
    /// The provider's time when it responded.
    now_ms: u64,
    /// The quotas in the headers.
    quotas: Vec<Quota>,
    /// Present if the body is read.
    meter: Option<Meter>,
    is_stream: bool,
    is_reported_early: bool,
}

impl Attempt {
    pub fn new(request: Request, load: Tokens) -> Self {
        Self {
            request,
            load,
            is_reserved: false,
            is_priced: false,
            billed_lane: None,
            response: None,
        }
    }

    /// Reads the head of the response.
    pub fn receive(
        &mut self,
        status: u16,
        headers: &HeaderMap,
        resource: &str,
        estimates: &mut Estimates,
        now: SystemTime,
    ) {
        let (request, is_success) = (&self.request, (200..300).contains(&status));
        let now_ms = time::http_date(header(headers, "date")).unwrap_or(time::unix_ms(now));
        let is_identified = estimates.identify(request, headers);
        let context = Context { resource, is_identified, now_ms };
        let quotas = quota::in_headers(request.provider, headers, context);
        estimates.check_reservation(request, status, &quotas, 0);

        let content_type = header(headers, "content-type").to_ascii_lowercase();
        let framing = Framing::of(&content_type);
        let has_events = framing != Framing::Unknown;
        let has_usage = is_success
            && match request.endpoint {
                Endpoint::Generate | Endpoint::Embed => true,
                Endpoint::Other => has_events || content_type.contains("json"),
                Endpoint::Unmetered => false,
            };
        let encoding = header(headers, "content-encoding");
        let meter = if has_usage {
            Some(Meter::new(
                request,
                status,
                framing,
                encoding,
                Reading::of_headers(headers),
                self.is_priced,
            ))
        } else {
            let for_error = || {
                Meter::new(request, status, Framing::Unknown, encoding, Reading::default(), false)
            };
            (status >= 400).then(for_error)
        };
        self.response = Some(Response {
            status,
            headers: headers.clone(),
            now_ms,
            quotas,
            meter,
            is_stream: has_usage && has_events,
            is_reported_early: false,
        });
    }

    /// Reads the next part of the body.
    pub fn push(&mut self, bytes: &[u8]) {
        if let Some(Response { meter: Some(meter), .. }) = &mut self.response {
            meter.push(bytes);
        }
    }

    /// Returns, at most once, the feedback that should not wait for the release.
    pub fn early(&mut self) -> Option<Feedback> {
        if self.is_uncounted() {
            return None;
        }
        let response = self.response.as_mut().filter(|response| !response.is_reported_early)?;
        let mut used = Usage::UNKNOWN;
        if let Some(meter) = &mut response.meter {
            // The server applies the headers after the usage only if both are in one request.
            if !response.is_stream {
                return None;
            }
            if self.request.provider.format().is_some_and(|format| format.input_first) {
                let input = Some(meter.reading()).filter(|reading| reading.is_started)?.usage.input;
                if input > Some(self.load.input + DATA.estimate.early_input_excess) {
                    used = Usage { input, output: Some(0) };
                }
            }
        }
        response.is_reported_early = true;
        let quotas = response.quotas.clone();
        (used != Usage::UNKNOWN || !quotas.is_empty()).then(|| Feedback {
            used,
            quotas,
            ..Feedback::default()
        })
    }

    /// Returns the feedback for the release, and learns from the usage.
    pub fn finish(
        mut self,
        end: End,
        estimates: &mut Estimates,
        resource: &Definition,
    ) -> Feedback {
        let meter = self.response.as_mut().and_then(|response| response.meter.take());
        let reading = meter.map(|meter| meter.finish(end == End::Eof)).unwrap_or_default();
        let mut feedback = self.reported(end, &reading, estimates, resource);
        feedback.bill.unpriced.take_if(|_| !self.is_priced);
        feedback.is_uncounted = self.is_uncounted();

        let is_known = self.is_usage_known(end, &reading, feedback.outcome);
        feedback.is_estimated = !is_known || feedback.bill.unpriced.is_some();
        let needs_guess = !is_known && (self.billed_lane.is_some() || resource.usage_days > 0);
        if needs_guess && let Some(guess) = self.guess(&reading, estimates) {
            // The limits keep a reservation, as the provider does, but it must not become the usage.
            feedback.counted =
                feedback.counted.or(Some(feedback.charge()).filter(|it| *it != guess));
            feedback.used = Usage { input: Some(guess.input), output: Some(guess.output) };
        }
        feedback
    }

    /// Returns true if the provider has not counted a plain request, and no budget or price would
    /// miss its load.
    fn is_uncounted(&self) -> bool {
        let statuses = &self.request.provider.uncounted;
        self.response.as_ref().is_some_and(|response| statuses.contains(&response.status))
            && self.request.has_unit_load
            && self.billed_lane.is_none()
    }

    fn is_usage_known(&self, end: End, reading: &Reading, outcome: Outcome) -> bool {
        if self.request.prompt.is_none() {
            let is_stream = self.response.as_ref().is_some_and(|response| response.is_stream);
            return !is_stream || reading.is_finished || reading.usage != Usage::UNKNOWN;
        }
        let Some(response) = &self.response else { return end == End::Unsent };
        let has_ended = !response.is_stream
            || reading.is_output_final
            || (reading.is_finished && reading.error.is_none());
        let has_output = self.request.endpoint == Endpoint::Embed
            || (reading.usage.output.is_some() && has_ended);
        response.status >= 300
            || is_rejected(reading, outcome)
            || (reading.usage.input.is_some() && has_output)
    }

    /// Returns the most likely usage of a prompt whose usage is unknown.
    fn guess(&self, reading: &Reading, estimates: &mut Estimates) -> Option<Tokens> {
        let prompt = self.request.prompt.filter(|it| !it.is_background || it.maximum.is_none())?;
        let (usage, text) = (reading.usage, reading.text());
        let usual = estimates.guess(&self.request, prompt, self.billed_lane.as_deref(), text);
        let output = if self.request.endpoint == Endpoint::Embed {
            0
        } else if usage != Usage::UNKNOWN
            || reading.error.is_some()
            || (reading.is_finished && text > 0)
        {
            usage.output.unwrap_or(0) + text
        } else {
            usual.output
        };
        Some(Tokens { input: usage.input.unwrap_or(usual.input), output })
    }

    /// Returns the feedback that the response itself gives.
    fn reported(
        &self,
        end: End,
        reading: &Reading,
        estimates: &mut Estimates,
        resource: &Definition,
    ) -> Feedback {
        let mut feedback =
            Feedback { load: self.load, ends_reservation: self.is_reserved, ..Feedback::default() };
        let Some(response) = &self.response else {
            let is_free = end == End::Unsent && self.request.prompt.is_some();
            let used = if is_free { Usage::ZERO } else { Usage::UNKNOWN };
            let bill = if end == End::Unsent { Bill::FREE } else { Bill::default() };
            return Feedback { used, bill, outcome: Outcome::Failed, ..feedback };
        };

        let status = match &reading.error {
            Some(error) if response.status < 400 => errors::status_of(error),
            Some(_) | None => response.status,
        };
        let error = reading.error.as_ref().unwrap_or(&Value::Null);
        if status >= 400 {
            let (provider, headers) = (self.request.provider, &response.headers);
            (feedback.outcome, feedback.retry_after_ms) =
                errors::classify(provider, status, headers, error, response.now_ms);
        } else if end == End::Broken {
            feedback.outcome = Outcome::Failed;
        } else {
            estimates.learn(&self.request, reading.final_usage(), self.billed_lane.as_deref());
        }

        if let Some(Prompt { measured, .. }) = self.request.prompt.filter(|_| status < 300) {
            let reported = reading.usage.input.filter(|input| *input > 0);
            let input = reported.unwrap_or(measured).min(measured);
            estimates.check_reservation(&self.request, status, &response.quotas, input);
        }
        let mut on_arrival = estimates.arrival_charge(&self.request, resource);
        let window_ms = resource.long_token_quota().and(Some(MINUTE_MS));
        let needs_usage = resource.needs_usage() || window_ms.is_some();
        feedback.counted = on_arrival.take_if(|_| needs_usage).filter(|_| status < 300);
        feedback.counted_window_ms = feedback.counted.and(window_ms);
        let used = self.charge(response, reading, feedback.outcome, on_arrival);
        if self.request.prompt.is_some() {
            feedback.used = used;
            feedback.lacks_usage = end == End::Eof && used == Usage::UNKNOWN;
        } else if used.input.max(used.output) > Some(0) {
            feedback.used = used;
        }
        feedback.bill = if response.status >= 300 { Bill::FREE } else { self.bill(reading) };
        if status < 300 && feedback.outcome == Outcome::Ok {
            feedback.inexact = self.inexact(reading);
        }
        if status == 429 {
            feedback.quotas = quota::in_error(error);
        }
        if !response.is_reported_early {
            feedback.quotas.extend(&response.quotas);
        }
        feedback
    }

    /// Returns the bill of a 2xx response.
    fn bill(&self, reading: &Reading) -> Bill {
        let bill = reading.bill.with_text(reading.text());
        let is_pending = reading.error.is_none() && reading.usage.output.is_none();
        let background = self.request.prompt.filter(|prompt| prompt.is_background && is_pending);
        let maximum = background.and_then(|prompt| prompt.maximum);
        maximum.map_or(bill, |maximum| bill.assuming(self.load.input, maximum))
    }

    fn inexact(&self, reading: &Reading) -> Option<Inexact> {
        let Usage { input, output } = reading.usage;
        let estimated = reading.is_finished.then_some(Inexact::Estimated);
        match self.request.endpoint {
            Endpoint::Generate => estimated.filter(|_| output.is_none()),
            Endpoint::Embed => estimated.filter(|_| input.is_none()),
            Endpoint::Other => input.or(output).is_none().then_some(Inexact::NoTokens),
            Endpoint::Unmetered => None,
        }
    }

    /// Returns the tokens that the provider has counted.
    fn charge(
        &self,
        response: &Response,
        reading: &Reading,
        outcome: Outcome,
        on_arrival: Option<Tokens>,
    ) -> Usage {
        let Usage { input, output } = reading.usage;
        let produced = output.unwrap_or(0) + reading.text();
        if (300..500).contains(&response.status) || is_rejected(reading, outcome) {
            Usage::ZERO
        } else if response.status >= 500 || reading.error.is_some() {
            Usage { input, output: Some(produced) }
        } else if let Some(Tokens { input, output }) = on_arrival {
            Usage { input: Some(input), output: Some(output) }
        } else if response.is_stream && !reading.is_finished {
            // The provider may have generated more than has passed, such as reasoning.
            let is_known =
                output.is_some() || outcome == Outcome::Failed || produced > self.load.output;
            Usage { input, output: is_known.then_some(produced) }
        } else {
            reading.final_usage()
        }
    }
}

/// Returns true if the provider has throttled a request before any usage or text.
fn is_rejected(reading: &Reading, outcome: Outcome) -> bool {
    let Usage { input, output } = reading.usage;
    outcome == Outcome::Throttled && input.is_none() && output.unwrap_or(0) + reading.text() == 0
}
