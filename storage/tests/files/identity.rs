//! A data directory belongs to one node forever, and is open in one process at a time.
//!
//! A directory is *foreign* if it has no identity and contains files that are not RateQueue's. An
//! error *needs an operator* if a restart cannot fix it.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use std::fs;
use std::path::Path;

use ratequeue_storage::{DataDir, FORMAT, FORMAT_MAX, GroupName, Identity, OpenError};

fn identity() -> Identity {
    Identity {
        format: FORMAT,
        cluster_id: "5f2c".into(),
        cluster_name: "demo".into(),
        node: 3,
        region: "eu-west-1".into(),
        incarnation: 1,
    }
}

/// Initializes a data directory with the test identity.
fn init_data_dir(dir: &Path) {
    DataDir::open(dir).unwrap().write_identity(&identity()).unwrap();
}

#[test]
fn the_identity_is_written_once_and_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("made/on/the/way");
    let data = DataDir::open(&path).unwrap();
    assert_eq!(data.identity(), None);
    assert!(matches!(data.check(&identity()), Err(OpenError::Damaged { .. })));
    data.write_identity(&identity()).unwrap();

    // Writing the same identity again succeeds.
    data.write_identity(&identity()).unwrap();
    drop(data);
    let data = DataDir::open(&path).unwrap();
    assert_eq!(data.identity(), Some(identity()));
    data.check(&identity()).unwrap();
    let group = GroupName::new("global").unwrap();

    assert_eq!(data.log_dir(&group), path.join("log/global"));
    assert_eq!(data.state_dir(), path.join("state"));
    assert!(data.free_bytes().unwrap() > 0);
    assert!(!path.join("identity.tmp").exists());
}

#[test]
fn another_identity_is_rejected_with_the_field_that_differs() {
    let dir = tempfile::tempdir().unwrap();
    init_data_dir(dir.path());
    let data = DataDir::open(dir.path()).unwrap();

    let others = [
        ("cluster id", Identity { cluster_id: "x".into(), ..identity() }),
        ("node id", Identity { node: 4, ..identity() }),
        ("region", Identity { region: "x".into(), ..identity() }),
        ("incarnation", Identity { incarnation: 2, ..identity() }),
    ];

    for (name, other) in others {
        for result in [data.check(&other), data.write_identity(&other)] {
            let error = result.unwrap_err();
            assert!(
                matches!(&error, OpenError::OtherOwner { field, .. } if *field == name),
                "{error}"
            );
        }
    }

    assert_eq!(data.identity(), Some(identity()));
}

#[test]
fn a_foreign_directory_is_rejected_and_left_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("holiday.jpg"), "x").unwrap();
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(
        matches!(&error, OpenError::Foreign { entry, .. } if entry == "holiday.jpg"),
        "{error}"
    );
    assert!(error.needs_operator());
    assert!(error.to_string().contains("not a RateQueue data directory"), "{error}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn a_directory_without_its_identity_is_corrupt_despite_other_files() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["log", "state"] {
        fs::create_dir(dir.path().join(name)).unwrap();
    }
    for name in ["admin-key", "a", "z"] {
        fs::write(dir.path().join(name), "x").unwrap();
    }
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(error.to_string().contains("identity.json is missing"), "{error}");
}

#[test]
fn a_fresh_volume_is_not_foreign() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("lost+found")).unwrap();
    init_data_dir(dir.path());
}

#[test]
fn opening_a_file_as_the_data_directory_is_an_io_error() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    fs::write(&path, "x").unwrap();
    let error = DataDir::open(&path).unwrap_err();
    assert!(matches!(error, OpenError::Io { .. }) && !error.needs_operator(), "{error}");
}

