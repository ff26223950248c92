// Creates, edits and deletes a policy. The server parses what is typed, with the CLI's parser.

/// What the server has of a policy that is not defined yet.
const UNDEFINED = { fields: {}, topics: [], version: "new" };
const EXAMPLES = { time: "such as 7 d", bytes: "such as 10 GiB", share: "from 0 to 1" };

function policyPath(name) {
  if (!name) throw Object.assign(new Error("it must not be empty"), { code: "bad_policy_name" });
  if (/^\.\.?$/.test(name)) throw Object.assign(new Error("a browser cannot send this name, so use the CLI"), { code: "bad_policy_name" });
  return `policies/${encodeURIComponent(name)}`;
}

/// The controls of a field. Their `read()` is undefined to inherit, null for off, and otherwise text for the server.
function fieldInput([field, title, kind], stored) {
  const id = `field-${field}`, choices = CHOICES[kind];
  const options = Object.entries({ inherits: "inherits", ...(choices ?? { off: "off", is: "set to" }) });
  const state = make("select", { id }, ...options.map(([value, text]) => make("option", { value }, text)));
  const input = make("input", { ariaLabel: title, placeholder: EXAMPLES[kind] ?? "", spellcheck: false });
  if (stored != null && !choices) input.value = fieldValue(field, stored);
  state.value = stored === undefined ? "inherits" : choices ? stored ?? "false" : stored === null ? "off" : "is";
  state.onchange = () => { input.hidden = state.value !== "is"; };
  state.onchange();
  const shownState = state.value, shownText = input.value;
  const read = () => {
    if (state.value === shownState && input.value === shownText) return stored == null ? stored : String(stored);
    return state.value === "inherits" ? undefined : choices ? state.value : state.value === "off" ? null : input.value;
  };
  return { field, state, input, read, parts: [make("label", { htmlFor: id }, title), state, make("div", {}, input)] };
}

/// The controls that add one of the application's fields, such as the broker's `segment.ms`.
function fieldAdder(own) {
  const absent = store.host_fields.filter((field) => own.inputs.every((other) => other.field !== field));
  const choice = make("select", { id: "other-field" }, ...absent.map((field) => make("option", { value: field }, named(field))));
  const label = make("label", { htmlFor: choice.id }, "Another field");
  const add = () => {
    const added = fieldInput(aboutField(choice.value), undefined);
    own.inputs.push(added);
    label.before(...added.parts);
    added.state.focus();
    choice.selectedOptions[0].remove();
    if (!choice.length) for (const part of parts) part.remove();
  };
  const parts = [label, button("Add", add, { id: "add-field" }), choice];
  return absent.length ? parts : [];
}

/// Fills the form with `values`, as an edit of the version `stored`.
function fillEditor(own, stored, values, message) {
  const isOffered = ([field]) => store.remote || !field.startsWith("remote.") || field in values;
  const fields = new Set([...FIELDS.filter(isOffered).map(([field]) => field), ...Object.keys(values)]);
  own.stored = stored;
  own.inputs = Array.from(fields, (field) => fieldInput(aboutField(field), values[field]));
  own.focused = own.nameInput ?? own.inputs[0].state;
  const name = own.nameInput ? [make("label", { htmlFor: "policy-name" }, "Name"), own.nameInput] : [];
  $("fields").replaceChildren(...name, ...own.inputs.flatMap(({ parts }) => parts), ...fieldAdder(own));
  $("bound").textContent = own.nameInput ? "Fields that are not set inherit the global values." : `Changes apply to ${count(stored.topics.length, "topic")} from the next pass.`;
  // Only a browser that cannot keep the digits of a large number gets here.
  const isRounded = Object.values(stored.fields).some((value) => typeof value === "number" && !Number.isSafeInteger(value));
  if (isRounded) enter("stopped", "This policy has values too large to edit exactly in this browser. Use the CLI.");
  else enter("editing", message);
}

const typedValues = (own) => Object.fromEntries(own.inputs.map(({ field, read }) => [field, read()]));

function consequencesOf({ topics, warnings }) {
  const values = new Set(topics.flatMap(({ risks }) => risks.map(({ field, value, origin }) => fieldText(field, value) + (origin === "policy" ? "" : " (inherited)"))));
  const amount = (title, number, itsBytes) => make("td", { className: "number", data: title }, number ? `${number.toLocaleString()} (${bytes(itsBytes)})` : "none");
  const cells = (topic) => [make("td", {}, visible(topic.topic)), numberCell("Records", topic.records),
    amount("Deleted now", deletedRecords(topic), deletedBytes(topic)), amount("Expire later", topic.later_records, topic.later_bytes)];
  const largest = topics.toSorted((one, other) => deletedBytes(other) - deletedBytes(one) || other.later_bytes - one.later_bytes);
  return [
    deletionSummary("Saving", topics),
    make("p", {}, `These new values put records of ${count(topics.length, "topic")} at risk:`), list([...values]),
    make("div", { className: "scrolls", tabIndex: 0 }, tableOf(["Topic", "#Records", "#Deleted now", "#Expire later"], largest, cells), warnings.length ? list(warnings) : null),
  ];
}

