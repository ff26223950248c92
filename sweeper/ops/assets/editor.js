// Edits a policy. A save is previewed first, and needs a confirmation if it endangers records.

/// The open editor: the policy's `name`, its `stored` version, the `inputs`, the `step`, and a controller that `aborts` its reads.
let draft = null;

/// Parses input such as `7 d` or `10 GiB`. Only 0 needs no unit, since a bare 7 could be days or milliseconds.
function parseQuantity(text, kind) {
  if (!(kind in SPELLINGS)) return text.trim();
  const [, number, typed = ""] = text.trim().match(/^(\d+(?:\.\d+)?)\s*([A-Za-z]*)$/) ?? [];
  // As in the CLI, a capital M is refused: it could mean months.
  const unit = typed === "M" ? null : SPELLINGS[kind].find(([, pattern]) => pattern.test(typed))?.[0];
  const isValid = number === "0" && !typed || unit;
  const result = number * (UNITS[unit] ?? 1);
  if (!isValid || !Number.isSafeInteger(result)) throw new Error(`${text} is not a valid ${kind === "time" ? "duration: use a value such as 90 min or 7 d" : "size: use a value such as 512 MiB or 10 GiB"}`);
  return result;
}

const policyPath = (name) => `policies/${encodeURIComponent(name)}`;

/// A field's title and exact value, such as "Retention time: 30 d".
function fieldText(field, of) {
  const [, title = field, kind] = FIELDS.find(([name]) => name === field) ?? [];
  if (of == null) return `${title}: ${of === null ? "off" : "inherits"}`;
  return `${title}: ${kind in SPELLINGS ? spelled(of, kind) : of}`;
}

/// Shows the controls of a step: "editing", "previewing", "confirming", "saving", or "stopped" if nothing can be saved.
function enter(step, message = "") {
  draft.step = step;
  const isConfirming = step === "confirming";
  $("fields").disabled = $("save").disabled = step !== "editing";
  $("fields").hidden = $("save").hidden = isConfirming;
  $("consequences").hidden = $("confirm").hidden = $("back").hidden = !isConfirming;
  // The server completes a save that it has received, so the editor stays open until it knows the result.
  $("cancel").disabled = step === "saving";
  $("editor").setAttribute("closedby", step === "saving" ? "none" : "closerequest");
  $("progress").textContent = { previewing: "Checking what this deletes…", saving: "Saving. This cannot be cancelled." }[step] ?? "";
  $("refusal").replaceChildren(...prose(message));
  // A second Enter must not confirm.
  ({ editing: draft.focused, confirming: $("back"), stopped: $("cancel") })[step]?.focus();
}

function fieldInput([field, title, kind], of) {
  const id = `field-${field}`;
  const states = ["inherits", ...(kind === "cleanup" ? [] : ["off"]), "is"];
  const state = make("select", { id }, ...states.map((name) => make("option", { value: name }, name === "is" ? "set to" : name)));
  const input = make("input", { ariaLabel: title, value: of == null ? "" : kind in SPELLINGS ? spelled(of, kind) : of });
  state.value = of === undefined ? "inherits" : of === null ? "off" : "is";
  state.onchange = () => { input.hidden = state.value !== "is"; };
  state.onchange();
  return { field, kind, state, input, parts: [make("label", { htmlFor: id }, title), state, make("div", {}, input)] };
}

/// Fills the form with `fields`, as an edit of the version `stored`.
function fillEditor(stored, fields, message) {
  draft.stored = stored;
  draft.inputs = FIELDS.filter(([field]) => store.remote || !field.startsWith("remote.")).map((about) => fieldInput(about, fields[about[0]]));
  draft.focused = draft.inputs[0].state;
  $("fields").replaceChildren(...draft.inputs.flatMap(({ parts }) => parts));
  $("bound").textContent = `Changes apply to ${count(stored.topics.length, "topic")} from the next pass.`;
  const isRounded = Object.values(stored.fields).some((of) => typeof of === "number" && !Number.isSafeInteger(of));
  if (isRounded) enter("stopped", "This policy has values too large to edit exactly in a browser. Use the CLI.");
  else enter("editing", message);
}

function typedFields() {
  // Keep the fields that this page does not show, such as the application's own.
  const fields = { ...draft.stored.fields };
  for (const { field, kind, state, input } of draft.inputs) {
    if (state.value === "inherits") delete fields[field];
    else fields[field] = state.value === "off" ? null : parseQuantity(input.value, kind);
  }
  return fields;
}

/// Sends a request that changes nothing. It fails once its editor is closed, even if the response has arrived.
async function read({ aborts: { signal } }, path, options) {
  const response = await (await request(path, { ...options, signal })).json();
  signal.throwIfAborted();
  return response;
}

async function edit(name) {
  draft?.aborts.abort();
  const own = draft = { name, aborts: new AbortController() };
  $("edited").textContent = named(name);
  $("bound").textContent = "";
  $("fields").replaceChildren();
  try {
    // The list of policies may be some seconds old.
    const stored = await read(own, policyPath(name));
    fillEditor(stored, stored.fields);
  } catch (error) {
    if (draft !== own) return;
    enter("stopped", error.message);
  }
  $("editor").showModal();
}

function closeEditor() {
  draft?.aborts.abort();
  draft = null;
  $("editor").close();
  refresh();
}