#[test]
fn every_corruption_of_the_identity_file_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    init_data_dir(dir.path());
    let path = dir.path().join("identity.json");
    let text = fs::read(&path).unwrap();

    for offset in 0..text.len() {
        for bit in 0..8 {
            let mut corrupted = text.clone();
            corrupted[offset] ^= 1 << bit;
            fs::write(&path, corrupted).unwrap();
            match DataDir::open(dir.path()) {
                Err(OpenError::Damaged { .. } | OpenError::NewerFormat { .. }) => {}
                // A change to the whitespace between JSON tokens is harmless.
                Ok(data) => {
                    assert_eq!(data.identity(), Some(identity()), "bit {bit} of byte {offset}")
                }
                Err(error) => panic!("bit {bit} of byte {offset}: {error}"),
            }
        }
        fs::write(&path, &text[..offset]).unwrap();
        // The last byte is a newline, so the file is still valid without it.
        let truncated = DataDir::open(dir.path());
        assert!(
            matches!(truncated, Err(OpenError::Damaged { .. })) || offset == text.len() - 1,
            "a truncation at {offset} was not detected"
        );
    }
}

#[test]
fn a_missing_identity_beside_a_log_is_corruption() {
    let dir = tempfile::tempdir().unwrap();
    init_data_dir(dir.path());
    fs::create_dir(dir.path().join("log")).unwrap();
    fs::remove_file(dir.path().join("identity.json")).unwrap();
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }) && error.needs_operator(), "{error}");
}

#[test]
fn a_newer_format_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let text = r#"{"identity": {"format": 99, "colour": "red"}, "crc32c": "?"}"#;
    fs::write(dir.path().join("identity.json"), text).unwrap();
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(matches!(error, OpenError::NewerFormat { found: 99, .. }), "{error}");
}

#[test]
fn a_raised_format_persists_and_keeps_the_identity() {
    let dir = tempfile::tempdir().unwrap();
    init_data_dir(dir.path());
    let data = DataDir::open(dir.path()).unwrap();
    let before = data.identity().unwrap();
    data.raise_format(FORMAT_MAX).unwrap();
    // Neither a lower format nor rewriting the old identity may lower the format again.
    data.raise_format(FORMAT).unwrap();
    drop(data);

    let data = DataDir::open(dir.path()).unwrap();
    data.write_identity(&before).unwrap();
    assert_eq!(data.identity(), Some(Identity { format: FORMAT_MAX, ..before }));
}

#[test]
fn an_open_directory_is_locked() {
    let dir = tempfile::tempdir().unwrap();
    let first = DataDir::open(dir.path()).unwrap();
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(
        matches!(error, OpenError::Locked { holder: Some(pid), .. } if pid == std::process::id())
    );
    drop(first);
    DataDir::open(dir.path()).unwrap();
}

/// The bootstrap file, `founding.json`, lists the nodes that start a new cluster.
#[test]
fn the_bootstrap_file_is_stored_replaced_checksummed_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let open = || DataDir::open(dir.path()).unwrap();
    assert_eq!(open().founding().unwrap(), None);
    for text in ["{\"nodes\":[1]}", "{\"nodes\":[1,2]}"] {
        // The bootstrap file is written before the identity. A directory with only that file still
        // counts as new.
        open().write_founding(Some(text)).unwrap();
        let data = open();
        assert_eq!((data.identity(), data.founding().unwrap().as_deref()), (None, Some(text)));
    }

    // A change to the file's contents fails its checksum.
    let path = dir.path().join("founding.json");
    let changed = fs::read_to_string(&path).unwrap().replace("1,2", "1,3");
    fs::write(&path, changed).unwrap();
    let error = open().founding().unwrap_err();
    assert!(
        matches!(&error, OpenError::Damaged { detail, .. } if detail.contains("checksum")),
        "{error}"
    );
    // Writing `None` removes the file, and succeeds if it is already gone.
    open().write_founding(None).unwrap();
    open().write_founding(None).unwrap();
    assert_eq!(open().founding().unwrap(), None);
}

#[test]
fn hidden_entries_do_not_make_a_directory_foreign() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join(".snapshot")).unwrap();
    DataDir::open(dir.path()).unwrap();
    fs::write(dir.path().join("notes.txt"), "").unwrap();
    assert!(matches!(DataDir::open(dir.path()), Err(OpenError::Foreign { .. })));
}
