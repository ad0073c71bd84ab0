//! Slots whose files have outgrown the state must shrink, also through a crash or a full disk.

use std::sync::atomic::Ordering;

use rand::SeedableRng;
use rand::rngs::StdRng;
use ratequeue_codec::{self as codec, schema};
use ratequeue_limiter::LEVEL_MAX;
use ratequeue_storage::{Slot, keys};

use super::node::{Disk, Node};

const MIB: u64 = 1 << 20;

/// Writes 6 MiB of records to each slot and deletes them again, which leaves the checkpoints valid.
fn bloat(disk: &Disk, node: &Node<'_>) {
    let (group, value) =
        (node.slots.group(), codec::encode(schema::LEASE, &"x".repeat(4_096)).unwrap());
    for (slot, header) in Slot::ALL.into_iter().zip(disk.store.slots(group)) {
        let (mut writer, ids) = (disk.store.begin(group, slot).unwrap(), 1_000_000..1_001_536);
        ids.clone().for_each(|id| writer.put(keys::KIND_LEASE, id, &value).unwrap());
        ids.for_each(|id| writer.delete(keys::KIND_LEASE, id).unwrap());
        writer.commit(&header.unwrap()).unwrap();
    }
}

fn file_sizes(disk: &Disk) -> [u64; 2] {
    Slot::ALL.map(|slot| {
        disk.dir.path().join(format!("state/slots/g0.{slot}/db")).metadata().unwrap().len()
    })
}

#[test]
fn bloated_slots_of_an_idle_group_shrink_after_a_restart_and_lose_nothing() {
    for fault in ["none", "a crash", "a full disk"] {
        let (disk, mut random) = (Disk::new(), StdRng::seed_from_u64(1));
        let mut node = Node::new(&disk, 0);
        while node.replica.machine.read().state.feature_level() < LEVEL_MAX {
            node.apply(&mut random);
        }
        (0..2).for_each(|_| node.checkpoint());
        bloat(&disk, &node);
        assert!(file_sizes(&disk).iter().all(|size| *size > 4 * MIB), "{:?}", file_sizes(&disk));

        node.restart();
        for _ in Slot::ALL {
            if fault == "a crash" {
                node.kill(&mut random);
            } else if fault == "a full disk" {
                disk.free.store(MIB, Ordering::SeqCst);
                node.checkpoint();
                disk.free.store(u64::MAX, Ordering::SeqCst);
            }
            node.check(fault);
            assert!(node.slots.needs_rewrite(&node.replica, &node.log), "{fault}");
            node.checkpoint();
        }
        assert!(!node.slots.needs_rewrite(&node.replica, &node.log), "{fault}");
        assert!(file_sizes(&disk).iter().all(|size| *size < 2 * MIB), "{fault}");
        node.restart();
    }
}
