//! The state that a provider's responses leave in a resource: its pause and its paces.
//!
//! For example, five workers report a 429 within a second. The [`pacer`] counts them as one streak,
//! the resource gets one [`pause`], and [`paces`] cuts the pace of the limit that was most in use.
//! Later successes raise it again. If the rejections go on at the lower pace, [`cut_evaluation`] undoes
//! the cuts, and the rejections count as [`noise`].
//!
//! While the provider's headers show free quota, nothing is cut until [`probe_pauses`] have shown a limit.
//! The [`outage_detector`] recognizes a provider that is down, and the end of that [`outage`] undoes its
//! pause and its cuts.
//!
//! # Invariants
//!
//! - Feedback only lowers what is admitted. It never raises a limit above its configuration.
//! - A manual pause and a throttled one never shorten each other.

mod cut_evaluation;
mod level_5;
mod noise;
pub(crate) mod outage;
mod outage_detector;
pub(crate) mod pacer;
pub(crate) mod paces;
pub(crate) mod pause;
mod probe_pauses;
