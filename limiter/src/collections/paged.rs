//! An ordered map for sequential ids. Neighboring ids share a page, which is found by a hash of its
//! number, so a lookup takes constant time and an insertion moves no value.

use std::collections::BTreeSet;
use std::marker::PhantomData;

use hashbrown::HashTable;

/// A sequential id.
pub(crate) trait Id: Copy + Ord + From<u64> + Into<u64> {}

impl<K: Copy + Ord + From<u64> + Into<u64>> Id for K {}

/// Ids per page.
const PAGE_LEN: usize = 64;

/// An ordered map keyed by sequential ids.
#[derive(Debug)]
pub(crate) struct Paged<K, T> {
    /// Never iterated, so its order cannot affect a decision.
    pages: HashTable<(u64, Box<Page<T>>)>,
    /// The numbers of the pages.
    order: BTreeSet<u64>,
    len: usize,
    key: PhantomData<K>,
}

/// Values are boxed so that a nearly empty page stays small.
#[derive(Debug)]
struct Page<T> {
    slots: [Option<Box<T>>; PAGE_LEN],
    len: usize,
}

impl<K, T> Default for Paged<K, T> {
    fn default() -> Self {
        Self { pages: HashTable::new(), order: BTreeSet::new(), len: 0, key: PhantomData }
    }
}

impl<T> Default for Page<T> {
    fn default() -> Self {
        Self { slots: [const { None }; PAGE_LEN], len: 0 }
    }
}

fn place(id: u64) -> (u64, usize) {
    (id / PAGE_LEN as u64, usize::try_from(id % PAGE_LEN as u64).unwrap_or(0))
}

/// Spreads consecutive page numbers over all bits.
fn hash(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl<K: Id, T> Paged<K, T> {
    fn page(&self, number: u64) -> Option<&Page<T>> {
        self.pages.find(hash(number), |(own, _)| *own == number).map(|(_, page)| &**page)
    }

    pub fn get(&self, id: K) -> Option<&T> {
        let (number, slot) = place(id.into());
        self.page(number)?.slots.get(slot)?.as_deref()
    }

    pub fn get_mut(&mut self, id: K) -> Option<&mut T> {
        let (number, slot) = place(id.into());
        let (_, page) = self.pages.find_mut(hash(number), |(own, _)| *own == number)?;
        page.slots.get_mut(slot)?.as_deref_mut()
    }

    /// Inserts a value and returns the one it replaces.
    pub fn insert(&mut self, id: K, value: T) -> Option<T> {
        let (number, slot) = place(id.into());
        let entry = self.pages.entry(hash(number), |(own, _)| *own == number, |it| hash(it.0));
        let entry = entry.or_insert_with(|| {
            self.order.insert(number);
            (number, Box::default())
        });
        let (_, page) = entry.into_mut();
        let before = page.slots.get_mut(slot)?.replace(Box::new(value));
        if before.is_none() {
            page.len += 1;
            self.len += 1;
        }
        before.map(|value| *value)
    }

    pub fn remove(&mut self, id: K) -> Option<T> {
        let (number, slot) = place(id.into());
        let mut entry = self.pages.find_entry(hash(number), |(own, _)| *own == number).ok()?;
        let (_, page) = entry.get_mut();
        let value = page.slots.get_mut(slot)?.take()?;
        page.len -= 1;
        self.len -= 1;
        if page.len == 0 {
            entry.remove();
            self.order.remove(&number);
        }
        Some(*value)
    }

    /// The first id at or after this one that has a value.
    pub fn first_from(&self, from: K) -> Option<K> {
        let (start, slot) = place(from.into());
        // Pages are never empty, so only the first one can lack an id at or after `from`.
        self.order.range(start..).find_map(|&number| {
            let skip = if number == start { slot } else { 0 };
            let found = self.page(number)?.slots.iter().skip(skip).position(Option::is_some)?;
            Some(K::from(number * PAGE_LEN as u64 + (found + skip) as u64))
        })
    }

    pub fn first(&self) -> Option<(K, &T)> {
        let id = self.first_from(K::from(0))?;
        self.get(id).map(|value| (id, value))
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Iterates in id order.
    pub fn iter(&self) -> impl Iterator<Item = (K, &T)> {
        let pages = self.order.iter().filter_map(|&number| Some((number, self.page(number)?)));
        pages.flat_map(|(number, page)| {
            (number * PAGE_LEN as u64..)
                .zip(&page.slots)
                .filter_map(|(id, value)| Some((K::from(id), value.as_deref()?)))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn agrees_with_a_tree() {
        let (mut paged, mut tree) = (Paged::default(), BTreeMap::new());
        let mut random = 0x9e37_79b9_u64;
        for _ in 0..20_000 {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            let id = (random >> 33) % 1_000;
            if random >> 63 == 0 {
                assert_eq!(paged.insert(id, random), tree.insert(id, random));
            } else {
                assert_eq!(paged.remove(id), tree.remove(&id));
            }
            assert_eq!(paged.get(id), tree.get(&id));
            assert_eq!(paged.len(), tree.len());
            assert_eq!(paged.first_from(id), tree.range(id..).next().map(|(id, _)| *id));
        }

        assert!(paged.iter().map(|(id, value)| (id, *value)).eq(tree.into_iter()));
        let ids: Vec<_> = paged.iter().map(|(id, _)| id).collect();
        ids.into_iter().for_each(|id| assert!(paged.remove(id).is_some()));
        assert!(paged.pages.is_empty() && paged.order.is_empty());
    }
}
