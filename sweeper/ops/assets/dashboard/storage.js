// The Storage page: disk space, background jobs and quarantined orphans.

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

async function restore(orphan, pressed) {
  pressed.disabled = true;
  try {
    await request(`orphans/${encodeURIComponent(orphan.uid)}/restore`, { method: "POST", timeoutMs: CHANGE_TIMEOUT_MS });
    pressed.replaceWith("restored");
  } catch (error) {
    pressed.after(make("div", { className: "bad", role: "alert" }, ...prose(error.message)));
    pressed.disabled = false;
  }
}

function orphans() {
  table("orphans", ["Directory", "#Size", "Quarantined", "Deletion", ""], store.orphans, (orphan) => {
    const restoring = button("Restore", () => restore(orphan, restoring));
    return [make("td", {}, orphan.name), numberCell("Size", orphan.bytes === null ? "unknown" : bytes(orphan.bytes)),
      make("td", { data: "Quarantined" }, ago(orphan.since_ms)), make("td", { data: "Deletion" }, ahead(orphan.until_ms)), make("td", {}, mayChange ? restoring : "")];
  });
  say("more-orphans", store.orphans_in_all > store.orphans.length && `Run \`strandline orphans list\` for all ${store.orphans_in_all.toLocaleString()}.`);
}
