// A topic's page: its policy, partitions, settings, groups and records.

/// Where a value comes from, apart from a policy, a settings file or a variable.
const ORIGINS = { global: "global values", hold: "the retention hold", queue: "a queue inherits no limits", unresolved_backstop: "the backstop" };
const MANAGERS = {
  node: "The node keeps its own state in this topic, and manages its policy.",
  cluster: "This topic belongs to the cluster. Change its policy through the cluster, and not on one member.",
};

/// A response to any but the latest request for records is dropped.
let latestRead = 0;

/// Says how full a queue is, and which group it waits for.
function queueLine({ backlog_max_bytes: limit, has_groups: hasGroups, backlog }) {
  const fullness = limit === null ? "This queue has no backlog limit."
    : backlog ? `This queue is ${Math.floor(backlog.ratio * 100)}% full: its limit is ${exact(limit, "bytes")} per partition.`
      : `This queue's backlog limit is ${exact(limit, "bytes")} per partition.`;
  const holder = backlog?.group != null ? ["It waits for group ", groupLink(backlog.group), `, which has ${bytes(backlog.bytes)} to read.`]
    : [hasGroups ? "No records are known to wait for a group." : "It has no consumer group, so nothing counts as consumed."];
  return make("span", { className: backlog?.ratio >= 1 ? "bad" : backlog?.trouble ? "off" : "" }, `${fullness} `, ...holder, backlog?.trouble ? ` Warning: ${backlog.trouble}.` : null);
}

/// What becomes of data whose policy is undefined.
function backstopText() {
  const limit = store.backstop_max_age_ms;
  return limit === null ? "nothing expires" : `only the backstop deletes what is older than ${exact(limit, "time")}`;
}

function bindingLine({ topic, policy, undefined: isUndefined }) {
  const manager = store.topics.find((other) => other.topic === topic)?.managed_by;
  if (!changed("binding", policy, isUndefined, manager, mayChange, store.backstop_max_age_ms, isHeld())) return;
  const name = make("b", {}, named(policy ?? ""));
  const text = isUndefined ? ["Its policy ", name, ` is undefined, so its data is being kept: ${backstopText()}.`]
    : policy === null ? ["It is bound to no policy, so the global values apply."] : ["It is bound to policy ", name, "."];
  if (isHeld()) text.push(` Retention is on hold, so nothing expires until policy ${HOLD} is deleted.`);
  const actions = manager ? [hint(MANAGERS[manager])] : !mayChange ? [hint("Changing that needs an administrator's token.")] : [
    policy !== null && button(isUndefined ? "Define policy" : "Edit policy", () => (isUndefined ? createPolicy(policy) : editPolicy(policy)), { id: "edit-policy" }),
    button(policy === null ? "Bind to a policy" : "Bind to another", () => bindTopic(topic, policy), { id: "bind" }),
    policy !== null && button("Unbind", () => unbindTopic(topic), { id: "unbind" }),
  ];
  $("binding").replaceChildren(make("p", { className: isUndefined ? "off" : "" }, ...text), ...actions.filter(Boolean));
}

function settings({ fields, policy, undefined: isUndefined }) {
  // Under an undefined policy, the other values do nothing.
  const rows = isUndefined ? fields.filter((row) => row.field === "retention.max_age_ms") : fields;
  const origin = (row) => (row.origin === "policy" ? `policy ${named(policy)}`
    : row.origin === "unresolved_backstop" && row.value === null ? "the policy is undefined" : ORIGINS[row.origin] ?? row.origin);
  table("settings", ["Setting", "Value", "From"], rows.map((row) => ({ ...row, origin: origin(row) })), (row) => [
    make("td", { title: row.field }, aboutField(row.field)[1]), make("td", {}, fieldValue(row.field, row.value)), make("td", { className: "dim" }, row.origin)]);
}

function partitionCells(row) {
  if (row.is_offline) return [make("td", {}, row.partition), make("td", { colSpan: 4, className: "bad" }, "Its drive is offline.")];
  return [make("td", {}, row.partition, row.failed && make("div", { className: "bad" }, ...prose(row.failed))), numberCell("Start", row.start),
    numberCell("End", row.end), numberCell("Segments", row.segments), numberCell("Size", bytes(row.bytes))];
}

function topicPage(detail) {
  if (changed("queue", detail.queue)) $("queue").replaceChildren(...(detail.queue ? [queueLine(detail.queue)] : []));
  bindingLine(detail.settings);
  table("partitions", ["Partition", "#Start", "#End", "#Segments", "#Size"], detail.partitions, partitionCells);
  settings(detail.settings);
  groupTable("readers", detail.groups);
  $("browse").hidden = !mayChange;
  $("no-records").hidden = mayChange;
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
    const query = new URLSearchParams({ topic: subject, partition, ...(from && { from }) });
    const { records, next } = (await request(`records?${query}`, { timeoutMs: POLL_TIMEOUT_MS })).data;
    parts = [records.length ? tableOf(["#Offset", "#Time", "Key", "Value", "Headers"], records, recordCells) : `There are no records from offset ${next} on.`,
      make("div", { className: "pager" }, button("Next", () => readRecords(partition, String(next))))];
  } catch (error) {
    parts = [make("p", { className: "bad", role: "alert" }, ...prose(error.message))];
  }
  if (number === latestRead) $("records").replaceChildren(...parts);
}

$("browse").onsubmit = (event) => {
  event.preventDefault();
  readRecords($("partition").value, $("from").value.trim());
};
