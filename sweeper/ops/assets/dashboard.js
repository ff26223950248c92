"use strict";
// Draws the parts of the pages from the response to `overview`; pages.js chooses among them.
// Data from the store is always inserted as text, never as markup.

const EVERY_MS = 5000;
const ROWS = 20, OVERVIEW_ROWS = 5, WARNINGS = 3;
const HORIZON = [
  ["due", "now"], ["hour", "within an hour"], ["day", "within a day"], ["week", "within a week"], ["later", "later"],
  ["by_size", "at size limit"], ["consumed", "once consumed"], ["held", "held back"], ["stays", "never"],
];
const FIELDS = [
  ["retention.max_age_ms", "Retention time", "time"], ["retention.max_bytes", "Retention size per partition", "bytes"],
  ["retention.segment_max_age_ms", "Segment roll time", "time"], ["cleanup", "Cleanup policy", "cleanup"],
  ["min_cleanable_dirty_ratio", "Min. dirty ratio", "share"], ["min_compaction_lag_ms", "Min. compaction lag", "time"],
  ["max_compaction_lag_ms", "Max. compaction lag", "time"], ["delete_retention_ms", "Tombstone retention", "time"],
  ["remote.enabled", "Tiered storage", "switch"], ["remote.local_max_age_ms", "Local retention time", "time"],
  ["remote.local_max_bytes", "Local size per partition", "bytes"],
  ["retention.consumed", "Expire consumed records", "switch"], ["backlog.max_bytes", "Backlog limit per partition", "bytes"],
];
const TIMES = ["d", "h", "min", "s", "ms"], SIZES = ["TiB", "GiB", "MiB", "KiB", "B"];
const UNITS = { ms: 1, s: 1e3, min: 6e4, h: 36e5, d: 864e5, B: 1, KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40, w: 6048e5, kB: 1e3, MB: 1e6, GB: 1e9, TB: 1e12 };
const SPELLINGS = {
  time: [["ms", /^ms$/i], ["s", /^s(ecs?|econds?)?$/i], ["min", /^m(ins?|inutes?)?$/i], ["h", /^h(rs?|ours?)?$/i], ["d", /^d(ays?)?$/i], ["w", /^w(eeks?)?$/i]],
  bytes: [...SIZES, "kB", "MB", "GB", "TB"].map((unit) => [unit, new RegExp(`^${unit}$`, "i")]),
};

const $ = (id) => document.getElementById(id);
const base = location.pathname.replace(/\/?$/, "/");
const shown = new Map();
/// The first row that each table shows.
const firstRows = new Map();
let store = null, mayChange = false, page = "overview";

function make(tag, about = {}, ...inside) {
  const element = document.createElement(tag);
  const { data, ...properties } = about;
  Object.assign(element, properties);
  if (data) element.dataset.name = data;
  element.append(...inside.filter((part) => part !== null));
  return element;
}

