//! Selects the first items of a long sequence.

use std::cmp::Ordering;

/// Keeps the first `max` items in some order, in bounded memory.
pub struct First<T> {
    items: Vec<T>,
    order: fn(&T, &T) -> Ordering,
    max: usize,
    pub added: usize,
}

impl<T> First<T> {
    pub fn new(order: fn(&T, &T) -> Ordering, max: usize) -> Self {
        Self { items: Vec::new(), order, max, added: 0 }
    }

    pub fn add(&mut self, item: T) {
        self.added += 1;
        self.items.push(item);
        if self.items.len() > 2 * self.max {
            self.items.select_nth_unstable_by(self.max, self.order);
            self.items.truncate(self.max);
        }
    }

    pub fn into_sorted(mut self) -> Vec<T> {
        self.items.sort_unstable_by(self.order);
        self.items.truncate(self.max);
        self.items.shrink_to_fit();
        self.items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_items_survive_every_cut() {
        let mut first = First::new(u32::cmp, 3);
        for n in 1..=100 {
            first.add(n * 37 % 101);
            assert!(first.items.len() <= 6);
        }
        assert_eq!((first.added, first.into_sorted()), (100, vec![1, 2, 3]));
    }
}
