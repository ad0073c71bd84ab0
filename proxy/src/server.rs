//! Start-up, connections and graceful shutdown.

use std::convert::Infallible;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use ratequeue_api::client::Client;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::Error;
use crate::args::{Args, OnUnavailable};
use crate::handler::handle;
use crate::reads::SmallReads;
use crate::rejection::find_cause;
use crate::state::Proxy;

const CONNECTIONS_MAX: u64 = 10_000;
/// A request needs sockets to its client, to a node and to the upstream.
const FILES_PER_CONNECTION: u64 = 3;
const FILES_RESERVED: u64 = 32;
/// macOS reports an unlimited hard limit, but may reject a soft limit above its `OPEN_MAX`.
const FILES_MAX: u64 = if cfg!(target_os = "macos") { 10_240 } else { u64::MAX };
const BACKLOG: u32 = 4_096;
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// A client connection is closed after this long without a request head, or without accepting
/// response data. The second case would otherwise hold a lease forever.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(120);
/// Bounds a request head, and the response data queued for a slow client.
const CONNECTION_BUFFER_BYTES: usize = 128 << 10;
/// Time for the last releases at shutdown.
const RELEASE_GRACE: Duration = Duration::from_secs(5);

/// Runs the proxy until SIGTERM or SIGINT. A second signal skips the drain.
///
/// # Errors
/// If a flag is invalid or the address cannot be bound.
pub async fn run(args: Args, client: Client) -> Result<(), Error> {
    let address = resolve(&args.listen).await.map_err(|it| cannot_listen(&args.listen, &it))?;
    let is_exposed = !address.ip().to_canonical().is_loopback();
    if is_exposed && !args.insecure {
        return Err(Error::Usage(format!(
            "--listen {} is reachable from other machines, and the proxy has neither TLS nor \
             authentication. Listen on 127.0.0.1, or allow this with --insecure \
             (RATEQUEUE_PROXY_INSECURE=true)",
            args.listen
        )));
    }
    let proxy = Arc::new(Proxy::new(Args { is_exposed, ..args }, client)?);
    let mut signals = [SignalKind::terminate(), SignalKind::interrupt()]
        .map(signal)
        .into_iter()
        .collect::<io::Result<Vec<_>>>()
        .map_err(|error| Error::Start(format!("cannot handle signals: {error}")))?;
    let listener = bind(address).map_err(|error| cannot_listen(&proxy.args.listen, &error))?;
    if let Some(name) = proxy.args.resource.fill(None, None)
        && matches!(proxy.args.on_unavailable, OnUnavailable::Local(_))
    {
        proxy.resources.get(&name).refresh(&proxy.client).await;
    }
    announce(&proxy, &listener);

    let mut connections = JoinSet::new();
    tokio::select! {
        never = accept(&proxy, listener, &mut connections) => match never {},
        () = next_signal(&mut signals) => {}
    }

    tracing::info!(in_flight = proxy.metrics.in_flight.get(), "shutting down");
    proxy.stopping.cancel();
    tokio::select! {
        () = async { while connections.join_next().await.is_some() {} } => {}
        () = sleep(proxy.args.drain) => {}
        () = next_signal(&mut signals) => {}
    }
    connections.shutdown().await;
    proxy.tasks.close();
    let releases = proxy.tasks.wait().then(|()| proxy.client.flush());
    if timeout(RELEASE_GRACE, releases).await.is_err() {
        tracing::warn!("some leases were not released, and will expire");
        // This logs the reports that are lost.
        proxy.exiting.cancel();
        proxy.tasks.wait().await;
        proxy.client.cancel_releases().await;
    }
    Ok(())
}

async fn next_signal(signals: &mut [Signal]) {
    futures::future::select_all(signals.iter_mut().map(|signal| signal.recv().boxed())).await;
}

fn cannot_listen(listen: &str, error: &io::Error) -> Error {
    let message = format!("cannot listen on {listen}: {error}");
    let is_usage = error.kind() == io::ErrorKind::InvalidInput;
    if is_usage { Error::Usage(message) } else { Error::Start(message) }
}

async fn resolve(listen: &str) -> io::Result<SocketAddr> {
    let everywhere = listen.strip_prefix(':').map(|port| format!("0.0.0.0:{port}"));
    let address = tokio::net::lookup_host(everywhere.as_deref().unwrap_or(listen)).await?.next();
    Ok(address.ok_or(io::ErrorKind::AddrNotAvailable)?)
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn announce(proxy: &Proxy, listener: &TcpListener) {
    let Ok(address) = listener.local_addr() else { return };
    let (upstream, resource) = (&proxy.upstream.base, &proxy.args.resource);
    // A closed stdout is no reason to stop serving.
    let _ = writeln!(
        io::stdout(),
        "RateQueue proxy listens on http://{address} and forwards to {upstream} under {resource}"
    );
}

/// Raises the open-file limit as far as allowed, and returns the connections that fit in it.
fn connections_max() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let wanted = (CONNECTIONS_MAX * FILES_PER_CONNECTION + FILES_RESERVED)
        .min(limit.maximum.unwrap_or(FILES_MAX));
    let current = limit.current.unwrap_or(u64::MAX);
    let is_raised = current < wanted
        && setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit }).is_ok();
    let files = if is_raised { wanted } else { current };
    let connections = files.saturating_sub(FILES_RESERVED) / FILES_PER_CONNECTION;
    if connections < CONNECTIONS_MAX {
        tracing::info!(connections, open_files = files, "the open-file limit bounds connections");
    }
    usize::try_from(connections.clamp(1, CONNECTIONS_MAX)).unwrap_or(1)
}

async fn accept(proxy: &Arc<Proxy>, listener: TcpListener, open: &mut JoinSet<()>) -> Infallible {
    let max = connections_max();
    loop {
        tokio::select! {
            Some(_) = open.join_next() => {}
            accepted = listener.accept(), if open.len() < max => match accepted {
                Ok((stream, _)) => drop(open.spawn(serve(Arc::clone(proxy), stream))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_BACKOFF).await;
                }
            },
        }
    }
}

async fn serve(proxy: Arc<Proxy>, mut stream: TcpStream) {
    // These fail only if the client is gone, which the first read reports.
    let _ = stream.set_nodelay(true);
    let _ =
        SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(CLIENT_TIMEOUT));
    #[cfg(target_os = "linux")]
    let _ = SockRef::from(&stream).set_tcp_user_timeout(Some(CLIENT_TIMEOUT));

    // Boxed, so that an open stream does not keep the memory of its handler.
    let service =
        service_fn(|request| handle(Arc::clone(&proxy), request).map(Ok::<_, Infallible>).boxed());
    let (reader, writer) = stream.split();
    let mut connection = std::pin::pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(CLIENT_TIMEOUT)
            .max_buf_size(CONNECTION_BUFFER_BYTES)
            .serve_connection(TokioIo::new(tokio::io::join(SmallReads(reader), writer)), service)
    );
    let result = match proxy.stopping.run_until_cancelled(connection.as_mut()).await {
        Some(result) => result,
        None => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    // Any other error is a client's disconnect, or an upstream failure that is passed on as one.
    if let Err(error) = result
        && !error.is_user()
        && find_cause::<io::Error>(&error).is_some_and(|it| it.kind() == io::ErrorKind::TimedOut)
    {
        proxy.warn_once(
            "a response was not read for 120 s, so its connection was closed and its lease released",
        );
    }
}
