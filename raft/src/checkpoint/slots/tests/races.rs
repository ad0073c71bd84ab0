//! Interleavings of checkpoints, snapshots and readers, over a real store.
//!
//! A group keeps its two newest checkpoints in two *slots*, and overwrites them in turn. A reader
//! *pins* a slot so that it is not overwritten. `in_every_order` uses loom to run every
//! interleaving of the threads.

use std::sync::atomic::AtomicU64;

use super::*;
use crate::format::record::StateSink;
use crate::sync::modelled::{in_every_order, spawn};

const PREEMPTIONS_MAX: usize = 2;

/// Runs `action` concurrently with a third checkpoint, which overwrites the first. Then restarts.
fn race_with_checkpoint(action: fn(&Arc<Slots>)) {
    let (disk, groups) = (Disk::new(), AtomicU64::new(0));
    in_every_order(PREEMPTIONS_MAX, move || {
        let mut node = Node::new(&disk, groups.fetch_add(1, Ordering::Relaxed));
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..2 {
            node.checkpoint();
            node.apply(&mut random);
        }

        let slots = Arc::clone(&node.slots);
        let other = spawn(move || action(&slots));
        let result =
            node.slots.checkpoint(&node.replica, &node.log, usize::MAX, &AtomicBool::new(false));
        assert!(matches!(result, Ok(_) | Err(CheckpointError::Busy)), "{result:?}");
        other.join().unwrap();

        node.checkpoint();
        node.check("a race");
        node.restart();
        node.log.close().unwrap();
    });
}

#[test]
fn a_pinned_slot_holds_the_requested_checkpoint() {
    race_with_checkpoint(|slots| {
        // Pin the first checkpoint, unless it has already been overwritten.
        let Some(pin) = slots.pin_sequence(1) else { return };
        // A preemption point between the pin and the read.
        drop(slots.table());
        let Checkpoint { slot, header } = &pin.checkpoint;
        let read = slots.store.read_slot(&slots.group, *slot, &mut StateSink::default());
        assert_eq!(read.ok().as_ref(), Some(header));
    });
}

#[test]
fn an_aborted_snapshot_and_a_checkpoint_never_write_concurrently() {
    race_with_checkpoint(|slots| {
        let incoming = slots.receive();
        // A preemption point while the slot is open.
        drop(slots.table());
        let opened = incoming.map(drop);
        assert!(matches!(opened, Ok(()) | Err(CheckpointError::Busy)), "{opened:?}");
    });
}
