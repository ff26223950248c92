// Chooses the page that the address names, loads its data and keeps it current.

/// The topic or group of this page, and the page's own response.
let subject = "", detail = null;
/// A response to any but the latest request is dropped.
let latestRefresh = 0, latestRead = 0, timer = 0;

const PAGES = new Map(Object.entries({
  overview: { parts: [warn, figures, drives, replication, jobs, throughput, latencyChart, topics, () => groupTable("groups", store.groups, store.groups_in_all)] },
  topics: { parts: [topics, replication] },
  groups: { parts: [allGroups, jobs], path: () => "groups" },
  policies: { parts: [policies] },
  storage: { parts: [diskSpace, passes, orphans] },
  topic: { parts: [topicPage], path: () => `overview/topic?name=${encodeURIComponent(subject)}` },
  group: { parts: [groupPage], path: () => `overview/group?name=${encodeURIComponent(subject)}` },
}));

function allGroups() {
  groupTable("groups", matching("group-filter", detail, (row) => row.group));
  table("consumers", ["Group", ...LAG_TITLES], store.consumers, (row) => [make("td", {}, groupLink(row.group)), ...lagCells(row)]);
}

/// The queues that have workers, the oldest job first.
function jobs() {
  const rows = page === "overview" ? store.queues.slice(0, OVERVIEW_ROWS) : store.queues;
  if (!changed("jobs", rows)) return;
  const titles = ["Queue", "Group", "#Waiting", "#In flight", "#Delayed", "#Dead", "#Oldest"];
  const cells = (row) => [make("td", {}, topicLink(row.queue)), make("td", { data: "Group" }, groupLink(row.group)),
    numberCell("Waiting", row.waiting), numberCell("In flight", row.in_flight), numberCell("Delayed", row.delayed),
    numberCell("Dead", row.dead), numberCell("Oldest", row.oldest_ms === null ? null : time(row.oldest_ms))];
  $("jobs").replaceChildren(...(rows.length ? [make("h2", {}, "Jobs of workers"), tableOf(titles, rows, cells)] : []));
}

/// The overview shows the first few partitions, and internal ones only if they are in trouble.
function replication() {
  const { replication: all, replicated_in_all: total } = store;
  const matters = (row) => row.in_conflict || row.stalled || row.recopying || row.damaged || !isInternal(row.topic);
  const rows = page === "overview" ? all.filter(matters).slice(0, OVERVIEW_ROWS) : all;
  if (!changed("replication", rows, total)) return;
  const lag = (replica) => make("div", {},
    `Node ${replica.node}: ${replica.lag.toLocaleString()} behind, ${(replica.lag_ms / 1000).toFixed(1)} s${replica.in_sync ? "" : ", not in sync"}`);
  const role = (row) => `${row.role}${row.leader === null ? "" : ` of node ${row.leader}`}${row.recopying ? ", recopying" : ""}`;
  const trouble = (row) => (row.in_conflict || row.stalled ? make("div", { className: "bad" }, row.in_conflict ? "in conflict" : "stalled") : "");
  const cells = (row) => [make("td", {}, topicLink(row.topic)), numberCell("Partition", row.partition), make("td", { data: "Role" }, role(row), trouble(row)),
    numberCell("Epoch", row.epoch), numberCell("Watermark", row.high_watermark), numberCell("End", row.end), make("td", { data: "Replicas" }, ...row.replicas.map(lag))];
  const titles = ["Topic", "#Partition", "Role", "#Epoch", "#Watermark", "#End", "Replicas"];
  const hint = page === "overview" ? make("div", { className: "pager" }, make("a", { href: "#topics" }, "Show more"))
    : make("p", { className: "hint" }, ...prose(`Run \`strandline replication list\` for all ${total.toLocaleString()} partitions.`));
  const more = total > rows.length ? hint : "";
  $("replication").replaceChildren(...(rows.length ? [make("h2", {}, "Replication"), tableOf(titles, rows, cells), more] : []));
}

/// Says how full a queue is, and which group it waits for.
function queueLine({ backlog_max_bytes: limit, has_groups: hasGroups, backlog }) {
  const fullness = limit === null ? "This queue has no backlog limit."
    : backlog ? `This queue is ${Math.floor(backlog.ratio * 100)}% full: its limit is ${bytes(limit)} per partition.`
      : `This queue's backlog limit is ${bytes(limit)} per partition.`;
  const holder = backlog?.group != null ? ["It waits for group ", groupLink(backlog.group), `, which has ${bytes(backlog.bytes)} to read.`]
    : [hasGroups ? "No records are known to wait for a group." : "It has no consumer group, so nothing counts as consumed."];
  return make("span", { className: backlog?.ratio >= 1 ? "bad" : backlog?.trouble ? "off" : "" }, `${fullness} `, ...holder, backlog?.trouble ? ` Warning: ${backlog.trouble}.` : null);
}

function topicPage() {
  if (changed("queue", detail.queue)) $("queue").replaceChildren(...(detail.queue ? [queueLine(detail.queue)] : []));
  table("partitions", ["Partition", "#Start", "#End", "#Segments", "#Size"], detail.partitions, (row) => [
    make("td", {}, row.partition, row.failed && make("div", { className: "bad" }, ...prose(row.failed))), numberCell("Start", row.start),
    numberCell("End", row.end), numberCell("Segments", row.segments), numberCell("Size", bytes(row.bytes))]);
  const { fields, policy } = detail.settings;
  table("settings", ["Setting", "Value", "From"], fields, (row) => {
    const kind = FIELDS.find(([field]) => field === row.field)?.[2];
    return [make("td", {}, row.field), make("td", {}, typeof row.value === "number" && kind in SPELLINGS ? spelled(row.value, kind) : row.value ?? "off"),
      make("td", { className: "dim" }, row.origin === "policy" ? `policy ${named(policy)}` : row.origin)];
  });
  groupTable("readers", detail.groups);
  $("browse").hidden = !mayChange;
  $("no-records").hidden = mayChange;
}

