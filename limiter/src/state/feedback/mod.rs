//! The state that a provider's responses leave in a resource: its pause and its paces.
//!
//! For example, five workers report a 429 within a second. The [`pacer`] counts them as one streak,
//! the resource gets one [`pause`], and [`paces`] cuts the pace of the limit that was most in use.
//! Later successes raise it again. If the rejections go on at the lower pace, the [`trial`] undoes the
//! cuts, and they count as [`noise`]. While the provider's headers show free quota, nothing is cut until
//! [`rests`] have shown a limit. The end of an [`outage`] undoes its pause and its cuts.
//!
//! # Invariants
//!
//! - Feedback only lowers what is admitted. It never raises a limit above its configuration.
//! - A manual pause and a throttled one never shorten each other.

mod level_5;
mod noise;
pub(crate) mod outage;
pub(crate) mod pacer;
pub(crate) mod paces;
pub(crate) mod pause;
mod rests;
mod run;
mod trial;
