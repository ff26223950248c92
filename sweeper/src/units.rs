//! Formats sizes and durations.

/// The units that sizes are printed in.
const BYTES: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

/// Formats a size in binary units with at most one decimal.
#[must_use]
pub fn bytes(bytes: u64) -> String {
    let (unit, size) = BYTES.iter().find(|(_, size)| bytes >= *size).copied().unwrap_or(("B", 1));
    let tenths = u128::from(bytes) * 10 / u128::from(size);
    match tenths % 10 {
        0 => format!("{} {unit}", tenths / 10),
        tenth => format!("{}.{tenth} {unit}", tenths / 10),
    }
}

/// Formats milliseconds as, for example, `7 d 1 h 2 m`.
#[must_use]
pub fn duration(ms: u64) -> String {
    let (mut left, mut parts) = (ms, Vec::new());
    for (unit, size) in &[("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)] {
        if left >= *size {
            parts.push(format!("{} {unit}", left / size));
            left %= size;
        }
    }
    if parts.is_empty() { "0 ms".to_owned() } else { parts.join(" ") }
}