/// A save needs a confirmation only if it endangers records.
async function previewAndSave(own) {
  if (own.nameInput) own.name = own.nameInput.value === own.nameInput.defaultValue ? own.nameInput.value : own.nameInput.value.trim();
  const values = Object.entries(typedValues(own));
  const those = (isWanted) => Object.fromEntries(values.filter(([, value]) => isWanted(value)));
  const body = { fields: those((value) => value === null), typed: those((value) => value != null), version: own.stored.version };
  const change = { method: "PUT", path: policyPath(own.name), body, done: `Policy ${named(own.name)} is saved.` };
  for (const input of $("fields").querySelectorAll("[aria-invalid]")) input.ariaInvalid = null;
  enter("previewing");
  const preview = await read(own, `${change.path}/preview`, { method: "POST", body });
  if (!preview.topics.length) return send(own, change, false);
  const label = preview.topics.some(deletedRecords) ? "Save and delete" : "Save anyway";
  askToConfirm(own, { label }, consequencesOf(preview), () => send(own, change, true));
}

function blame(own, input, message) {
  own.focused = input;
  input.ariaInvalid = "true";
  return message;
}

/// Names an invalid field by its label, and points to its input.
function explainInput(own, { code, message, field, reason }) {
  if (code === "bad_policy_name" && own.nameInput) return blame(own, own.nameInput, `Name: ${message}.`);
  const controls = own.inputs?.find((other) => other.field === field);
  if (!controls) return null;
  const titled = FIELDS.reduce((text, [name, title]) => text.replaceAll(`\`${name}\``, title), reason);
  return blame(own, controls.input.hidden ? controls.state : controls.input, `${aboutField(field)[1]}: ${titled}.`);
}

/// Reads a policy, or returns null if it is not defined. The list of policies may be some seconds old.
function readPolicy(own, name) {
  return read(own, policyPath(name)).catch((error) => (error.code === "no_such_policy" ? null : Promise.reject(error)));
}

/// Shows the stored version after a conflict. The user's changes stay in the fields that were not changed meanwhile.
async function mergeStored(own) {
  const before = own.stored.fields, stored = await readPolicy(own, own.name);
  if (!stored) return enter("stopped", "Not saved. This policy was deleted meanwhile.");
  const theirs = Object.keys({ ...before, ...stored.fields }).filter((field) => before[field] !== stored.fields[field]);
  const what = theirs.length ? `This policy was changed meanwhile (${theirs.map((field) => fieldText(field, stored.fields[field])).join(", ")}).`
    : "This policy's topics or the global values were changed meanwhile.";
  const values = { ...typedValues(own), ...Object.fromEntries(theirs.map((field) => [field, stored.fields[field]])) };
  fillEditor(own, stored, values, `Not saved. ${what} Check the fields, and save again.`);
}

function editPolicy(name) {
  const own = openDialog({ title: `Policy ${named(name)}`, label: "Save policy", submit: previewAndSave, explain: explainInput, restart: mergeStored });
  own.name = name;
  attempt(own, async () => {
    const stored = await readPolicy(own, name);
    if (stored) fillEditor(own, stored, stored.fields);
    else enter("stopped", "This policy was deleted meanwhile.");
  });
}

function createPolicy(name) {
  const restart = (own) => enter("editing", blame(own, own.nameInput, `Name: policy ${named(own.name)} exists already. Choose another name, or edit that policy.`));
  const own = openDialog({ title: "New policy", label: "Create policy", submit: previewAndSave, explain: explainInput, restart });
  own.nameInput = make("input", { id: "policy-name", className: "both", defaultValue: name, spellcheck: false, autocomplete: "off" });
  fillEditor(own, UNDEFINED, {});
}

function deletionConsequences(name, topics) {
  if (name === HOLD) return [make("p", { className: "bad" }, "This ends the retention hold. The next pass permanently deletes all data that is beyond its limits.")];
  if (!topics.length) return [make("p", {}, "No topic is bound to this policy.")];
  return [
    make("p", { className: "bad" }, make("strong", {}, `This policy is in use by ${count(topics.length, "topic")}.`)),
    make("p", {}, `Until it is defined again or another is bound, ${backstopText()}, so the disk can fill up.`),
    make("div", { className: "scrolls", tabIndex: 0 }, make("ul", {}, ...topics.map((topic) => make("li", {}, visible(topic))))),
  ];
}

function deletePolicy(name) {
  const ask = async (own, message) => {
    const stored = await readPolicy(own, name);
    if (!stored) return enter("stopped", "This policy was deleted meanwhile.");
    const isInUse = stored.topics.length > 0;
    const change = { method: "DELETE", path: policyPath(name), query: { version: stored.version }, done: `Policy ${named(name)} is deleted.` };
    askToConfirm(own, { label: isInUse ? "Delete anyway" : "Delete policy", message }, deletionConsequences(name, stored.topics), () => send(own, change, isInUse));
  };
  const restart = (own) => ask(own, "Not deleted. This policy or its topics were changed meanwhile. Check again.");
  const own = openDialog({ title: `Delete policy ${named(name)}`, restart });
  attempt(own, () => ask(own));
}
