//! Fuzzes a drive's copy of the node's layout.

use super::cut;
use siphasher::sip::SipHasher24;
use strandline_sweeper::node::layout::Layout;
use strandline_sweeper::node::{decode_layout, encode_layout};

/// The input is a layout file, or its lines of JSON without checksums.
pub fn check(bytes: &[u8]) {
    let bytes = cut(bytes);
    read(bytes);
    read(&signed(bytes));
}

/// Adds the chain of checksums to lines of JSON.
#[must_use]
pub fn signed(lines: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    let mut checksum = String::new();
    for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        checksum = format!("{:016x}", SipHasher24::new().hash(&[checksum.as_bytes(), line].concat()));
        if file.is_empty() {
            file.extend([checksum.as_bytes(), b"\n", line, b"\n"].concat());
        } else {
            file.extend([line, b" ", checksum.as_bytes(), b"\n"].concat());
        }
    }
    file
}

/// Decodes and checks a layout file.
pub fn read(file: &[u8]) -> Option<Layout> {
    let layout = decode_layout(file).ok()??;
    let placed: usize = (0..layout.drives.len()).map(|drive| layout.count_on(drive)).sum();
    assert_eq!(placed, layout.topics.values().map(|topic| topic.partitions.len()).sum::<usize>());
    let written = encode_layout(&layout).expect("what was read can be written");
    let again = decode_layout(written.text.as_bytes()).expect("what was written can be read");
    assert_eq!(again.as_ref(), Some(&layout));
    again
}
