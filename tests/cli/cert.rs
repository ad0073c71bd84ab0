//! `ratequeue cert` writes certificates, and overwrites none without `--force`.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use ratequeue_tls::{Certificates, Clients, Files, Role, Subject};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::{assert_exit, assert_stderr};
use crate::harness::{TestDir, run};

const CLUSTER_FILE: &str = r#"
name = "demo"
[regions.eu]
nodes = [
  { id = 1, http = "node-1.example:7600", peer = "10.0.0.1:7700" },
  { id = 2, http = "node-2.example:7600", peer = "10.0.0.2:7700" },
]
"#;

#[tokio::test]
async fn three_commands_create_the_certificates_of_a_cluster() {
    let dir = TestDir::new();
    let file = dir.file("cluster.toml", CLUSTER_FILE);
    let (file, certs) = (file.to_str().unwrap(), dir.path().join("certs"));
    let cert = async |args: &[&str]| {
        run(&[&["cert"], args, &["--dir", certs.to_str().unwrap()]].concat(), &[]).await
    };

    // Node certificates need the CA, so the error names the command that creates it.
    assert_stderr(&cert(&["node", "--cluster", file]).await, 2, &["ca.crt", "`ratequeue cert ca`"]);
    let stdout = assert_exit(&cert(&["ca", "--cluster", file]).await, 0);
    assert!(stdout.contains("ratequeue cert node") && stdout.contains("ca.key"), "{stdout}");
    let stdout = assert_exit(&cert(&["node", "--cluster", file]).await, 0);
    assert!(stdout.contains("--certs") && stdout.contains("RATEQUEUE_CA="), "{stdout}");
    assert_exit(&cert(&["client", "--name", "ci"]).await, 0);

    for (name, mode) in [("ca.key", 0o600), ("node-1.key", 0o600), ("client-ci.key", 0o600)] {
        let actual = fs::metadata(certs.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(actual, mode, "{name}");
    }

    // A node would accept each certificate, and each names its subject.
    for (id, file_stem) in [(1, "node-1"), (2, "node-2")] {
        let path_with = |extension| certs.join(format!("{file_stem}.{extension}"));
        let clients = Clients::Required(certs.join("ca.crt"));
        let files = Files { cert: path_with("crt"), key: path_with("key"), clients };
        Certificates::read(files, Some(Subject::node("demo", id))).unwrap();
    }
    let client = CertificateDer::from_pem_file(certs.join("client-ci.crt")).unwrap();
    assert_eq!(Subject::of(&client).unwrap().role, Role::Client("ci".to_owned()));
}

#[tokio::test]
async fn nothing_is_overwritten_unless_it_is_forced() {
    let dir = TestDir::new();
    let certs = dir.path().join("certs");
    let cert = async |args: &[&str]| {
        run(&[&["cert"], args, &["--dir", certs.to_str().unwrap()]].concat(), &[]).await
    };
    let read = |name: &str| fs::read_to_string(certs.join(name)).unwrap();

    assert_exit(&cert(&["ca", "--name", "dev"]).await, 0);
    let (ca, key) = (read("ca.crt"), read("ca.key"));
    assert_stderr(
        &cert(&["ca", "--name", "dev"]).await,
        1,
        &["ca.crt", "--force", "nothing was written"],
    );
    assert_eq!((read("ca.crt"), read("ca.key")), (ca.clone(), key));
    assert_exit(&cert(&["ca", "--name", "dev", "--force"]).await, 0);
    assert_ne!(read("ca.crt"), ca);

    // Invalid input: a cluster file for another cluster than that of the CA, and invalid names.
    let file = dir.file("cluster.toml", CLUSTER_FILE);
    let file = file.to_str().unwrap();
    assert_stderr(&cert(&["node", "--cluster", file]).await, 2, &["cluster demo", "cluster dev"]);
    assert_stderr(&cert(&["client", "--name", "a b"]).await, 2, &["1 to 63 characters"]);
    assert_stderr(&cert(&["ca", "--force", "--name", ""]).await, 2, &["1 to 63 characters"]);
}
