//! Forms of generic operations that compile to little code, for use outside the append path.
//!
//! An application builds this crate with its own profile, usually in 16 codegen units, so only the source can keep that
//! build short. The standard forms add 5 to 20 KB of machine code for each type or closure that they are used with.

use antidote::Mutex;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use std::cmp::Ordering;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use strandline_disk::host::note_thread_shortage;

/// Boxes a future. The compiler copies an `async` body, with all that it awaits, into every codegen unit that polls or
/// drops it. The futures that pass through this function share one unit.
#[inline(never)]
pub fn boxed<'a, T>(future: impl Future<Output = T> + 'a) -> LocalBoxFuture<'a, T> {
    Box::pin(future)
}

/// Like [`boxed`], for a future that has to stay `Send`.
#[inline(never)]
pub fn boxed_send<'a, T>(future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(future)
}

/// Starts a named thread.
pub fn spawn(name: &str, run: Box<dyn FnOnce() + Send>) -> std::io::Result<JoinHandle<()>> {
    Builder::new().name(name.to_owned()).spawn(run).inspect_err(|_| note_thread_shortage())
}

/// Starts a detached thread that passes `input` to `run`. Returns the input if no thread can be started.
pub fn try_spawn<T: Send + 'static>(name: &str, input: T, run: impl FnOnce(T) + Send + 'static) -> Result<(), T> {
    let slot = Arc::new(Mutex::new(Some(input)));
    let take = |slot: &Mutex<Option<T>>| slot.lock().take().expect("taken once");
    let shared = slot.clone();
    match spawn(name, Box::new(move || run(take(&shared)))) {
        Ok(_) => Ok(()),
        Err(_) => Err(take(&slot)),
    }
}

/// Collects into a B-tree by insertion. Its `FromIterator` would compile a sort and a bulk load.
pub fn collect<C: Default + Extend<T>, T>(items: impl IntoIterator<Item = T>) -> C {
    let mut collection = C::default();
    collection.extend(items);
    collection
}

/// A stable sort. All callers share one instance of the algorithm, which sorts indexes.
pub fn sort_by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let swaps = sorting_swaps(items.len(), &|one, other| compare(&items[one], &items[other]));
    for (index, other) in swaps.into_iter().enumerate() {
        items.swap(index, other);
    }
}

/// Like [`sort_by`].
pub fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    sort_by(items, |one, other| key(one).cmp(&key(other)));
}

/// Like [`sort_by`].
pub fn sort<T: Ord>(items: &mut [T]) {
    sort_by(items, T::cmp);
}

/// For each index in turn, the index to swap it with.
fn sorting_swaps(count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    if (1..count).all(|index| compare(index - 1, index).is_le()) {
        return Vec::new();
    }
    let mut sources = Vec::from_iter(0..count);
    sources.sort_by(|one, other| compare(*one, *other));
    for index in 0..count {
        // Earlier swaps may have moved the item.
        while sources[index] < index {
            sources[index] = sources[sources[index]];
        }
    }
    sources
}

#[cfg(test)]
mod tests {
    proptest::proptest! {
        #[test]
        fn the_order_is_that_of_the_standard_stable_sort(keys in proptest::collection::vec(0..20_u8, 0..200)) {
            let mut ours = Vec::from_iter(keys.into_iter().enumerate());
            let mut standard = ours.clone();
            super::sort_by_key(&mut ours, |(_, key)| *key);
            standard.sort_by_key(|(_, key)| *key);
            assert_eq!(ours, standard);
        }
    }
}