/// Shows the stored version after a conflict. The user's changes stay in the fields that were not changed meanwhile.
async function reload(own, typed) {
  const before = own.stored.fields;
  try {
    const stored = await read(own, policyPath(own.name));
    const theirs = Object.keys({ ...before, ...stored.fields }).filter((field) => before[field] !== stored.fields[field]);
    const what = theirs.length ? `This policy was changed meanwhile (${theirs.map((field) => fieldText(field, stored.fields[field])).join(", ")}).`
      : "This policy's topics or the global values were changed meanwhile.";
    const fields = { ...typed, ...Object.fromEntries(theirs.map((field) => [field, stored.fields[field]])) };
    fillEditor(stored, fields, `Not saved. ${what} Check the fields, and save again.`);
  } catch (error) {
    if (draft !== own) return;
    if (error.code === "no_such_policy") enter("stopped", "Not saved. This policy was deleted meanwhile.");
    else enter("editing", `Not saved. This policy was changed meanwhile, and cannot be read again: ${error.message}`);
  }
}

function consequencesOf({ topics, warnings }) {
  const total = (of) => topics.reduce((sum, topic) => sum + of(topic), 0);
  const records = (topic) => topic.expired_records + topic.compacted_records;
  const size = (topic) => topic.expired_bytes + topic.compacted_bytes;
  const later = total((topic) => topic.later_records);
  const summary = [
    total(records) ? `Saving permanently deletes ${count(total(records), "record")} (${bytes(total(size))}).` : "Saving deletes no records right now.",
    later ? `${count(later, total(records) ? "more record" : "record")} (${bytes(total((topic) => topic.later_bytes))}) will expire by age.` : "",
  ];
  const values = new Set(topics.flatMap(({ risks }) => risks.map(({ field, value, origin }) => fieldText(field, value) + (origin === "policy" ? "" : " (inherited)"))));
  const amount = (title, number, itsBytes) => make("td", { className: "number", data: title }, number ? `${number.toLocaleString()} (${bytes(itsBytes)})` : "none");
  const cells = (topic) => [make("td", {}, visible(topic.topic)), numberCell("Records", topic.records),
    amount("Deleted now", records(topic), size(topic)), amount("Expire later", topic.later_records, topic.later_bytes)];
  const largest = topics.toSorted((one, other) => size(other) - size(one) || other.later_bytes - one.later_bytes);
  const list = (items) => make("ul", {}, ...items.map((item) => make("li", {}, ...prose(item))));
  return [
    make("p", { className: "bad" }, make("strong", {}, summary.join(" ").trim())),
    make("p", {}, `These new values put records of ${count(topics.length, "topic")} at risk:`), list([...values]),
    make("div", { className: "scrolls", tabIndex: 0 }, tableOf(["Topic", "#Records", "#Deleted now", "#Expire later"], largest, cells), warnings.length ? list(warnings) : null),
  ];
}

function askToConfirm(own, fields, label, consequences) {
  $("consequences").replaceChildren(...consequences);
  $("confirm").textContent = label;
  // The second click of a double click on "Save policy" may hit this button.
  $("confirm").onclick = (event) => { if (event.detail < 2 && own.step === "confirming") save(own, fields, true); };
  enter("confirming");
}

function showFailure(own, fields, error) {
  if (draft !== own) return;
  if (error.code === "policy_changed") {
    enter("previewing");
    reload(own, fields);
  } else if (error.code === "unconfirmed_policy") {
    askToConfirm(own, fields, "Save anyway", [make("p", { className: "bad" }, ...prose(error.message))]);
  } else {
    const isUnknown = own.step === "saving" && !(error.status < 500);
    enter("editing", isUnknown ? `The policy may or may not have been saved: ${error.message}` : error.message);
  }
}

async function save(own, fields, isConfirmed) {
  enter("saving");
  try {
    await request(policyPath(own.name) + (isConfirmed ? "?force=true" : ""), { method: "PUT", body: JSON.stringify({ fields, version: own.stored.version }) });
    closeEditor();
  } catch (error) {
    showFailure(own, fields, error);
  }
}

async function previewAndSave(own) {
  let fields;
  own.focused = document.activeElement;
  try {
    fields = typedFields();
    enter("previewing");
    const preview = await read(own, `${policyPath(own.name)}/preview`, { method: "POST", body: JSON.stringify({ fields, version: own.stored.version }) });
    const deletesNow = preview.topics.some((topic) => topic.expired_records || topic.compacted_records);
    if (preview.topics.length) askToConfirm(own, fields, deletesNow ? "Save and delete" : "Save anyway", consequencesOf(preview));
    else save(own, fields, false);
  } catch (error) {
    showFailure(own, fields, error);
  }
}

$("draft").onsubmit = (event) => {
  event.preventDefault();
  if (draft?.step === "editing") previewAndSave(draft);
};
$("back").onclick = () => enter("editing");
$("cancel").onclick = closeEditor;
$("editor").oncancel = (event) => {
  event.preventDefault();
  if (draft?.step !== "saving") closeEditor();
};
// A browser that lacks `closedby` closes the dialog at a repeated Escape, whatever `oncancel` does.
$("editor").onclose = () => { if (draft?.step === "saving") $("editor").showModal(); };
