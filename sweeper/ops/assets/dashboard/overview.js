// The overview's tiles, and its tables of drives and replicas.

function figures() {
  const last = store.beats.at(-1), { remote } = store, online = store.drives.filter((drive) => drive.status !== "offline");
  const ofDrives = (field) => online.reduce((all, drive) => all + drive[field], 0);
  const room = store.drives.length > 1 ? { ...store.room, free: ofDrives("free_bytes"), total: ofDrives("total_bytes") } : store.room;
  const figure = (name, value, more, bad) => make("div", { className: "figure" }, make("small", {}, name),
    make("strong", { className: bad ? "bad" : "" }, value), make("small", {}, more));
  const own = store.topics.filter((topic) => !topic.is_internal);
  const sum = (what) => own.reduce((total, topic) => total + topic[what], 0);
  const isFull = room.stage === "hard" || store.drives.some((drive) => drive.status === "full");
  const busy = last?.commits > 0;
  const rate = store.throughput.at(-1), isCounted = rate?.bytes_out != null;
  $("figures").classList.toggle("tiered", Boolean(remote));
  $("figures").replaceChildren(
    figure("Throughput in", rate ? `${bytes(rate.bytes_in)}/s` : "—", rate ? `${count(rate.records_in, "record")}/s` : "not sampled yet"),
    figure("Throughput out", isCounted ? `${bytes(rate.bytes_out)}/s` : "—", isCounted ? "to consumers" : rate ? "not reported" : "not sampled yet"),
    figure("Commit latency, p99", busy ? latency(last.p99_us) : last ? "no appends" : "—", busy ? `p50 ${latency(last.p50_us)}` : last ? "in the latest sample" : "not sampled yet"),
    figure("Topic data", bytes(sum("bytes")), `${count(own.length, "topic")}, without ${sum("offline") ? "offline drives" : "internal ones"}`),
    figure("Free space", room.total ? bytes(room.free) : "unknown", room.total ? `of ${bytes(room.total)}` : "not measured yet", isFull),
    figure("Backup age", store.backup_age_ms == null ? "no backup" : time(store.backup_age_ms), store.backup_age_ms == null ? "none was attempted" : "since the last complete one", store.backup_age_ms > 36 * 3600e3),
    ...(remote ? [
      figure("In the bucket", bytes(remote.uploaded_bytes), `${bytes(remote.remote_only_bytes)} only there${remote.is_read_only ? ", read-only" : ""}`),
      figure("Upload backlog", bytes(remote.backlog_bytes), remote.backlog_bytes ? `oldest ${time(remote.backlog_age_ms)}` : "all sealed data is uploaded", remote.error),
    ] : []),
  );
}

/// A node with one drive shows no table.
function drives() {
  if (!changed("drives", store.drives)) return;
  const cells = (drive) => [make("td", {}, `${drive.number}: ${visible(drive.path)}`), make("td", { data: "Status" },
    ["offline", "full"].includes(drive.status) ? make("strong", { className: "bad" }, drive.status) : drive.status),
    numberCell("Partitions", drive.partitions), numberCell("Free", drive.total_bytes ? `${bytes(drive.free_bytes)} of ${bytes(drive.total_bytes)}` : "unknown"),
    numberCell("Appended", bytes(drive.appended_bytes)), numberCell("Recoveries", drive.recoveries)];
  const titles = ["Drive", "Status", "#Partitions", "#Free", "#Appended", "#Recoveries"];
  $("drives").replaceChildren(...(store.drives.length > 1 ? [make("h2", {}, "Drives"), tableOf(titles, store.drives, cells)] : []));
}

/// The overview shows the first few partitions, and internal ones only if they are in trouble.
function shownReplicas() {
  if (page === "overview") {
    const matters = (row) => row.in_conflict || row.stalled || row.recopying || row.damaged || !isInternal(row.topic);
    return store.replication.filter(matters).slice(0, OVERVIEW_ROWS);
  }
  const found = new Set(matchingTopics().map(({ topic }) => topic));
  return store.replication.filter((row) => found.has(row.topic));
}

function replication() {
  const rows = shownReplicas(), total = store.replicated_in_all;
  if (!changed("replication", rows, total, page)) return;
  const lag = (replica) => make("div", {},
    `Node ${replica.node}: ${replica.lag.toLocaleString()} behind, ${(replica.lag_ms / 1000).toFixed(1)} s${replica.in_sync ? "" : ", not in sync"}`);
  const role = (row) => `${row.role}${row.leader === null ? "" : ` of node ${row.leader}`}${row.recopying ? ", recopying" : ""}`;
  const trouble = (row) => (row.in_conflict || row.stalled ? make("div", { className: "bad" }, row.in_conflict ? "in conflict" : "stalled") : "");
  const cells = (row) => [make("td", {}, topicLink(row.topic)), numberCell("Partition", row.partition), make("td", { data: "Role" }, role(row), trouble(row)),
    numberCell("Epoch", row.epoch), numberCell("Watermark", row.high_watermark), numberCell("End", row.end), make("td", { data: "Replicas" }, ...row.replicas.map(lag))];
  const titles = ["Topic", "#Partition", "Role", "#Epoch", "#Watermark", "#End", "Replicas"];
  const others = page === "overview" ? make("div", { className: "pager" }, make("a", { href: "#topics" }, "Show more"))
    : hint(`Run \`strandline replication list\` for all ${total.toLocaleString()} partitions.`);
  const more = total > rows.length ? others : "";
  // The filter may match a partition that the server did not send.
  const isShown = rows.length > 0 || (page !== "overview" && total > store.replication.length);
  $("replication").replaceChildren(...(isShown ? [make("h2", {}, "Replication"), rows.length ? tableOf(titles, rows, cells) : "", more] : []));
}
