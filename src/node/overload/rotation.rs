//! A round robin over three levels.

use std::collections::{HashMap, VecDeque};

/// The branch of a value at each level, outermost first.
pub type Path = [u64; 3];

/// Values that take turns level by level. For example, with one value under `a` and a thousand under
/// `b`, every second turn goes to `a`.
#[derive(Debug)]
pub struct Rotation<T> {
    order: VecDeque<u64>,
    branches: HashMap<u64, Self>,
    /// Only the innermost level has values.
    values: Vec<T>,
}

impl<T> Default for Rotation<T> {
    fn default() -> Self {
        Self { order: VecDeque::new(), branches: HashMap::new(), values: Vec::new() }
    }
}

impl<T> Rotation<T> {
    pub fn is_empty(&self) -> bool {
        self.order.is_empty() && self.values.is_empty()
    }

    /// Adds a value. A new branch takes the last turn of its level.
    pub fn push(&mut self, path: &[u64], value: T) {
        let Some((label, rest)) = path.split_first() else { return self.values.push(value) };
        let branch = self.branches.entry(*label).or_insert_with(|| {
            self.order.push_back(*label);
            Self::default()
        });
        branch.push(rest, value);
    }

    /// Removes the value whose turn it is.
    pub fn pop(&mut self) -> Option<T> {
        let Some(label) = self.order.pop_front() else { return self.values.pop() };
        let branch = self.branches.get_mut(&label)?;
        let value = branch.pop();
        if branch.is_empty() {
            self.branches.remove(&label);
        } else {
            self.order.push_back(label);
        }
        value
    }

    pub fn retain(&mut self, keep: &impl Fn(&T) -> bool) {
        self.values.retain(keep);
        self.branches.retain(|_, branch| {
            branch.retain(keep);
            !branch.is_empty()
        });
        self.order.retain(|label| self.branches.contains_key(label));
    }
}