function groupPage() {
  table("members", ["Member", "Client", "Host"], detail.members, (member) => [member.id, member.client, member.host].map((text) => make("td", {}, named(text))));
  table("lags", LAG_TITLES, detail.partitions, lagCells);
}

function recordCells(record) {
  if (record.unreadable) return [make("td", { colSpan: 5, className: "bad" }, ...prose(record.unreadable))];
  const inOrder = (content) => content.replace(/[\u202a-\u202e\u2066-\u2069]/g, visible);
  const text = (data, content) => make("td", { data }, content === null ? make("i", { className: "dim" }, "absent") : make("pre", {}, inOrder(content)));
  return [numberCell("Offset", String(record.offset)), numberCell("Time", record.timestamp_ms === null ? null : new Date(record.timestamp_ms).toJSON() ?? record.timestamp_ms),
    text("Key", record.key), text("Value", record.value), text("Headers", record.headers.map(([name, content]) => `${name}=${content ?? "(absent)"}`).join("\n"))];
}

async function readRecords(partition, from) {
  const number = ++latestRead;
  let parts;
  try {
    const { records, next } = await (await request(`records?${new URLSearchParams({ topic: subject, partition, ...(from && { from }) })}`)).json();
    parts = [records.length ? tableOf(["#Offset", "#Time", "Key", "Value", "Headers"], records, recordCells) : `There are no records from offset ${next} on.`,
      make("div", { className: "pager" }, make("button", { type: "button", onclick: () => readRecords(partition, String(next)) }, "Next"))];
  } catch (error) {
    parts = [make("p", { className: "bad", role: "alert" }, ...prose(error.message))];
  }
  if (number === latestRead) $("records").replaceChildren(...parts);
}

function clearDetails() {
  detail = null;
  shown.clear();
  document.querySelectorAll(".detail").forEach((part) => part.replaceChildren());
}

function show() {
  if (!store) return;
  const { parts, path } = PAGES.get(page);
  health();
  if (!path || detail) parts.forEach((part) => part());
}

function signIn(message) {
  $("state").textContent = message;
  $("all").hidden = true;
  $("entry").hidden = false;
  $("token").focus();
}

async function refresh() {
  clearTimeout(timer);
  if (!sessionStorage.getItem("strandline")) return signIn("Enter a token to sign in.");
  const number = ++latestRefresh, path = PAGES.get(page).path?.();
  const json = (answer) => answer.json();
  try {
    const answer = await request("overview");
    const [overview, own] = await Promise.all([json(answer), path && request(path).then(json).catch((error) => error)]);
    if (number !== latestRefresh) return;
    if (!store) requestAnimationFrame(() => performance.mark("shown"));
    mayChange = answer.headers.get("strandline-role") === "administrator";
    store = overview;
    detail = own;
    if (own instanceof Error) clearDetails();
    $("unavailable").hidden = !(own instanceof Error);
    $("unavailable").replaceChildren(...prose(own instanceof Error ? own.message : ""));
    $("entry").hidden = true;
    $("all").hidden = false;
    show();
  } catch (error) {
    if (number !== latestRefresh) return;
    $("state").className = "bad";
    if (error.status === 401) return signIn("Unknown token.");
    $("state").replaceChildren(...prose(store ? `No response since ${clock(store.at_ms)}: ${error.message}` : error.message));
  }
  timer = setTimeout(refresh, EVERY_MS);
}

function navigate() {
  const address = new URLSearchParams(location.hash.slice(1));
  if (address.get("token")) {
    sessionStorage.setItem("strandline", address.get("token"));
    address.delete("token");
    history.replaceState(null, "", location.pathname + (address.size ? `#${address}` : ""));
  }
  [page, subject] = [...address].find(([name]) => PAGES.has(name)) ?? ["overview", ""];
  latestRead++;
  firstRows.clear();
  clearDetails();
  $("browse").reset();
  $("all").className = page;
  $("subject").textContent = page === "topic" ? `Topic ${visible(subject)}` : `Group ${named(subject)}`;
  document.querySelectorAll("[data-page]").forEach((part) => { part.hidden = !part.dataset.page.split(" ").includes(page); });
  document.querySelectorAll("nav a").forEach((tab) => { tab.ariaCurrent = (tab.hash || "#overview").startsWith(`#${page}`) ? "page" : null; });
  show();
  scrollTo(0, 0);
  refresh();
}

$("entry").onsubmit = (event) => {
  event.preventDefault();
  sessionStorage.setItem("strandline", $("token").value.trim());
  refresh();
};
$("browse").onsubmit = (event) => {
  event.preventDefault();
  readRecords($("partition").value, $("from").value.trim());
};
document.querySelectorAll("[type=search]").forEach((filter) => { filter.oninput = () => { firstRows.clear(); show(); }; });
$("legend").append(...HORIZON.map(([name, when]) => make("li", {}, make("i", { className: name }), when)));
document.addEventListener("visibilitychange", () => (document.hidden ? clearTimeout(timer) : refresh()));
addEventListener("resize", show);
addEventListener("hashchange", navigate);
navigate();
