//! A server that does no work, as an upper bound for this machine.

use axum::Router;
use axum::body::Bytes;
use axum::http::header;
use axum::serve::ListenerExt;
use clap::Args;
use tokio::net::TcpListener;

use crate::cli::output::print_line;
use crate::exit::{Exit, Failed};

/// Run a baseline server that returns a fixed response
#[derive(Debug, Args)]
pub struct Null {
    /// Listen address
    #[arg(long, default_value = "127.0.0.1:0", value_name = "ADDRESS")]
    http: String,
}

impl Null {
    pub async fn run(self) -> Result<Exit, Failed> {
        let cannot =
            |error| Failed::new(Exit::Failed, format!("cannot serve {}: {error}", self.http));
        let listener = TcpListener::bind(&self.http).await.map_err(cannot)?;
        let address = listener.local_addr().map_err(cannot)?;
        let listener = listener.tap_io(|stream| {
            // A failure only makes the server slower.
            let _ = stream.set_nodelay(true);
        });

        print_line(&format!("Listening on http://{address}. Press Ctrl-C to stop."));
        let router = Router::new().fallback(response);
        axum::serve(listener, router).await.map_err(cannot)?;
        Ok(Exit::Done)
    }
}

async fn response(_body: Bytes) -> ([(header::HeaderName, &'static str); 1], &'static str) {
    ([(header::CONTENT_TYPE, "application/json")], "{}\n")
}