/// Splits a message into text and `code` elements. A backtick within a word, as in a name, stays as it is.
const prose = (text) => text.split(/(?<=^|[\s(])`([^`\n]+)`(?=$|[\s.,:;)])/).map((part, at) => (at % 2 ? make("code", {}, part) : part));
/// One decimal below 10, unless it is zero.
const brief = (value) => (value < 10 ? Number(value.toFixed(1)) : Math.round(value));

function bytes(count) {
  const unit = ["TiB", "GiB", "MiB", "KiB"].find((name) => count >= UNITS[name]);
  if (!unit) return `${count} B`;
  return `${brief(count / UNITS[unit])} ${unit}`;
}

function time(ms) {
  if (ms < 1000) return `${Math.round(ms)} ms`;
  const unit = ["d", "h", "min", "s"].find((name) => ms >= UNITS[name] * (name === "d" ? 2 : 1));
  return `${brief(ms / UNITS[unit])} ${unit}`;
}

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

async function request(path, options = {}) {
  const headers = { authorization: `Bearer ${sessionStorage.getItem("strandline") ?? ""}` };
  const answer = await fetch(base + path, { ...options, headers });
  if (answer.ok) return answer;
  const { error: code, message } = await answer.json().catch(() => ({ message: `status ${answer.status}` }));
  throw Object.assign(new Error(message), { status: answer.status, code });
}

/// Whether a part's data differs from when it was last drawn. Skipping redraws keeps the page still while it is in use.
function changed(id, ...data) {
  const now = JSON.stringify(data);
  if (shown.get(id) === now) return false;
  shown.set(id, now);
  return true;
}

function figures() {
  const last = store.beats.at(-1), { remote } = store, online = store.drives.filter((drive) => drive.status !== "offline");
  const ofDrives = (field) => online.reduce((all, drive) => all + drive[field], 0);
  const room = store.drives.length > 1 ? { ...store.room, free: ofDrives("free_bytes"), total: ofDrives("total_bytes") } : store.room;
  const figure = (name, value, more, bad) => make("div", { className: "figure" }, make("small", {}, name),
    make("strong", { className: bad ? "bad" : "" }, value), make("small", {}, more));
  const sum = (what) => store.topics.reduce((total, topic) => total + topic[what], 0);
  const busy = last?.commits > 0;
  const rate = store.throughput.at(-1), isCounted = rate?.bytes_out != null;
  $("figures").className = remote ? "tiered" : "";
  $("figures").replaceChildren(
    figure("Throughput in", rate ? `${bytes(rate.bytes_in)}/s` : "—", rate ? `${count(rate.records_in, "record")}/s` : "not sampled yet"),
    figure("Throughput out", isCounted ? `${bytes(rate.bytes_out)}/s` : "—", isCounted ? "to consumers" : rate ? "not reported" : "not sampled yet"),
    figure("Commit latency, p99", busy ? latency(last.p99_us) : "no appends", busy ? `p50 ${latency(last.p50_us)}` : "in the latest sample"),
    figure("Topic data", bytes(sum("bytes")), `${count(store.topics.filter((topic) => !topic.is_internal).length, "topic")}, ${bytes(sum("file_bytes"))} on disk`),
    figure("Free space", room.total ? bytes(room.free) : "unknown", room.total ? `of ${bytes(room.total)}` : "not measured yet", room.stage === "hard"),
    figure("Backup age", store.backup_age_ms == null ? "no backup" : time(store.backup_age_ms), store.backup_age_ms == null ? "none was attempted" : "since the last complete one", store.backup_age_ms > 36 * 3600e3),
    ...(remote ? [
      figure("In the bucket", bytes(remote.uploaded_bytes), `${bytes(remote.remote_only_bytes)} only there${remote.is_read_only ? ", read-only" : ""}`),
      figure("Upload backlog", bytes(remote.backlog_bytes), remote.backlog_bytes ? `oldest ${time(remote.backlog_age_ms)}` : "all sealed data is uploaded", remote.error),
    ] : []),
  );
}

const SVG = (tag, attributes, text) => {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  Object.entries(attributes).forEach(([name, value]) => element.setAttribute(name, value));
  if (text) element.textContent = text;
  return element;
};

function timeAxis(svg, from, to, x, height) {
  const ticks = x(to) - x(from) < 400 ? 2 : 3;
  for (let tick = 0; tick <= ticks; tick++) {
    const ms = from + ((to - from) * tick) / ticks;
    svg.append(SVG("text", { x: x(ms), y: height - 4, "text-anchor": tick === 0 ? "start" : tick === ticks ? "end" : "middle" }, clock(ms, to - from < 6e5 ? "2-digit" : undefined)));
  }
}

function throughput() {
  const svg = $("throughput"), samples = store.throughput;
  const width = svg.clientWidth || 800, height = svg.clientHeight || 240, left = 64, right = 40, top = 8, bottom = 22;
  svg.setAttribute("viewBox", `0 0 ${width} ${height}`);
  svg.replaceChildren();
  $("peak").textContent = "Not enough samples to plot yet.";
  if (samples.length < 2) return;
  const last = samples.at(-1), from = samples[0].at_ms;
  const lines = ["in", "out"].filter((name) => last[`bytes_${name}`] !== null).map((name) => ({ name, values: samples.map((sample) => sample[`bytes_${name}`]) }));
  $("peak").textContent = `Per second. Peak: ${lines.map(({ name, values }) => `${bytes(Math.max(...values))} ${name}`).join(", ")}`;
  const high = 2 ** Math.ceil(Math.log2(Math.max(1024, ...lines.flatMap((line) => line.values))));
  const x = (ms) => left + ((ms - from) / Math.max(1, last.at_ms - from)) * (width - left - right);
  const y = (rate) => height - bottom - (rate / high) * (height - top - bottom);
  for (const rate of [0, high / 4, high / 2, (high * 3) / 4, high]) {
    svg.append(SVG("line", { class: "grid", x1: left, x2: width - right, y1: y(rate), y2: y(rate) }));
    svg.append(SVG("text", { x: left - 6, y: y(rate) + 4, "text-anchor": "end" }, bytes(rate)));
  }
  timeAxis(svg, from, last.at_ms, x, height);
  let below = Infinity; // Keeps the labels apart.
  for (const { name, values } of lines.sort((one, other) => one.values.at(-1) - other.values.at(-1))) {
    svg.append(SVG("path", { class: name, d: `M${values.map((rate, at) => `${x(samples[at].at_ms).toFixed(1)} ${y(rate).toFixed(1)}`).join("L")}` }));
    below = Math.min(Math.max(y(values.at(-1)), below === Infinity ? top + 13 : top), below - 13);
    svg.append(SVG("text", { class: name, x: width - right + 6, y: below + 4 }, name));
  }
}

function latencyChart() {
  const svg = $("latency"), beats = store.beats.filter((beat) => beat.commits > 0);
  const width = svg.clientWidth || 800, height = svg.clientHeight || 240, left = 52, right = 40, top = 8, bottom = 22;
  svg.setAttribute("viewBox", `0 0 ${width} ${height}`);
  svg.replaceChildren();
  if (beats.length < 2) {
    $("reading").textContent = "Not enough commits to plot yet.";
    svg.append(SVG("line", { class: "grid", x1: left, x2: width - right, y1: height - bottom, y2: height - bottom }));
    return;
  }
  const from = store.beats[0].at_ms, to = store.beats.at(-1).at_ms;
  // A logarithmic axis around the data, so that a slow period does not flatten the rest.
  const low = Math.floor(Math.log10(Math.max(1, Math.min(...beats.map((beat) => beat.p50_us)))));
  const high = Math.max(low + 1, Math.ceil(Math.log10(Math.max(...beats.map((beat) => beat.p99_us)))));
  const x = (ms) => left + ((ms - from) / Math.max(1, to - from)) * (width - left - right);
  const y = (us) => height - bottom - ((Math.log10(Math.max(1, us)) - low) / (high - low)) * (height - top - bottom);
  for (let power = low; power <= high; power++) {
    svg.append(SVG("line", { class: "grid", x1: left, x2: width - right, y1: y(10 ** power), y2: y(10 ** power) }));
    svg.append(SVG("text", { x: left - 6, y: y(10 ** power) + 4, "text-anchor": "end" }, latency(10 ** power).replace(".0", "")));
  }
  timeAxis(svg, from, to, x, height);
  const last = beats.at(-1), ends = { p99: y(last.p99_us), p50: Math.max(y(last.p50_us), y(last.p99_us) + 13) };
  for (const [name, what] of [["p99", "p99_us"], ["p50", "p50_us"]]) {
    let path = "", pen = "M";
    for (const beat of store.beats) {
      if (beat.commits === 0) { pen = "M"; continue; }
      // A sample between two idle ones is drawn as a dot: a line of zero length with round ends.
      path += `${pen}${x(beat.at_ms).toFixed(1)} ${y(beat[what]).toFixed(1)}${pen === "M" ? "h0" : ""}`;
      pen = "L";
    }
    svg.append(SVG("path", { class: name, d: path }));
    svg.append(SVG("text", { class: name, x: width - right + 6, y: ends[name] + 4 }, name));
  }
  const at = SVG("line", { class: "at", y1: top, y2: height - bottom, visibility: "hidden" });
  svg.append(at);
  const read = (beat) => {
    $("reading").textContent = `${clock(beat.at_ms)}: ${count(beat.commits, "commit")}, p50 ${latency(beat.p50_us)}, p99 ${latency(beat.p99_us)}, ${bytes(beat.appended_bytes)}`;
  };
  read(last);
  svg.onpointermove = (event) => {
    const ms = from + ((event.offsetX - left) / (width - left - right)) * (to - from);
    const nearest = beats.reduce((best, beat) => (Math.abs(beat.at_ms - ms) < Math.abs(best.at_ms - ms) ? beat : best));
    for (const end of ["x1", "x2"]) at.setAttribute(end, x(nearest.at_ms));
    at.setAttribute("visibility", "visible");
    read(nearest);
  };
  svg.onpointerleave = () => { at.setAttribute("visibility", "hidden"); read(last); };
}

function expiryBar(horizon) {
  const parts = HORIZON.filter(([name]) => horizon[name] > 0);
  const words = parts.map(([name, when]) => `${when}: ${bytes(horizon[name])}`).join(", ");
  const bar = make("div", { className: "strip", title: words, role: "img", ariaLabel: words || "no data" });
  for (const [name] of parts) {
    const part = make("i", { className: name });
    part.style.flexGrow = horizon[name];
    bar.append(part);
  }
  return bar;
}

/// A queue's data that no limit deletes is deleted once it is consumed.
const expected = ({ forecast, is_queue }) => (is_queue ? { ...forecast, consumed: forecast.stays, stays: 0 } : forecast);

/// Names the limit that deletes data next, if one is expected to. An age limit gives only a deadline.
function nextLimit({ by_size, next_ms }) {
  if (by_size) return "at size limit";
  if (!next_ms) return null;
  return next_ms <= store.at_ms ? "now" : `within ${time(next_ms - store.at_ms)}`;
}

/// Names what deletes data next. A queue's limits do not wait for its groups.
function nextExpiry({ forecast, is_queue, max_age_ms: age, max_bytes: size }) {
  if (!forecast) return "—";
  if (forecast.due) return "now";
  if (!is_queue) return nextLimit(forecast) ?? "—";
  const limit = nextLimit(forecast) ?? (age?.value != null ? "at age limit" : size?.value != null ? "at size limit" : null);
  return limit ? `${limit}, even if unread` : "once consumed";
}

function retentionText({ max_age_ms: age, max_bytes: size, cleanup, is_queue, held_by, backlog_max_bytes: backlog }) {
  if (cleanup === "compact") return "latest value per key";
  const consumed = is_queue && (held_by == null ? "until consumed" : `until ${named(held_by)} consumes it`);
  const parts = [consumed, age?.value != null ? time(age.value) : null, size?.value != null ? `${bytes(size.value)} per partition` : null];
  const limits = parts.filter(Boolean).join(", or ");
  return [cleanup?.includes("compact") && "latest value per key", limits, backlog != null && `full at ${bytes(backlog)}`].filter(Boolean).join("; ") || "no limit";
}

const numberCell = (data, value) => make("td", { className: "number", data }, value?.toLocaleString() ?? "—");

const remoteOnly = ({ topic }) => store.remote?.topics[topic]?.remote_only_bytes;

const link = (kind, name, text) => make("a", { href: `#${new URLSearchParams({ [kind]: name })}`, title: text }, text || make("i", {}, "(no name)"));
const topicLink = (name) => link("topic", name, visible(name));
const groupLink = (name) => link("group", name, named(name));
const matching = (id, rows, text) => rows.filter((row) => text(row).toLowerCase().includes($(id).value.trim().toLowerCase()));

