// The list of topics, with what limits each and when its data expires.

const HORIZON = [
  ["due", "now"], ["hour", "within an hour"], ["day", "within a day"], ["week", "within a week"], ["later", "later"],
  ["by_size", "at size limit"], ["consumed", "once consumed"], ["held", "held back"], ["stays", "never"],
];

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
  return next_ms <= store.at_ms ? "now" : `within ${time(next_ms - store.at_ms, Math.ceil)}`;
}

/// Names what deletes data next. A queue's limits do not wait for its groups.
function nextExpiry({ forecast, is_queue, max_age_ms: age, max_bytes: size }) {
  if (!forecast) return "—";
  if (forecast.due) return "now";
  if (!is_queue) return nextLimit(forecast) ?? "—";
  const limit = nextLimit(forecast) ?? (age?.value != null ? "at age limit" : size?.value != null ? "at size limit" : null);
  return limit ? `${limit}, even if unread` : "once consumed";
}

function retentionText({ is_undefined, max_age_ms: age, max_bytes: size, cleanup, is_queue, held_by, backlog_max_bytes: backlog, is_held }) {
  if (is_undefined) return age?.value != null ? `${exact(age.value, "time")}, by the backstop` : "all data is kept";
  if (cleanup === "compact") return "latest value per key";
  const consumed = is_queue && (held_by == null ? "until consumed" : `until ${named(held_by)} consumes it`);
  const parts = [consumed, age?.value != null ? exact(age.value, "time") : null, size?.value != null ? `${exact(size.value, "bytes")} per partition` : null];
  const limits = is_held ? "expiry is on hold" : parts.filter(Boolean).join(", or ");
  return [cleanup?.includes("compact") && "latest value per key", limits, backlog != null && `full at ${exact(backlog, "bytes")}`].filter(Boolean).join("; ") || "no limit";
}

const remoteOnly = ({ topic }) => store.remote?.topics[topic]?.remote_only_bytes;

const rejectsAppends = (topic) => topic.failed > 0 || topic.is_full;
const isInternal = (name) => store.topics.some((topic) => topic.is_internal && topic.topic === name);

function topicRemark(topic) {
  if (topic.offline) return make("span", { className: "bad" }, ` offline in ${topic.offline} of ${count(topic.ranges, "partition")}`);
  if (topic.failed) return make("span", { className: "bad" }, ` rejects appends in ${topic.failed} of ${count(topic.ranges, "partition")}`);
  if (topic.is_full) return make("span", { className: "bad" }, " full: rejects appends");
  return topic.is_internal ? make("span", { className: "dim internal" }, " internal") : null;
}

function topicSize({ bytes: size, offline, ranges }) {
  if (!offline) return bytes(size);
  return offline < ranges ? `at least ${bytes(size)}` : "unknown";
}

/// Internal topics are counted apart from the user's, wherever a number of topics is shown.
function topicCount(topics) {
  const internal = topics.filter((topic) => topic.is_internal).length;
  return count(topics.length - internal, "topic") + (internal ? ` and ${internal.toLocaleString()} internal` : "");
}

const policyText = ({ policy, is_undefined }) => (is_undefined ? `${named(policy)}: undefined` : named(policy ?? "global values"));
const matchingTopics = () => matching("filter", store.topics, (topic) => `${topic.topic} ${policyText(topic)}`);

/// Topics that reject appends come first. Other internal ones come last, and the overview shows them only in a search.
function topics() {
  const rank = (topic) => (rejectsAppends(topic) ? 0 : topic.is_internal ? 2 : 1);
  const is_held = isHeld();
  const all = matchingTopics().map((topic) => ({ ...topic, is_held }));
  all.sort((one, other) => rank(one) - rank(other) || other.bytes - one.bytes);
  const found = page === "overview" && !$("filter").value.trim() ? all.filter((topic) => rank(topic) < 2) : all;
  const more = all.length > Math.min(found.length, OVERVIEW_ROWS) && `Show all: ${topicCount(all)}`;
  say("topic-count", page === "topics" && topicCount(all));
  table("topics", ["Topic", "Policy", "#Partitions", "#Size", "Retention", "Expiry", "#Next expiry"], found, (topic) => [
    make("td", {}, topicLink(topic.topic), topicRemark(topic)),
    make("td", { className: topic.is_undefined ? "bad" : topic.policy ? "" : "dim" }, make("span", {}, policyText(topic))),
    numberCell("Partitions", topic.ranges),
    make("td", { className: "number" }, topicSize(topic), remoteOnly(topic) ? make("div", { className: "dim" }, `${bytes(remoteOnly(topic))} remote`) : null),
    make("td", { data: "Retention" }, make("span", { title: retentionText(topic) }, retentionText(topic))),
    make("td", { className: "whole" }, topic.forecast ? expiryBar(expected(topic)) : topic.offline ? "unknown" : "no sweeper"),
    make("td", { className: "number", data: "Next expiry" }, nextExpiry(topic))], more);
}

$("legend").append(...HORIZON.map(([name, when]) => make("li", {}, make("i", { className: name }), when)));
