//! Tests of the queue, with a writer that starts late, fails or would block.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;

use super::queue::{AUDIT_BYTES_MAX, EVENT_BYTES_MAX, Kind, Lost, Queue};

const DEADLINE: Duration = Duration::from_secs(60);
const LINE_BYTES: usize = 1024;

/// Collects lines, but fails to write the line `fails`.
#[derive(Clone, Default)]
struct Output(Arc<Mutex<Vec<String>>>);

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if line == b"fails" {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.0.lock().push(String::from_utf8_lossy(line).trim().to_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts the writer, and returns its lines once the queue is empty.
fn drain(queue: &Arc<Queue>) -> Vec<String> {
    let output = Output::default();
    let (writing, out) = (Arc::clone(queue), output.clone());
    std::thread::spawn(move || writing.drain_into(out));
    queue.flush(DEADLINE);
    std::mem::take(&mut output.0.lock())
}

fn push_lines(queue: &Queue, kind: Kind, count: usize) {
    (0..count).for_each(|_| queue.push(kind, format!("{:LINE_BYTES$}", format!("{kind:?}"))));
}

#[test]
fn each_kind_has_its_own_space_and_losses_are_reported_once() {
    let queue = Arc::<Queue>::default();
    let (events, records) = (EVENT_BYTES_MAX / LINE_BYTES, AUDIT_BYTES_MAX / LINE_BYTES);
    push_lines(&queue, Kind::Event, events + 7);
    push_lines(&queue, Kind::Audit, records + 2);
    push_lines(&queue, Kind::Message, 1);
    assert_eq!(queue.lost(), Lost { audit: 2, other: 7 });

    let (reports, lines): (Vec<_>, Vec<_>) =
        drain(&queue).into_iter().partition(|line| line.contains("WARN"));
    assert!(lines == [vec!["Audit"; records], vec!["Event"; events], vec!["Message"]].concat());
    assert_eq!(reports.len(), 1);
    assert!(reports[0].ends_with("log lines were lost audit=2 other=7"), "{reports:?}");
}

#[test]
fn a_failed_write_is_a_lost_line() {
    let queue = Arc::<Queue>::default();
    queue.push(Kind::Audit, "fails".to_owned());
    queue.push(Kind::Event, "works".to_owned());
    let lines = drain(&queue);
    assert!(lines[0] == "works" && lines[1].ends_with("audit=1 other=0"), "{lines:?}");
}

#[test]
fn only_an_unwritten_audit_record_is_awaited() {
    let queue = Arc::<Queue>::default();
    push_lines(&queue, Kind::Event, 1);
    assert_eq!(queue.audit_written().now_or_never(), Some(()));
    push_lines(&queue, Kind::Audit, 1);
    queue.flush(Duration::from_millis(1));
    assert_eq!(queue.audit_written().now_or_never(), None);
    drain(&queue);
    assert_eq!(queue.audit_written().now_or_never(), Some(()));
}

#[test]
fn a_full_non_blocking_output_loses_and_splits_no_line() {
    let queue = Arc::<Queue>::default();
    let (mut reader, writer) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    reader.set_read_timeout(Some(DEADLINE)).unwrap();
    // Each line exceeds the buffer of the socket.
    let lines = ["a", "b", "c"].map(|letter| letter.repeat(AUDIT_BYTES_MAX / 4) + "\n");
    for line in &lines {
        queue.push(Kind::Audit, line.clone());
    }
    let writing = Arc::clone(&queue);
    std::thread::spawn(move || writing.drain_into(writer));

    queue.flush(Duration::from_millis(100));
    assert_eq!(queue.lost(), Lost::default());
    let expected = lines.concat().into_bytes();
    let mut received = vec![0; expected.len()];
    reader.read_exact(&mut received).unwrap();
    assert!(received == expected);
}