/// A title that starts with # is that of a column of numbers.
function tableOf(titles, rows, cells) {
  const head = titles.map((title) => make("th", { className: title[0] === "#" ? "number" : "" }, title.replace("#", "")));
  return make("table", {}, make("thead", {}, make("tr", {}, ...head)), make("tbody", {}, ...rows.map((row) => make("tr", {}, ...cells(row)))));
}

/// Shows some of the rows, with buttons for the others. The overview links to the page of that ID instead.
function table(id, titles, rows, cells, total = rows.length) {
  const size = page === "overview" ? OVERVIEW_ROWS : ROWS;
  const first = Math.max(0, Math.min(firstRows.get(id) ?? 0, (Math.ceil(rows.length / size) - 1) * size));
  const some = rows.slice(first, first + size);
  if (!changed(id, some, first, total, titles, mayChange, Math.floor(store.at_ms / 60000))) return;
  const turn = (text, to) => make("button", { type: "button", disabled: to < 0 || to >= total, onclick: () => { firstRows.set(id, to); show(); } }, text);
  const pager = page === "overview" ? [make("a", { href: `#${id}` }, `Show all ${total.toLocaleString()}`)]
    : [turn("Previous", first - size), turn("Next", first + size), `${first + 1} to ${first + some.length} of ${total.toLocaleString()}`];
  $(id).replaceChildren(some.length ? tableOf(titles, some, cells) : make("p", { className: "dim" }, "None."), total > some.length ? make("div", { className: "pager" }, ...pager) : "");
}

