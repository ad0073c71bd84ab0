//! Turns one request and its response into the feedback for their lease.

use std::time::SystemTime;

use hyper::HeaderMap;
use ratequeue_api::client::Outcome;
use serde_json::Value;

use super::bill::{INPUT, Items, OUTPUT, Units};
use super::caps::Caps;
use super::estimate::Estimates;
use super::feedback::Feedback;
use super::limits::Definition;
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
            is_early: true,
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
        feedback.unit_usage = self.is_uncounted().then_some(0);
        feedback.is_estimated = !self.is_usage_known(end, &reading, feedback.outcome);

        let is_recorded = self.billed_lane.is_some() || resource.usage_days > 0;
        let needs_guess = feedback.is_estimated && is_recorded;
        let guess = if needs_guess { self.guess(&reading, estimates) } else { None };
        if let Some(guess) = guess {
            // The limits keep a reservation, as the provider does, but it must not become the usage.
            feedback.counted =
                feedback.counted.or(Some(feedback.charge()).filter(|it| *it != guess));
            feedback.used = Usage { input: Some(guess.input), output: Some(guess.output) };
        }
        if self.is_priced {
            self.bill(&mut feedback, end, &reading, guess);
        }
        feedback
    }

    /// Adds the bill of a lease that has a spend. Without one, the server prices the load.
    fn bill(&self, feedback: &mut Feedback, end: End, reading: &Reading, guess: Option<Tokens>) {
        let status = self.response.as_ref().map(|response| response.status);
        feedback.is_free = status.is_none() && end == End::Unsent;
        if feedback.is_free || status >= Some(300) || is_rejected(reading, feedback.outcome) {
            feedback.bill_nothing();
        } else if self.request.has_unit_load {
            // The server takes a release without a report for an estimate.
            feedback.unit_usage = (feedback.outcome == Outcome::Ok).then_some(1);
        } else if self.request.provider.format().is_some()
            && (status.is_some() || self.request.prompt.is_some())
        {
            feedback.bill(self.items(reading, guess), status.is_some());
        }
    }

    /// Returns the complete bill of a request that may have been served.
    fn items(&self, reading: &Reading, guess: Option<Tokens>) -> Option<Items> {
        let (bill, Request { characters, body_bytes, .. }) = (&reading.bill, &self.request);
        if bill.counts.values().all(|count| *count == 0)
            && let Some(work) = self.request.paid_work()
            && let Some((known, guessed)) = work.units(*characters, *body_bytes, bill.seconds)
        {
            return bill.items(known, &guessed);
        }
        let is_pending = reading.error.is_none() && reading.usage.output.is_none();
        let background = self.request.prompt.filter(|prompt| prompt.is_background && is_pending);
        let has_input = bill.counts.contains_key(INPUT);
        let (input, output) = match (background.and_then(|prompt| prompt.maximum), guess) {
            // The provider goes on to generate, and its usage never passes the proxy.
            (Some(maximum), _) => {
                (if has_input { 0 } else { self.load.input }, maximum.max(reading.text()))
            }
            (None, Some(Tokens { input, output })) if !has_input => {
                (input, output.saturating_sub(*bill.counts.get(OUTPUT).unwrap_or(&0)))
            }
            (None, _) => (0, reading.text()),
        };
        bill.items(Units::new(), &[(INPUT, input), (OUTPUT, output)].into())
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
    fn guess(&self, reading: &Reading, estimates: &Estimates) -> Option<Tokens> {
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
            return Feedback { used, outcome: Outcome::Failed, ..feedback };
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
            feedback.is_overloaded = errors::is_overload(status, headers);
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
        feedback.counted = feedback.counted.or(self.weighted(feedback.used, resource));
        feedback.is_inexact =
            status < 300 && feedback.outcome == Outcome::Ok && self.lacks_count(reading);
        if status == 429 {
            feedback.quotas = quota::in_error(error);
        }
        if !response.is_reported_early {
            feedback.quotas.extend(&response.quotas);
        }
        feedback
    }

    /// Returns the provider's count of a usage whose output has a weight, unless the resource's limits
    /// need the real usage.
    fn weighted(&self, used: Usage, resource: &Definition) -> Option<Tokens> {
        let weight = self.request.output_weight;
        let output = used.output.filter(|output| *output > 0 && weight > 1)?;
        let input = used.input.unwrap_or(self.load.input);
        let counted = Tokens { input, output: weight * output.min(DATA.estimate.sample_max) };
        resource.only_mirrors_provider().then(|| Caps::default().apply(counted))
    }

    /// Returns true if the response to a prompt has finished without the provider's count.
    fn lacks_count(&self, reading: &Reading) -> bool {
        reading.is_finished
            && match self.request.endpoint {
                Endpoint::Generate => reading.usage.output.is_none(),
                Endpoint::Embed => reading.usage.input.is_none(),
                Endpoint::Other | Endpoint::Unmetered => false,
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
