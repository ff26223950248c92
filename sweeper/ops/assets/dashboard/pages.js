// Chooses the page that the address names, and keeps its data current.

/// How often the header checks the age of the data.
const TICK_MS = 500;
/// How long typing must pause before the server gets a filter.
const TYPING_MS = 200;

/// Each page's parts. Those of a page with a `path` get its response.
const PAGES = new Map(Object.entries({
  overview: { parts: [warn, figures, drives, replication, jobs, throughput, latencyChart, topics, largestGroups, lagGap] },
  topics: { parts: [topics, replication] },
  groups: { parts: [allGroups, jobs, lagGap], path: () => `overview/groups?${new URLSearchParams({ filter: $("group-filter").value.trim() })}` },
  policies: { parts: [policies] },
  storage: { parts: [diskSpace, passes, orphans] },
  audit: { parts: [auditPage], path: auditPath, everyMs: AUDIT_POLL_MS },
  topic: { parts: [topicPage, lagGap], path: () => `overview/topic?name=${encodeURIComponent(subject)}` },
  group: { parts: [groupPage, lagGap], path: () => `overview/group?name=${encodeURIComponent(subject)}` },
}));

/// The page, and its topic or group.
let page = "overview", subject = "";
/// The feeds of the overview and of the page's own route. Both are null while nobody is signed in.
let overview = null, details = null;
/// The latest overview, and whether the token is an administrator's.
let store = null, mayChange = false;
/// Where to scroll once the page is drawn.
let pendingScroll = null;
let typingTimer = 0;

function show() {
  showState();
  if (!store) return;
  const { parts, path } = PAGES.get(page), failure = details?.failure;
  if (changed("subject", page, subject)) $("subject").textContent = page === "topic" ? `Topic ${visible(subject)}` : `Group ${named(subject)}`;
  say("unavailable", failure?.status === 403 ? "This page needs an administrator's token." : failure?.status && failure.message);
  if (path && !details?.data) return;
  for (const part of parts) part(details?.data);
  if (pendingScroll !== null) scrollTo(0, pendingScroll);
  pendingScroll = null;
}

function takeOverview({ data, headers, failure }) {
  if (!failure) {
    if (!store) requestAnimationFrame(() => performance.mark("shown"));
    store = data;
    mayChange = headers.get("strandline-role") === "administrator";
    $("role").textContent = mayChange ? "Administrator" : "Read-only";
    $("entry").hidden = true;
    $("all").hidden = false;
  }
  show();
}

function takeDetails(feed) {
  if (feed.failure?.status) {
    feed.data = null;
    erase(".detail");
  }
  show();
}

function pollDetails() {
  const { path, everyMs } = PAGES.get(page);
  details?.stop();
  details = overview && path ? new Feed(path, takeDetails, everyMs) : null;
  details?.poll();
}

function startPolling() {
  overview?.stop();
  overview = new Feed(() => "overview", takeOverview);
  store = null;
  // What is drawn may be stale, or more than the new token may see.
  $("all").hidden = true;
  $("account").hidden = false;
  overview.poll();
  pollDetails();
  showState();
}

function stopPolling() {
  overview?.stop();
  details?.stop();
  overview = details = store = null;
  mayChange = false;
  latestRead++;
}

function refresh() {
  overview?.poll();
  details?.poll();
}

function navigate() {
  const address = new URLSearchParams(location.hash.slice(1)), token = address.get("token");
  if (token !== null) {
    address.delete("token");
    history.replaceState(null, "", location.pathname + (address.size ? `#${address}` : ""));
  }
  [page, subject] = [...address].find(([name]) => PAGES.has(name)) ?? ["overview", ""];
  latestRead++;
  if (draft?.step !== "saving") dismissDialog();
  erase(".detail, #notice");
  $("browse").reset();
  $("all").className = page;
  for (const part of document.querySelectorAll("[data-page]")) part.hidden = !part.dataset.page.split(" ").includes(page);
  for (const tab of document.querySelectorAll("nav a")) tab.ariaCurrent = (tab.hash || "#overview").startsWith(`#${page}`) ? "page" : null;
  pendingScroll = history.state?.scrollY ?? 0;

  const stored = sessionStorage.getItem(TOKEN);
  if (token !== null || (stored && !overview)) signIn(token ?? stored);
  else if (overview) pollDetails();
  else signOut($("entry-problem").textContent);
  show();
}

function filterChanged() {
  for (const key of firstRows.keys()) if (key.startsWith(rowKey(""))) firstRows.delete(key);
  show();
  clearTimeout(typingTimer);
  typingTimer = setTimeout(() => details?.poll(), TYPING_MS);
}

for (const filter of document.querySelectorAll("[type=search]")) filter.oninput = filterChanged;
// The browser would restore the position before the page's data has arrived.
history.scrollRestoration = "manual";
document.addEventListener("click", ({ target }) => { if (target.closest("a")) history.replaceState({ scrollY }, ""); });
document.addEventListener("visibilitychange", () => {
  showState();
  if (!document.hidden) refresh();
});
addEventListener("resize", show);
addEventListener("hashchange", navigate);
setInterval(showState, TICK_MS);
navigate();