const rejectsAppends = (topic) => topic.failed > 0 || topic.is_full;
const isInternal = (name) => store.topics.some((topic) => topic.is_internal && topic.topic === name);

function topicRemark(topic) {
  if (topic.failed) return make("span", { className: "bad" }, ` rejects appends in ${topic.failed} of ${topic.ranges} partitions`);
  if (topic.is_full) return make("span", { className: "bad" }, " full: rejects appends");
  return topic.is_internal ? make("span", { className: "dim internal" }, " internal") : null;
}

/// Topics that reject appends come first. Other internal ones come last, and the overview shows them only in a search.
function topics() {
  const rank = (topic) => (rejectsAppends(topic) ? 0 : topic.is_internal ? 2 : 1);
  const all = matching("filter", store.topics, ({ topic, policy }) => `${topic} ${policy ?? ""}`);
  all.sort((one, other) => rank(one) - rank(other) || other.bytes - one.bytes);
  const found = page === "overview" && !$("filter").value.trim() ? all.filter((topic) => rank(topic) < 2) : all;
  table("topics", ["Topic", "Policy", "#Partitions", "#Size", "Retention", "Expiry", "#Next expiry"], found, (topic) => [
    make("td", {}, topicLink(topic.topic), topicRemark(topic)),
    make("td", { className: topic.is_undefined ? "bad" : topic.policy ? "" : "dim" }, make("span", {}, topic.is_undefined ? `${named(topic.policy)}: undefined` : named(topic.policy ?? "global values"))),
    numberCell("Partitions", topic.ranges),
    make("td", { className: "number" }, bytes(topic.bytes), remoteOnly(topic) ? make("div", { className: "dim" }, `${bytes(remoteOnly(topic))} remote`) : null),
    make("td", { data: "Retention" }, make("span", { title: retentionText(topic) }, retentionText(topic))),
    make("td", { className: "whole" }, topic.forecast ? expiryBar(expected(topic)) : "no sweeper"),
    make("td", { className: "number", data: "Next expiry" }, nextExpiry(topic))], all.length);
}

