//! The address book, and the membership changes recorded in it.
//!
//! An address is `PEER HTTP REGION`, as advertised by the node itself (`address.rs`). A fourth word
//! records a change in progress. Versions that do not know the word ignore it.
//!
//! | word | meaning |
//! |---|---|
//! | `founding` | a voter of a cluster that is being bootstrapped |
//! | `joining`, `joining,4` | being added; in the second form as the replacement of node 4 |
//! | `leaving` | being removed; `,gone` if its region is lost, `,shrink` if fault tolerance may drop |

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_api::cluster::NodeView;
use ratequeue_raft::{Address, NodeId};

use crate::node::regions::{FOUNDING, address, parse};

/// A membership change in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The cluster is being bootstrapped.
    Founding,
    /// The node is being added.
    Joining {
        /// The node that it replaces.
        replaces: Option<NodeId>,
    },
    /// The node is being removed.
    Leaving {
        /// Its region is lost or abandoned, so the regional group is not changed.
        gone: bool,
        /// The groups' fault tolerance may decrease.
        shrink: bool,
    },
}

/// A member's entry in the address book.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub node: NodeView,
    pub change: Option<Change>,
}

/// The cluster's members and the changes in progress.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressBook(BTreeMap<NodeId, Entry>);

impl Change {
    fn parse(word: &str) -> Option<Self> {
        let mut parts = word.split(',');
        let change = match parts.next()? {
            FOUNDING => Self::Founding,
            "joining" => Self::Joining { replaces: parts.next().and_then(|id| id.parse().ok()) },
            "leaving" => {
                let flags: BTreeSet<&str> = parts.collect();
                Self::Leaving { gone: flags.contains("gone"), shrink: flags.contains("shrink") }
            }
            _ => return None,
        };
        Some(change)
    }

    fn word(self) -> String {
        match self {
            Self::Founding => FOUNDING.to_owned(),
            Self::Joining { replaces: None } => "joining".to_owned(),
            Self::Joining { replaces: Some(id) } => format!("joining,{id}"),
            Self::Leaving { gone, shrink } => {
                let flags =
                    [(gone, ",gone"), (shrink, ",shrink")].into_iter().filter(|(set, _)| *set);
                flags.fold("leaving".to_owned(), |word, (_, flag)| word + flag)
            }
        }
    }
}

impl Entry {
    /// Creates an entry without a change in progress.
    pub fn settled(node: NodeView) -> Self {
        Self { node, change: None }
    }

    /// Encodes the entry as an address.
    pub fn address(&self) -> Address {
        let mut address = address(&self.node);
        if let Some(change) = self.change {
            address.0 += " ";
            address.0 += &change.word();
        }
        address
    }
}

/// Replaces a member's addresses, preserving any further words.
pub fn moved(from: &Address, to: &NodeView) -> Address {
    let rest = from.0.splitn(4, ' ').nth(3).map(|rest| format!(" {rest}")).unwrap_or_default();
    Address(address(to).0 + &rest)
}

impl AddressBook {
    /// Parses the global group's members.
    pub fn of(members: &BTreeMap<NodeId, Address>) -> Self {
        let entry = |(id, address): (&NodeId, &Address)| {
            let node = parse(*id, address)?;
            let change = address.0.split(' ').nth(3).and_then(Change::parse);
            Some((*id, Entry { node, change }))
        };
        Self(members.iter().filter_map(entry).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, id: NodeId) -> Option<&Entry> {
        self.0.get(&id)
    }

    pub fn nodes(&self) -> impl Iterator<Item = &NodeView> {
        self.0.values().map(|entry| &entry.node)
    }

    /// Returns the members of a region.
    pub fn region(&self, region: &str) -> BTreeSet<NodeId> {
        self.nodes().filter(|node| node.region == region).map(|node| node.id).collect()
    }

    /// Returns a copy without this member.
    pub fn without(&self, id: NodeId) -> Self {
        Self(
            self.0
                .iter()
                .filter(|(other, _)| **other != id)
                .map(|(id, entry)| (*id, entry.clone()))
                .collect(),
        )
    }

    /// Returns the changes in progress, by node id.
    pub fn changes(&self) -> impl Iterator<Item = (NodeId, Change)> {
        self.0.iter().filter_map(|(id, entry)| Some((*id, entry.change?)))
    }

    /// Returns true during the bootstrap.
    pub fn is_founding(&self) -> bool {
        self.changes().any(|(_, change)| change == Change::Founding)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn node() -> NodeView {
        NodeView {
            id: 7,
            region: "eu".to_owned(),
            http: "http://h:1".to_owned(),
            peer: "p:2".to_owned(),
        }
    }

    /// Other versions parse these words.
    #[test]
    fn a_change_is_the_fourth_word_of_an_address() {
        let leaving = |gone, shrink| Change::Leaving { gone, shrink };
        for (change, word) in [
            (None, ""),
            (Some(Change::Founding), " founding"),
            (Some(Change::Joining { replaces: None }), " joining"),
            (Some(Change::Joining { replaces: Some(4) }), " joining,4"),
            (Some(leaving(false, false)), " leaving"),
            (Some(leaving(true, false)), " leaving,gone"),
            (Some(leaving(false, true)), " leaving,shrink"),
            (Some(leaving(true, true)), " leaving,gone,shrink"),
        ] {
            let entry = Entry { node: node(), change };
            assert_eq!(entry.address().0, format!("p:2 http://h:1 eu{word}"));
            assert_eq!(AddressBook::of(&[(7, entry.address())].into()).get(7), Some(&entry));
        }
    }

    #[test]
    fn a_pending_membership_change_survives_an_address_change() {
        let elsewhere =
            NodeView { http: "http://i:1".to_owned(), peer: "q:2".to_owned(), ..node() };
        for word in ["", " joining,4", " leaving,gone,shrink", " sleeping at night"] {
            let from = Address(format!("p:2 http://h:1 eu{word}"));
            assert_eq!(moved(&from, &elsewhere).0, format!("q:2 http://i:1 eu{word}"));
        }
    }

    #[test]
    fn ignores_an_unknown_word_from_a_later_version() {
        let book = AddressBook::of(&[(7, Address::from("p:2 http://h:1 eu sleeping"))].into());
        assert_eq!(book.get(7), Some(&Entry::settled(node())));
    }
}
