// Puts numbers, names and policy fields into words. A measurement is rounded; a limit never is.

/// Each policy field with its title, and its kind or its choices.
const FIELDS = [
  ["retention.max_age_ms", "Retention time", "time"], ["retention.max_bytes", "Retention size per partition", "bytes"],
  ["retention.segment_max_age_ms", "Segment roll time", "time"], ["cleanup", "Cleanup policy", "cleanup"],
  ["retention.rules", "Retention rules", "rules"],
  ["min_cleanable_dirty_ratio", "Min. dirty ratio", "share"], ["min_compaction_lag_ms", "Min. compaction lag", "time"],
  ["max_compaction_lag_ms", "Max. compaction lag", "time"], ["delete_retention_ms", "Tombstone retention", "time"],
  ["remote.enabled", "Tiered storage", "switch"], ["remote.local_max_age_ms", "Local retention time", "time"],
  ["remote.local_max_bytes", "Local size per partition", "bytes"],
  ["retention.consumed", "Expire consumed records", "switch"], ["backlog.max_bytes", "Backlog limit per partition", "bytes"],
];
/// The kinds of the Kafka broker's fields. Like any application's, they have their names for titles.
const BROKER_KINDS = new Map([["segment.ms", "time"], ["segment.bytes", "bytes"], ["max.message.bytes", "bytes"], ["message.timestamp.type", "timestamps"]]);
/// The kinds that have fixed values, with the word for each value.
const CHOICES = {
  cleanup: { delete: "delete", compact: "compact", "compact,delete": "compact and delete" },
  rules: { strandline: "strandline", kafka: "kafka" },
  timestamps: { CreateTime: "CreateTime", LogAppendTime: "LogAppendTime" },
  switch: { true: "on", false: "off" },
};
const UNITS = { ms: 1, s: 1e3, min: 6e4, h: 36e5, d: 864e5, B: 1, KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40, kB: 1e3, MB: 1e6, GB: 1e9, TB: 1e12 };
const UNITS_OF = { time: ["d", "h", "min", "s", "ms"], bytes: ["TiB", "TB", "GiB", "GB", "MiB", "MB", "KiB", "kB", "B"] };

/// One decimal below 10, unless it is zero.
const brief = (value, round = Math.round) => (value < 10 ? round(value * 10) / 10 : round(value));

function bytes(count) {
  const unit = ["TiB", "GiB", "MiB", "KiB"].find((name) => count >= UNITS[name]);
  if (!unit) return `${count} B`;
  return `${brief(count / UNITS[unit])} ${unit}`;
}

function time(ms, round) {
  if (ms < 1000) return `${Math.round(ms)} ms`;
  const unit = ["d", "h", "min", "s"].find((name) => ms >= UNITS[name] * (name === "d" ? 2 : 1));
  return `${brief(ms / UNITS[unit], round)} ${unit}`;
}

/// A limit in the unit that needs the fewest digits to give it to the millisecond or the byte, such as 10.5 d or 1.1 GiB.
function exact(limit, kind) {
  const whole = BigInt(limit);
  let best = null;
  for (const name of UNITS_OF[kind]) {
    const unit = BigInt(UNITS[name]);
    const hundredths = (whole * 100n + unit / 2n) / unit;
    if ((whole < unit && unit > 1n) || (hundredths * unit + 50n) / 100n !== whole) continue;
    const number = `${hundredths / 100n}.${String(hundredths % 100n).padStart(2, "0")}`.replace(/\.?0{0,2}$/, "");
    const digits = number.replace(".", "").length;
    if (!best || digits < best.digits) best = { digits, text: `${number} ${name}` };
  }
  return best.text;
}

const aboutField = (field) => FIELDS.find(([name]) => name === field) ?? [field, named(field), BROKER_KINDS.get(field) ?? "text"];

function fieldValue(field, value) {
  const [, , kind] = aboutField(field);
  if (value == null) return value === null ? "off" : "inherits";
  if (kind in UNITS_OF && /^\d+$/.test(value)) return exact(value, kind);
  return Object.hasOwn(CHOICES[kind] ?? {}, value) ? CHOICES[kind][value] : String(value);
}

/// A field's title and value, such as "Retention time: 30 d".
const fieldText = (field, value) => `${aboutField(field)[1]}: ${fieldValue(field, value)}`;

const latency = (us) => (us < 1000 ? `${us} µs` : fineTime(us / 1000));
const fineTime = (ms) => (ms < 1000 ? `${ms < 10 ? ms.toFixed(1) : Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`);
const clock = (ms, second) => new Date(ms).toLocaleTimeString([], { hour: "2-digit", minute: "2-digit", second });
const count = (number, what) => `${number.toLocaleString()} ${what}${number === 1 ? "" : "s"}`;
/// Replaces the Unix millisecond timestamps in a report with local dates and times.
const readable = (text) => text.replace(/(?<=(?:^|\s)(?:at |projection |timestamp |time \())1\d{12}(?=[,;:.)]?(?:\s|$))/g, (ms) => new Date(Number(ms)).toLocaleString([], { dateStyle: "medium", timeStyle: "short" }));
/// Writes what a browser would hide or collapse as \xHH, as the CLI does.
const visible = (name) => name.replace(/^ +| +$| {2,}|[^\S ]|[\p{Cc}\p{Cf}]/gu, (hidden) => encodeURIComponent(hidden).toLowerCase().replaceAll("%", "\\x"));
/// Topic names arrive with their backslashes escaped; other names do not.
const named = (name) => visible(name.replaceAll("\\", "\\\\"));
const ago = (ms) => (ms ? `${time(Math.max(0, store.at_ms - ms))} ago` : "never");
const ahead = (ms) => (ms <= store.at_ms ? "now" : `in ${time(ms - store.at_ms)}`);
