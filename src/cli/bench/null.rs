//! A server whose answers cost nothing: how fast any server of this kind could be here.

use axum::Router;
use axum::body::Bytes;
use axum::http::header;
use axum::serve::ListenerExt;
use clap::Args;
use tokio::net::TcpListener;

use crate::cli::output::print_line;
use crate::exit::{Exit, Failed};

/// Serves an answer that costs nothing, whatever is asked: the yardstick of the others
#[derive(Debug, Args)]
pub struct Null {
    /// Where to listen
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
            // Slower without it, and no worse.
            let _ = stream.set_nodelay(true);
        });

        print_line(&format!("It answers at http://{address}. Ctrl-C ends it."));
        let router = Router::new().fallback(answer);
        axum::serve(listener, router).await.map_err(cannot)?;
        Ok(Exit::Done)
    }
}

async fn answer(_body: Bytes) -> ([(header::HeaderName, &'static str); 1], &'static str) {
    ([(header::CONTENT_TYPE, "application/json")], "{}\n")
}
