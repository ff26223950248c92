//! Keeps long background loops from holding a CPU for a whole time slice while a shard waits for it.

/// For `Iterator::inspect`: yields the CPU after every `items` items.
pub fn yield_every<T>(items: usize) -> impl FnMut(&T) {
    let mut seen = 0_usize;
    move |_| {
        seen += 1;
        if seen.is_multiple_of(items) {
            std::thread::yield_now();
        }
    }
}

/// Drops a large collection, yielding the CPU after every `items` items.
pub fn drop_gradually(collection: impl IntoIterator, items: usize) {
    let mut pause = yield_every(items);
    collection.into_iter().for_each(|item| pause(&item));
}
