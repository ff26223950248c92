// Consumer groups, their lag and the jobs of their workers.

function groupTable(id, rows, more) {
  table(id, ["Group", "#Members", "#Partitions", "#Total lag"], rows, (row) => [make("td", {}, groupLink(row.group)),
    numberCell("Members", row.members), numberCell("Partitions", row.partitions), numberCell("Total lag", row.lag)], more);
}

const LAG_TITLES = ["Topic", "#Partition", "#Committed", "#Lag", "#Expired unread"];
const lagCells = (row) => [make("td", { data: "Topic" }, make("span", {}, topicLink(row.topic))), numberCell("Partition", row.partition),
  numberCell("Committed", row.uncommitted ? null : row.committed), numberCell("Lag", row.lag), numberCell("Expired unread", row.expired)];

const ofMatchingGroups = (rows) => matching("group-filter", rows, (row) => row.group);

function largestGroups() {
  groupTable("groups", store.groups, store.groups_in_all > OVERVIEW_ROWS && `Show all ${count(store.groups_in_all, "group")}`);
}

/// The server applies the filter too, since it sends only the largest lags.
function allGroups({ groups, partitions, partitions_in_all: total }) {
  groupTable("groups", ofMatchingGroups(groups));
  table("consumers", ["Group", ...LAG_TITLES], ofMatchingGroups(partitions), (row) => [make("td", {}, groupLink(row.group)), ...lagCells(row)]);
  say("more-consumers", total > partitions.length && `These are the largest of ${total.toLocaleString()}. A group's page has all of its partitions.`);
}

function lagGap() {
  for (const part of document.querySelectorAll(".lag-gap")) part.textContent = store.lag_gap ?? "";
}

/// The queues that have workers, the oldest job first.
function jobs() {
  const rows = page === "overview" ? store.queues.slice(0, OVERVIEW_ROWS) : ofMatchingGroups(store.queues);
  if (!changed("jobs", rows, store.queues.length)) return;
  const titles = ["Queue", "Group", "#Waiting", "#In flight", "#Delayed", "#Dead", "#Oldest"];
  const cells = (row) => [make("td", {}, topicLink(row.queue)), make("td", { data: "Group" }, groupLink(row.group)),
    numberCell("Waiting", row.waiting), numberCell("In flight", row.in_flight), numberCell("Delayed", row.delayed),
    numberCell("Dead", row.dead), numberCell("Oldest", row.oldest_ms === null ? null : time(row.oldest_ms))];
  const more = page === "overview" && store.queues.length > rows.length ? make("div", { className: "pager" }, make("a", { href: "#groups" }, "Show more")) : "";
  $("jobs").replaceChildren(...(rows.length ? [make("h2", {}, "Jobs of workers"), tableOf(titles, rows, cells), more] : []));
}

function groupPage(detail) {
  table("members", ["Member", "Client", "Host"], detail.members, (member) => [member.id, member.client, member.host].map((text) => make("td", {}, named(text))));
  table("lags", LAG_TITLES, detail.partitions, lagCells);
}
