//! Detects TLS and HTTP/2 on a client connection, and identifies client certificates.

use std::io;
use std::time::SystemTime;

use axum::http::Request;
use ratequeue_api::ErrorCode;
use ratequeue_tls::{PortTls, Role, TlsStream};
use tokio::net::TcpStream;
use tokio_util::either::Either;

use super::write_timeout::TimeoutStream;
use crate::http::problem::Failure;

/// The start of the HTTP/2 preface. No HTTP/1.1 request starts this way.
const PREFACE: [u8; 4] = *b"PRI ";

/// A plain or TLS connection, with write timeouts.
pub type ClientStream = Either<TimeoutStream, TlsStream<TimeoutStream>>;

/// A request extension with the role in a client certificate that the cluster's CA has signed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCertificate(pub Role);

/// The certificate that a client presented in the handshake.
#[derive(Debug)]
pub struct PresentedCertificate {
    client: ClientCertificate,
    ends: SystemTime,
}

impl PresentedCertificate {
    /// Returns the certificate unless it has expired, since a connection may outlive it.
    pub fn at(&self, now: SystemTime) -> Option<&ClientCertificate> {
        (now < self.ends).then_some(&self.client)
    }
}

/// A connection that is ready for requests.
#[derive(Debug)]
pub struct Accepted {
    pub stream: ClientStream,
    pub client: Option<PresentedCertificate>,
    /// The client uses plain text on a port that requires TLS, so every request is rejected.
    pub needs_tls: bool,
}

impl Accepted {
    /// Performs the TLS handshake if the client starts one. The caller applies the timeout.
    pub async fn accept(tcp: TcpStream, tls: Option<&PortTls>) -> io::Result<Self> {
        let plain = |tcp, needs_tls| {
            let stream = Either::Left(TimeoutStream::new(tcp));
            Self { stream, client: None, needs_tls }
        };
        let Some(tls) = tls else { return Ok(plain(tcp, false)) };
        if !ratequeue_tls::speaks_tls(&tcp).await? {
            return Ok(plain(tcp, !tls.is_plain_allowed));
        }

        let stream = ratequeue_tls::accept(&tls.certificates, TimeoutStream::new(tcp)).await?;
        let subject = stream.subjects().into_iter().find(|subject| subject.cluster == tls.cluster);
        let client = subject.zip(stream.ends()).map(|(subject, ends)| PresentedCertificate {
            client: ClientCertificate(subject.role),
            ends,
        });
        Ok(Self { stream: Either::Right(stream), client, needs_tls: false })
    }

    /// Detects HTTP/2 by ALPN, or by its preface in plain text (RFC 9113, 3.3). The caller applies
    /// the timeout.
    pub async fn speaks_http2(&self) -> io::Result<bool> {
        match &self.stream {
            Either::Left(stream) => stream.begins_with(PREFACE).await,
            Either::Right(stream) => Ok(stream.protocol() == Some(b"h2")),
        }
    }
}

/// Returns the error for a plain-text request on a port that requires TLS.
pub fn tls_required<B>(request: &Request<B>) -> Failure {
    let host = request.headers().get(axum::http::header::HOST);
    let host = host.and_then(|host| host.to_str().ok()).unwrap_or("this address");
    let detail = format!(
        "This port takes TLS only: ask https://{host}. Give clients the cluster's CA with --ca or RATEQUEUE_CA."
    );
    Failure::new(ErrorCode::BadRequest, detail)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use axum::extract::Extension;
    use axum::routing::get;
    use ratequeue_link::ListenAddress;
    use ratequeue_tls::issue::{Authority, Issued, Place, authority};
    use ratequeue_tls::{Certificates, Clients, Files};

    use super::*;
    use crate::http::conn::base_path::BasePath;
    use crate::http::conn::server::Server;
    use crate::node::descriptors::Descriptors;

    async fn who(client: Option<Extension<ClientCertificate>>) -> String {
        client.map_or_else(|| "nobody".to_owned(), |Extension(client)| format!("{:?}", client.0))
    }

    /// Sends a request with this client certificate, and returns the response body.
    async fn asked_by(url: &str, ca: &str, client: Option<&Issued>) -> String {
        let mut builder = reqwest::Client::builder().no_proxy();
        builder = builder.tls_certs_only([reqwest::Certificate::from_pem(ca.as_bytes()).unwrap()]);
        if let Some(Issued { certificate, key }) = client {
            let pem = format!("{certificate}{key}");
            builder = builder.identity(reqwest::Identity::from_pem(pem.as_bytes()).unwrap());
        }
        let answer = builder.build().unwrap().get(url).send().await.unwrap();
        answer.text().await.unwrap()
    }

    #[test]
    fn a_client_certificate_expires_on_an_open_connection() {
        let ends = SystemTime::UNIX_EPOCH + Duration::from_secs(100);
        let client = ClientCertificate(Role::Client("ci".to_owned()));
        let shown = PresentedCertificate { client: client.clone(), ends };
        assert_eq!(shown.at(ends - Duration::from_secs(1)), Some(&client));
        assert_eq!(shown.at(ends), None);
    }

    #[tokio::test]
    async fn requests_carry_the_subject_of_the_client_certificate() {
        let _ = ratequeue_tls::cryptography().install_default();
        let folder = tempfile::tempdir().unwrap();
        let at = |name| folder.path().join(name);
        let issued = authority("demo", 1).unwrap();
        let ca = Authority::read(&issued.certificate, &issued.key).unwrap();
        let node = ca.node(1, &[Place::Ip([127, 0, 0, 1].into())], 1).unwrap();
        std::fs::write(at("ca.crt"), &issued.certificate).unwrap();
        std::fs::write(at("node.crt"), &node.certificate).unwrap();
        std::fs::write(at("node.key"), &node.key).unwrap();

        let clients = Clients::Optional(at("ca.crt"));
        let files = Files { cert: at("node.crt"), key: at("node.key"), clients };
        let certificates = Arc::new(Certificates::read(files, None).unwrap());
        let tls = PortTls { certificates, cluster: "demo".to_owned(), is_plain_allowed: false };
        let listeners = "127.0.0.1:0".parse::<ListenAddress>().unwrap().bind().await.unwrap();
        let url = format!("https://{}/", listeners.address());

        let server = Arc::new(Server::new(
            1,
            Descriptors::acquire(0).unwrap(),
            Some(tls),
            BasePath::default(),
        ));
        server.open(axum::Router::new().route("/", get(who)), None);
        let serving = tokio::spawn(Arc::clone(&server).run(listeners));

        let client = ca.client("ci", 1).unwrap();
        assert_eq!(asked_by(&url, &issued.certificate, None).await, "nobody");
        assert_eq!(asked_by(&url, &issued.certificate, Some(&client)).await, "Client(\"ci\")");

        server.close();
        tokio::time::timeout(Duration::from_secs(10), serving).await.unwrap().unwrap();
    }
}