function groupTable(id, rows, total) {
  table(id, ["Group", "#Members", "#Partitions", "#Total lag"], rows, (row) => [make("td", {}, groupLink(row.group)),
    numberCell("Members", row.members), numberCell("Partitions", row.partitions), numberCell("Total lag", row.lag)], total);
}

const LAG_TITLES = ["Topic", "#Partition", "#Committed", "#Lag", "#Expired unread"];
const lagCells = (row) => [make("td", { data: "Topic" }, make("span", {}, topicLink(row.topic))), numberCell("Partition", row.partition),
  numberCell("Committed", row.uncommitted ? null : row.committed), numberCell("Lag", row.lag), numberCell("Expired unread", row.expired)];

function facts(pairs) {
  return make("dl", { className: "facts" }, ...pairs.flatMap(([name, value]) => [make("dt", {}, name), make("dd", {}, value)]));
}

function budgetText({ exceeded_by, exceeded_seconds }) {
  const totals = Object.entries(exceeded_seconds).filter(([, seconds]) => seconds).map(([work, seconds]) => `${work} ${seconds} s`);
  const now = exceeded_by ? `exceeded by ${exceeded_by}` : "kept";
  return totals.length ? `${now} (exceeded since the start: ${totals.join(", ")})` : now;
}

/** The write totals of the last minute, oldest first. */
const writeTotals = [];

/** Bytes written per byte appended: in the last minute, or since the start if too little was appended in it. */
function amplificationText({ appended_bytes: appended, journal_bytes, direct_bytes, write_back_bytes, spill_bytes }) {
  const written = journal_bytes + direct_bytes + write_back_bytes + spill_bytes;
  writeTotals.push({ at: store.at_ms, appended, written });
  while (writeTotals[0].at < store.at_ms - 60000 || writeTotals[0].appended > appended) writeTotals.shift();
  const [first] = writeTotals;
  if (appended - first.appended >= 1 << 20) return `${((written - first.written) / (appended - first.appended)).toFixed(2)} lately`;
  return appended ? `${(written / appended).toFixed(2)} since the start` : "no appends yet";
}

