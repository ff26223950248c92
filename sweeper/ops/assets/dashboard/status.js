// The header and the alerts. Nothing but `showState` says how the node is.

const WARNINGS = 3;

const alertsOf = (severity) => store.alerts.filter((alert) => alert.severity === severity);

function alertItem({ severity, code, message }) {
  const label = { critical: "Critical", warning: "Warning" }[severity];
  const text = prose(code === "retention" ? readable(message) : message);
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
  const text = `${[...failures, ...concerns].join("; ") || "Healthy"} at ${clock(store.at_ms)}`;
  return [failures.length ? "bad" : concerns.length ? "warning" : "good", text];
}

/// Why the page may not show the present, or null. A page's own error from the server is shown in place of its data.
function whyStale() {
  const failure = overview.failure ?? (details?.failure?.status ? null : details?.failure);
  if (failure) return failure.message;
  return overview.isLate || (details && !details.failure && details.isLate) ? "the server sends no new data" : null;
}

function state() {
  if (!overview) return ["", "Signed out"];
  const cause = whyStale();
  if (cause) return ["stale", store ? `Stale since ${clock(store.at_ms, "2-digit")}: ${cause}` : `No data: ${cause}`];
  return store ? health() : ["", "Loading…"];
}

function showState() {
  const [className, text] = state();
  $("state").className = className;
  document.body.classList.toggle("stale", className === "stale");
  say("state", text);
}
