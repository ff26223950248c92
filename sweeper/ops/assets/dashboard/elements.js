// Builds elements and tables. Data from the store is always inserted as text, never as markup.

const ROWS = 20, OVERVIEW_ROWS = 5;

const $ = (id) => document.getElementById(id);
/// The data from which each part was last drawn.
const shown = new Map();
/// The first row that each table shows, by address, so that going back finds a list where it was left.
const firstRows = new Map();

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

/// Whether a part's data differs from when it was last drawn. Skipping redraws keeps the page still while it is in use.
function changed(id, ...data) {
  const now = JSON.stringify(data);
  if (shown.get(id) === now) return false;
  shown.set(id, now);
  return true;
}

const button = (text, onclick, more) => make("button", { type: "button", onclick, ...more }, text);
const hint = (text) => make("p", { className: "hint" }, ...prose(text));
const list = (items) => make("ul", {}, ...items.map((item) => make("li", {}, ...prose(item))));
const numberCell = (data, value) => make("td", { className: "number", data }, value?.toLocaleString() ?? "—");

const link = (kind, name, text) => make("a", { href: `#${new URLSearchParams({ [kind]: name })}`, title: text }, text || make("i", {}, "(no name)"));
const topicLink = (name) => link("topic", name, visible(name));
const groupLink = (name) => link("group", name, named(name));
const matching = (id, rows, text) => rows.filter((row) => text(row).toLowerCase().includes($(id).value.trim().toLowerCase()));

/// A title that starts with # is that of a column of numbers.
function tableOf(titles, rows, cells) {
  const head = titles.map((title) => make("th", { className: title[0] === "#" ? "number" : "" }, title.replace("#", "")));
  return make("table", {}, make("thead", {}, make("tr", {}, ...head)), make("tbody", {}, ...rows.map((row) => make("tr", {}, ...cells(row)))));
}

const rowKey = (id) => `${location.hash} ${id}`;

/// The buttons that turn a table's pages, of which the current one has `length` rows from `first` on.
function pager(first, length, total, turnTo) {
  const turn = (text, to) => button(text, () => turnTo(to), { disabled: to < 0 || to >= total });
  const range = `${(first + 1).toLocaleString()} to ${(first + length).toLocaleString()} of ${total.toLocaleString()}`;
  return total > length ? make("div", { className: "pager" }, turn("Previous", first - ROWS), turn("Next", first + ROWS), range) : "";
}

/// Shows some of the rows, with buttons for the others. The overview has the link `more` to the page of that ID instead.
function table(id, titles, rows, cells, more) {
  const size = page === "overview" ? OVERVIEW_ROWS : ROWS;
  const first = Math.max(0, Math.min(firstRows.get(rowKey(id)) ?? 0, (Math.ceil(rows.length / size) - 1) * size));
  const some = rows.slice(first, first + size);
  if (!changed(id, some, first, rows.length, more, titles, mayChange, Math.floor(store.at_ms / 60000))) return;
  const turnTo = (row) => {
    firstRows.set(rowKey(id), row);
    show();
  };
  const others = page !== "overview" ? pager(first, some.length, rows.length, turnTo)
    : more ? make("div", { className: "pager" }, make("a", { href: `#${id}` }, more)) : "";
  $(id).replaceChildren(some.length ? tableOf(titles, some, cells) : make("p", { className: "dim" }, "None."), others);
}

/// Sets the text of a part, which is hidden while it has none.
function say(id, text) {
  if (changed(id, text)) $(id).replaceChildren(...(text ? prose(text) : []));
}

/// Empties the parts that the selector matches, and forgets what was drawn.
function erase(selector) {
  shown.clear();
  for (const part of document.querySelectorAll(selector)) part.replaceChildren();
}

function facts(pairs) {
  return make("dl", { className: "facts" }, ...pairs.flatMap(([name, value]) => [make("dt", {}, name), make("dd", {}, value)]));
}