function diskSpace() {
  const { room: { free, total, marks, stage }, governor, reclaim, budget, writes } = store;
  const latency = budgetText(budget);
  const amplification = amplificationText(writes);
  const spare = `${bytes(store.spare_bytes)}, ${count(store.spare_files, "file")} ready for reuse`;
  const quarantine = `${bytes(store.trash_bytes)}, ${count(store.orphans_in_all, "orphan")}`;
  if (!changed("room", free, total, stage, governor, reclaim, latency, writes.route, amplification, spare, quarantine)) return;
  const bar = make("div", { className: "strip" }, ...[["used", total - free], ["free", free]].map(([className, size]) => {
    const part = make("i", { className });
    part.style.flexGrow = size;
    return part;
  }));
  const rate = governor.rate ? `${governor.waiting ? "" : "was "}${bytes(governor.rate)}/s` : "no deletions yet";
  $("room").replaceChildren(total ? bar : "", facts([
    ["Free", total ? `${bytes(free)} of ${bytes(total)}` : "not measured yet"],
    ["Pressure", { calm: "none", soft: "soft: spare files are released", hard: "hard: appends are rejected" }[stage]],
    ["Soft threshold", marks.soft ? bytes(marks.soft) : "off"],
    ["Hard threshold", marks.hard ? bytes(marks.hard) : "off"],
    ["Spare pool", spare],
    ["Quarantine", quarantine],
    ["Write route", writes.route],
    ["Written per byte appended", amplification],
    ["Latency budget", latency],
    ["Deletion", governor.why],
    ["Deletion rate", rate],
    ["Not yet freed", reclaim.pending_bytes ? `${bytes(reclaim.pending_bytes)}, the oldest for ${time(reclaim.pending_age_ms)}` : "nothing"],
    ["Pending", `${count(governor.waiting, "file")}${governor.resting ? `, ${governor.resting} awaiting retry` : ""}`],
  ]));
}

function passes() {
  if (!changed("passes", store.passes, Math.floor(store.at_ms / 15000))) return;
  const open = new Set([...$("passes").querySelectorAll("details[open]")].map((details) => details.dataset.name));
  $("passes").replaceChildren(...store.passes.map((pass) => {
    const summary = pass.skipped ?? (pass.report[0] || "no report yet");
    const under = pass.under_way_since_ms ? `, running for ${time(store.at_ms - pass.under_way_since_ms)}` : "";
    return make("details", { data: pass.worker, open: open.has(pass.worker) },
      make("summary", {}, make("b", { className: pass.is_well ? "" : "bad" }, pass.worker), ` ${ago(pass.last_done_at_ms)}${under}`,
        make("div", { className: pass.skipped ? "bad" : "dim" }, ...prose(readable(summary)))),
      make("pre", {}, ...prose(readable(pass.report.join("\n")) || "No pass has completed yet.")));
  }));
  if (!store.passes.length) $("passes").textContent = "No sweeper is running, so data will not expire.";
}

async function restore(orphan, button) {
  button.disabled = true;
  try {
    await request(`orphans/${encodeURIComponent(orphan.uid)}/restore`, { method: "POST" });
    button.replaceWith("restored");
  } catch (error) {
    button.after(make("div", { className: "bad", role: "alert" }, ...prose(error.message)));
    button.disabled = false;
  }
}

/// A node with one drive shows no table.
function drives() {
  if (!changed("drives", store.drives)) return;
  const cells = (drive) => [make("td", {}, `${drive.number}: ${visible(drive.path)}`), make("td", { data: "Status" },
    drive.status === "offline" ? make("strong", { className: "bad" }, drive.status) : drive.status),
    numberCell("Partitions", drive.partitions), numberCell("Free", drive.total_bytes ? `${bytes(drive.free_bytes)} of ${bytes(drive.total_bytes)}` : "unknown"),
    numberCell("Appended", bytes(drive.appended_bytes)), numberCell("Recoveries", drive.recoveries)];
  const titles = ["Drive", "Status", "#Partitions", "#Free", "#Appended", "#Recoveries"];
  $("drives").replaceChildren(...(store.drives.length > 1 ? [make("h2", {}, "Drives"), tableOf(titles, store.drives, cells)] : []));
}

function orphans() {
  table("orphans", ["Directory", "#Size", "Quarantined", "Deletion", ""], store.orphans, (orphan) => {
    const button = make("button", { type: "button", onclick: () => restore(orphan, button) }, "Restore");
    return [make("td", {}, orphan.name), numberCell("Size", orphan.bytes === null ? "unknown" : bytes(orphan.bytes)),
      make("td", { data: "Quarantined" }, ago(orphan.since_ms)), make("td", { data: "Deletion" }, ahead(orphan.until_ms)), make("td", {}, mayChange ? button : "")];
  });
}

