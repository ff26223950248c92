// The audit log: who changed what, and when.

/// The server reads the whole log for each request.
const AUDIT_POLL_MS = 10000;
const AUDIT_TITLES = { range: "partition", uid: "orphan", before: "before offset", dropped: "earlier records lost:" };

const auditSkip = () => firstRows.get(rowKey("audit")) ?? 0;
const auditPath = () => `audit?${new URLSearchParams({ filter: $("audit-filter").value.trim(), skip: auditSkip() })}`;

function auditDetail([name, value]) {
  const title = AUDIT_TITLES[name] ?? name.replace(/_ms$/, "").replaceAll("_", " ");
  if (name === "topic") return make("div", {}, "topic ", topicLink(value));
  if (name === "fields") return make("div", { className: "dim" }, Object.entries(value).map((field) => fieldText(...field)).join(", ") || "no fields set");
  if (value === true) return make("div", {}, title);
  const text = name === "bytes" ? bytes(value) : name.endsWith("_ms") ? new Date(value).toLocaleString()
    : typeof value === "object" ? JSON.stringify(value) : named(String(value));
  return make("div", {}, `${title} `, make("b", {}, text));
}

function auditCells({ seq, time_ms: timeMs, event, actor, outcome, code, reason, policy, topic, ...others }) {
  const when = new Date(timeMs), why = reason?.replace(`${code}: `, "") ?? code;
  const subjects = Object.entries({ topic, policy, ...others }).filter(([, value]) => value !== undefined);
  return [
    make("td", { className: "unbroken", title: when.toJSON() }, when.toLocaleString([], { dateStyle: "medium", timeStyle: "medium" })),
    make("td", { data: "Who" }, named(actor ?? "")), make("td", { className: "unbroken" }, String(event).replaceAll("_", " ")),
    make("td", { className: "whole" }, ...subjects.map(auditDetail)),
    make("td", { className: "whole" }, make("span", { className: outcome === "done" ? "unbroken" : "unbroken bad" }, outcome), why ? hint(why) : null),
  ];
}

function auditPage({ records, total, warnings }) {
  say("audit-warnings", warnings.length && `Some records may be missing: ${warnings.join("; ")}`);
  if (!changed("audit", records, total)) return;
  const turnTo = (row) => {
    firstRows.set(rowKey("audit"), row);
    details.poll();
  };
  const rows = records.length ? tableOf(["When", "Who", "What", "Details", "Outcome"], records, auditCells) : make("p", { className: "dim" }, "None.");
  $("audit").replaceChildren(rows, pager(auditSkip(), records.length, total, turnTo));
}
