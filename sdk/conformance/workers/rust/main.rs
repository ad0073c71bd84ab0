//! The worker of the Rust client. `driver/worker.py` describes its protocol.

#![expect(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "this is test code, and a malformed command is a bug of the driver"
)]

mod commands;
mod messages;

use std::sync::Arc;

use futures::future::join_all;
use serde_json::{Value, json};

fn main() {
    // A panic in a task would leave the driver waiting for its reply.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::abort();
    }));

    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let objects = Arc::new(commands::Objects::default());
    for line in std::io::stdin().lines() {
        let commands = match serde_json::from_str(&line.unwrap()).unwrap() {
            Value::Array(commands) => commands,
            command => vec![command],
        };
        let objects = Arc::clone(&objects);
        runtime.spawn(async move {
            join_all(commands.iter().map(|command| reply(&objects, command))).await;
        });
    }
}

async fn reply(objects: &commands::Objects, command: &Value) {
    messages::emit(&match objects.run(command).await {
        Ok(result) => json!({"id": command["id"], "result": result}),
        Err(error) => json!({"id": command["id"], "error": error}),
    });
}
