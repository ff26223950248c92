//! Maps handle numbers to open descriptors.

/// A slab with keys in `first..end`. The most recently freed key is reused first.
#[derive(Debug)]
pub(crate) struct HandleTable<T> {
    first: u32,
    end: u32,
    values: Vec<Option<T>>,
    freed: Vec<u32>,
}

impl<T> HandleTable<T> {
    pub(crate) fn new(first: u32, end: u32) -> HandleTable<T> {
        HandleTable { first, end, values: Vec::new(), freed: Vec::new() }
    }

    /// The next free number, to pass to [`HandleTable::put`].
    pub(crate) fn free(&self) -> Option<u32> {
        let next = self.first + self.values.len() as u32;
        self.freed.last().copied().or_else(|| (next < self.end).then_some(next))
    }

    pub(crate) fn put(&mut self, number: u32, value: T) {
        let index = (number - self.first) as usize;
        if self.freed.last() == Some(&number) {
            self.freed.pop();
        } else {
            assert_eq!(index, self.values.len(), "a number comes from `free`");
            self.values.push(None);
        }
        self.values[index] = Some(value);
    }

    /// Stores a value and returns its number.
    pub(crate) fn insert(&mut self, value: T) -> u32 {
        let number = self.free().expect("descriptors run out before handle numbers");
        self.put(number, value);
        number
    }

    pub(crate) fn get(&self, number: u32) -> Option<&T> {
        let index = number.checked_sub(self.first)? as usize;
        self.values.get(index)?.as_ref()
    }

    pub(crate) fn take(&mut self, number: u32) -> Option<T> {
        let index = number.checked_sub(self.first)? as usize;
        let value = self.values.get_mut(index)?.take()?;
        self.freed.push(number);
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_used_again_only_after_it_was_freed() {
        let mut numbers = HandleTable::new(1, 3);
        for expected in [1, 2] {
            assert_eq!(numbers.free(), Some(expected));
            numbers.put(expected, ());
        }
        assert_eq!(numbers.free(), None);
        assert!(numbers.take(1).is_some());
        assert!(numbers.take(1).is_none());
        assert!(numbers.get(1).is_none());
        assert_eq!(numbers.free(), Some(1));
        assert!(numbers.get(0).is_none());
        assert!(numbers.get(9).is_none());
    }
}