function value(kind, of, absent) {
  if (of === undefined) return make("span", { className: "inherit" }, absent);
  if (of === null) return make("span", { className: "off" }, "off");
  return { time, bytes }[kind]?.(of) ?? String(of);
}

function policies() {
  const used = FIELDS.filter(([field], at) => at < 4 || [store.global, ...store.policies.map((policy) => policy.fields)].some((fields) => field in fields));
  const global = { name: "global values", fields: store.global };
  const internal = new Set(store.topics.filter((topic) => topic.is_internal).map((topic) => `topic:${topic.topic}`));
  const found = matching("policy-filter", store.policies, (policy) => policy.name);
  const rows = [global, ...found.sort((one, other) => internal.has(one.name) - internal.has(other.name))];
  table("policies", ["Policy", "#Topics", ...used.map(([, title]) => title), ""], rows, (policy) => [
    make("td", {}, make("b", {}, named(policy.name)), internal.has(policy.name) ? make("span", { className: "dim internal" }, " internal") : null), numberCell("Topics", policy.topics),
    ...used.map(([field, title, kind]) => make("td", { data: title, className: "whole" }, value(kind, policy.fields[field], policy === global ? "default" : "inherits"))),
    make("td", {}, mayChange && policy !== global ? make("button", { type: "button", onclick: () => edit(policy.name) }, "Edit") : "")]);
}

/// Formats a number in the largest unit that divides it.
function spelled(number, kind) {
  const units = kind === "time" ? TIMES : SIZES;
  const unit = units.find((name) => number % UNITS[name] === 0 && number >= UNITS[name]) ?? units.at(-1);
  return `${number / UNITS[unit]} ${unit}`;
}

const alertsOf = (severity) => store.alerts.filter((alert) => alert.severity === severity);

function alertItem({ severity, message }) {
  const label = { critical: "Critical", warning: "Warning" }[severity];
  const text = prose(message.includes("Clock hold") ? readable(message) : message);
  return make("li", { className: severity, tabIndex: 0 }, make("span", {}, ...(label ? [make("b", {}, label), " "] : []), ...text));
}

function fold(id, title, alerts) {
  $(id).hidden = !alerts.length;
  $(id).replaceChildren(make("summary", {}, title), make("ul", {}, ...alerts.map(alertItem)));
}

/// Shows one alert of each critical kind, and of other kinds while there is space. The rest and the notes are folded.
function warn() {
  if (!changed("warnings", store.alerts)) return;
  const first = [], rest = [], notes = alertsOf("note");
  for (const alert of [...alertsOf("critical"), ...alertsOf("warning")]) {
    const fits = alert.severity === "critical" || first.length < WARNINGS;
    (fits && first.every(({ code }) => code !== alert.code) ? first : rest).push(alert);
  }
  $("warnings").replaceChildren(...first.map(alertItem));
  const critical = rest.filter((alert) => alert.severity === "critical").length;
  fold("more-warnings", `${rest.length.toLocaleString()} more${critical ? `, ${critical.toLocaleString()} of them critical` : ""}`, rest);
  fold("notes", `${count(notes.length, "note")} about this setup`, notes);
}

/// The header is red for what fails now, and amber for warnings. Notes do not count.
function health() {
  const unhealthy = store.passes.filter((pass) => !pass.is_well).map((pass) => pass.worker);
  const rejecting = store.topics.filter(rejectsAppends).length;
  const critical = alertsOf("critical").length, warnings = alertsOf("warning").length;
  const failures = [
    store.room.stage === "hard" && "appends are rejected",
    store.damaged && "corruption detected: run `strandline verify`",
    rejecting && `${count(rejecting, "topic")} rejecting appends`,
    unhealthy.length && `unhealthy: ${unhealthy.join(", ")}`,
    critical && count(critical, "critical problem"),
  ].filter(Boolean);
  const concerns = [
    store.budget.exceeded_by && `latency budget exceeded by ${store.budget.exceeded_by}`,
    warnings && count(warnings, "warning"),
  ].filter(Boolean);
  $("state").className = failures.length ? "bad" : concerns.length ? "warning" : "good";
  $("state").replaceChildren(...prose(`${[...failures, ...concerns].join("; ") || "Healthy"} at ${clock(store.at_ms)}`));
}
