//! An HTTP proxy that holds a RateQueue lease for each request to one upstream.
//!
//! It sees prompts and provider keys, so it never logs bodies, headers or URLs.
//!
//! ```text
//!   args.rs       command-line flags
//!   server.rs     connections and graceful shutdown
//!   reads.rs      a bound on the read buffer of a connection
//!   state.rs      state shared by all connections
//!   handler.rs    one request: read the body, acquire, forward
//!   origin.rs     requests from web pages
//!   options.rs    the options of an acquire, from flags and headers
//!   template.rs   the placeholders in the resource's name
//!   body.rs       buffering or streaming a request's body
//!   buffer.rs     sharing the memory for bodies among the waiters
//!   admission.rs  acquiring, and the fallback when the cluster is unavailable
//!   local.rs      the in-process limiter of that fallback
//!   resources.rs  cached state per resource
//!   outgoing.rs   sending a request, and asking a chat stream for its usage
//!   upstream.rs   the HTTP client, and which headers are forwarded
//!   departure.rs  whether a cancelled request has left
//!   links.rs      the upstream's URLs in response headers
//!   exchange.rs   the response body, feedback and the release
//!   rejection.rs  the proxy's own errors
//!   provider/     parsers for requests, responses and headers, without I/O
//! ```

mod admission;
mod args;
mod body;
mod buffer;
mod departure;
mod exchange;
mod handler;
mod links;
mod local;
mod metrics;
mod options;
mod origin;
mod outgoing;
mod provider;
mod reads;
mod rejection;
mod resources;
mod server;
mod state;
mod template;
mod upstream;

pub use args::Args;
#[doc(hidden)]
pub use provider::fuzz::fuzz;
pub use server::run;

/// A failure to start the proxy.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A flag is invalid.
    #[error("{0}")]
    Usage(String),
    /// A system resource, such as the listening port, is unavailable.
    #[error("{0}")]
    Start(String),
}

impl Error {
    /// Returns true if the command line is at fault.
    #[must_use]
    pub fn is_usage(&self) -> bool {
        matches!(self, Self::Usage(_))
    }
}
