//! The cost of storing and serving batches as sent, compared with converting them to and from the native record
//! format. See `docs/internals/decisions.md`.
//!
//! `cargo bench -p strandline-broker --features criterion --bench batches`; `-- --test` runs each once.

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use std::borrow::Cow;
use std::hint::black_box;
use strandline::batch::BatchLimits;
use strandline::{Batch, BatchBuilder, Codec, ForeignBatch, Record};
use strandline_kafka::layout::UNPACKED_BYTES_MAX;
use strandline_kafka::{BatchHeader, Entries, HEADER_BYTES, batch, codec, inspect, own};
use strandline_testkit::Random;

const LIMITS: BatchLimits = BatchLimits { records_max: u32::MAX, bytes_max: u32::MAX };

/// The records per batch and the bytes per record.
const SHAPES: [(usize, usize); 2] = [(1, 1 << 10), (1_000, 1_000)];

/// A batch as a producer sends it, of text that compresses to a third or so.
fn sent(records: usize, bytes: usize, codec: Codec) -> Vec<u8> {
    let value = |at: usize| {
        let mut random = Random::new(at as u64);
        let letter = || random.pick(b"etaoinsh");
        std::iter::repeat_with(letter).take(bytes).collect::<Vec<u8>>()
    };
    let values: Vec<_> = (0..records).map(value).collect();
    let mut batch = own::batch(0, values.iter().map(|value| (Some(1), None, Some(&value[..]), &[][..])));
    if codec != Codec::None {
        let packed = codec::pack(codec, batch.split_off(HEADER_BYTES)).expect("packed");
        batch.extend_from_slice(&packed);
        batch[22] = if codec == Codec::Lz4 { 3 } else { 4 };
        let length = (batch.len() - 12) as u32;
        batch[8..12].copy_from_slice(&length.to_be_bytes());
        let checksum = crc32c::crc32c(&batch[21..]);
        batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    }
    batch
}

/// Validates each record and stores the bytes unchanged, as the broker does.
fn store_as_sent(sent: &[u8]) -> Batch {
    let header = BatchHeader::check(sent).expect("a good batch");
    let seen = inspect(sent, &header).expect("good records");
    let mut payload = sent.to_vec();
    batch::place(&mut payload, 0);
    let foreign = ForeignBatch {
        payload,
        codec: header.codec,
        records: header.records.unsigned_abs(),
        has_keyless: seen.keyless,
        has_tombstones: seen.tombstones,
        ..ForeignBatch::default()
    };
    Batch::foreign(foreign, LIMITS).expect("within the limits")
}

fn unpacked<'a>(sent: &'a [u8], header: &BatchHeader) -> Cow<'a, [u8]> {
    match header.codec {
        Codec::None => Cow::Borrowed(&sent[HEADER_BYTES..]),
        codec => codec::unpack(codec, &sent[HEADER_BYTES..], UNPACKED_BYTES_MAX).expect("packed records").into(),
    }
}

/// Re-encodes each record, and recompresses the batch if it was compressed.
fn store_reencoded(sent: &[u8]) -> Batch {
    let header = BatchHeader::check(sent).expect("a good batch");
    let records = unpacked(sent, &header);
    let mut builder = BatchBuilder::new(LIMITS);
    for entry in Entries::new(&records, header.records, header.base_time_ms) {
        let (entry, _) = entry.expect("a good record");
        let record = Record { key: entry.key, value: entry.value, timestamp_ms: Some(entry.time_ms), headers: &[] };
        builder.push(&record).expect("within the limits");
    }
    builder.build_compressed(header.codec).expect("not empty")
}

fn serve_as_sent(stored: &[u8]) -> Vec<u8> {
    let mut batch = stored.to_vec();
    batch::place(&mut batch, 7);
    batch
}

fn serve_reencoded(stored: &[u8]) -> Vec<u8> {
    let header = BatchHeader::read(stored).expect("a good batch");
    let records = unpacked(stored, &header);
    let entries = Entries::new(&records, header.records, header.base_time_ms).flatten();
    let mut batch = own::batch(7, entries.map(|(entry, _)| (Some(entry.time_ms), entry.key, entry.value, &[][..])));
    if header.codec != Codec::None {
        let packed = codec::pack(header.codec, batch.split_off(HEADER_BYTES)).expect("packed");
        batch.extend_from_slice(&packed);
        black_box(crc32c::crc32c(&batch[21..]));
    }
    batch
}

fn batches(criterion: &mut Criterion) {
    for (records, bytes) in SHAPES {
        for codec in [Codec::None, Codec::Lz4, Codec::Zstd] {
            let sent = sent(records, bytes, codec);
            let mut group = criterion.benchmark_group(format!("{records} x {bytes}, {codec}"));
            group.throughput(Throughput::Elements(records as u64));
            let mut bench = |name: &str, work: &dyn Fn(&[u8])| {
                group.bench_function(BenchmarkId::from_parameter(name), |bencher| {
                    bencher.iter(|| work(black_box(&sent)))
                });
            };
            bench("stored as sent", &|sent| drop(black_box(store_as_sent(sent))));
            bench("stored re-encoded", &|sent| drop(black_box(store_reencoded(sent))));
            bench("served as sent", &|sent| drop(black_box(serve_as_sent(sent))));
            bench("served re-encoded", &|sent| drop(black_box(serve_reencoded(sent))));
            group.finish();
        }
    }
}

criterion_group!(benches, batches);
criterion_main!(benches);
