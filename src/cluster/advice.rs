//! The procedures for a lost majority, as `doctor` and the membership commands recommend them.

use std::collections::BTreeSet;

use ratequeue_limiter::LEVEL_RESTORES;
use ratequeue_raft::NodeId;

/// The procedure that always works, but stops every region.
pub const WHOLE_RESTORE: &str = "stop all nodes, run `ratequeue backup --data DIR --to FILE` with \
    the data directory of a surviving node of each region, and create a new cluster from that file \
    with `ratequeue restore`";

/// The part of a cluster that must be restored when a region has lost its majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    Region,
    Cluster,
}

impl Recovery {
    /// Chooses by the global group, which must keep a majority without any node of the region.
    pub fn choose(level: u32, global_voters: &[NodeId], region: &BTreeSet<NodeId>) -> Self {
        let others = global_voters.iter().filter(|id| !region.contains(id)).count();
        let has_majority = others * 2 > global_voters.len();
        if level >= LEVEL_RESTORES && has_majority { Self::Region } else { Self::Cluster }
    }

    /// Describes the procedure, as the end of a sentence.
    pub fn advice(self, region: &str) -> String {
        match self {
            Self::Cluster => WHOLE_RESTORE.to_owned(),
            Self::Region => format!(
                "stop all nodes of region {region}, run `ratequeue backup --data DIR \
                 --allow-partial --to FILE` with a survivor's data directory or take the latest \
                 backup, and give that file to `ratequeue restore --region {region}` on a new \
                 node, which prints the next steps"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_is_restored_alone_only_if_the_global_group_can_spare_it() {
        let choose = |level, voters: &[NodeId]| Recovery::choose(level, voters, &[1, 2, 3].into());
        assert_eq!(choose(LEVEL_RESTORES, &[1, 4, 7]), Recovery::Region);
        assert_eq!(choose(LEVEL_RESTORES - 1, &[1, 4, 7]), Recovery::Cluster);
        assert_eq!(choose(LEVEL_RESTORES, &[1, 2, 4, 5]), Recovery::Cluster);
        assert_eq!(choose(LEVEL_RESTORES, &[1, 2, 3]), Recovery::Cluster);
    }
}
