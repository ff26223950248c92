// The dialog in which every change is entered, previewed, confirmed and sent.

/// After this long, the user gets the dialog back, although the server may yet make the change.
const CHANGE_TIMEOUT_MS = 60000;

/// The open dialog: its `action`, its `step`, the `focused` input, and a controller that `aborts` its reads.
let draft = null;

/// An action has a `title`. With a form, it has a `label` for its button, and `submit`, which previews or sends it. It may
/// have `explain`, which puts an error into the form's words. `restart` reads the state again after a conflict.
function openDialog(action) {
  draft?.aborts.abort();
  draft = { action, aborts: new AbortController() };
  $("edited").textContent = action.title;
  $("save").textContent = action.label ?? "";
  $("bound").textContent = "";
  $("fields").replaceChildren();
  say("notice", "");
  $("editor").showModal();
  enter("loading");
  return draft;
}

/// Shows the controls of a step: "loading", "editing", "previewing", "confirming", "saving", or "stopped" if nothing can
/// be saved.
function enter(step, message = "") {
  draft.step = step;
  const isConfirming = step === "confirming", hasForm = Boolean(draft.action.submit);
  $("fields").disabled = $("save").disabled = step !== "editing";
  $("fields").hidden = $("save").hidden = isConfirming || !hasForm;
  $("consequences").hidden = $("confirm").hidden = !isConfirming;
  $("back").hidden = !isConfirming || !hasForm;
  // The server completes a change that it has received, so the dialog stays open until it knows the result.
  $("cancel").disabled = step === "saving";
  $("editor").setAttribute("closedby", step === "saving" ? "none" : "closerequest");
  $("progress").textContent = { loading: "Loading…", previewing: "Checking what this deletes…", saving: "Saving. This cannot be cancelled." }[step] ?? "";
  $("refusal").replaceChildren(...prose(message));
  // A second Enter must not confirm.
  ({ editing: draft.focused, confirming: hasForm ? $("back") : $("cancel"), stopped: $("cancel") })[step]?.focus();
}

/// Sends a request that changes nothing. It fails once its dialog is closed, even if the response has arrived.
const read = async (own, path, options) => (await request(path, { ...options, signal: own.aborts.signal })).data;

/// Runs a step of an action, and shows its error unless the dialog was closed meanwhile.
async function attempt(own, step) {
  try {
    await step();
  } catch (error) {
    if (draft !== own) return;
    if (error.code === "policy_changed") {
      enter("previewing");
      return attempt(own, () => own.action.restart(own));
    }
    const isUnknown = own.step === "saving" && !(error.status < 500);
    const message = isUnknown ? `The change may or may not have been made: ${error.message}`
      : own.action.explain?.(own, error) ?? `Nothing was changed: ${error.message.replace(`${error.code}: `, "")}`;
    enter($("fields").children.length ? "editing" : "stopped", message);
  }
}

function askToConfirm(own, { label, isDangerous = true, message }, consequences, confirmed) {
  $("consequences").replaceChildren(...consequences.filter(Boolean));
  $("confirm").textContent = label;
  $("confirm").className = isDangerous ? "danger" : "main";
  // The second click of a double click on the form's button may hit this one.
  $("confirm").onclick = (event) => { if (event.detail < 2 && own.step === "confirming") attempt(own, confirmed); };
  enter("confirming", message);
}

/// The server's refusal of an inherited value, with the titles of the fields and without the flags of other interfaces.
function inheritedRisk({ message }) {
  const titled = message.replace(/(?<=[:;] )\S+(?= of )/g, (field) => aboutField(field)[1]).replace(/, or confirm the change with .*$/, ", or confirm.");
  return make("p", { className: "bad" }, titled[0].toUpperCase() + titled.slice(1));
}

/// Sends a change, and reports it as `done`. If the server wants it forced, the user is asked first.
async function send(own, change, force) {
  const { method, path, query, body, done } = change;
  enter("saving");
  let response;
  try {
    response = await request(`${path}?${new URLSearchParams({ ...query, force })}`, { method, body, timeoutMs: CHANGE_TIMEOUT_MS });
  } catch (error) {
    if (error.code !== "unconfirmed_policy" || draft !== own) throw error;
    return askToConfirm(own, { label: "Change anyway" }, [inheritedRisk(error)], () => send(own, change, true));
  }
  if (draft !== own) return;
  const { unaudited } = response.data;
  closeDialog();
  say("notice", unaudited ? `${done} The audit log could not record that: ${unaudited}` : done);
}

const deletedRecords = (counts) => counts.expired_records + counts.compacted_records;
const deletedBytes = (counts) => counts.expired_bytes + counts.compacted_bytes;

/// Sums up the previews of some topics. `doing` is the change, such as "Saving".
function deletionSummary(doing, previews) {
  const total = (of) => previews.reduce((sum, counts) => sum + of(counts), 0);
  const now = total(deletedRecords), later = total((counts) => counts.later_records);
  const summary = [
    now ? `${doing} permanently deletes ${count(now, "record")} (${bytes(total(deletedBytes))}).` : `${doing} deletes no records right now.`,
    later ? `${count(later, now ? "more record" : "record")} (${bytes(total((counts) => counts.later_bytes))}) will expire by age.` : "",
  ];
  return make("p", { className: now || later ? "bad" : "" }, make("strong", {}, summary.join(" ").trim()));
}

function dismissDialog() {
  draft?.aborts.abort();
  draft = null;
  $("editor").close();
}

function closeDialog() {
  dismissDialog();
  refresh();
}

$("draft").onsubmit = (event) => {
  event.preventDefault();
  const own = draft;
  if (own?.step !== "editing") return;
  own.focused = document.activeElement;
  attempt(own, () => own.action.submit(own));
};
$("back").onclick = () => enter("editing");
$("cancel").onclick = closeDialog;
$("editor").oncancel = (event) => {
  event.preventDefault();
  if (draft?.step !== "saving") closeDialog();
};
// A browser that lacks `closedby` closes the dialog at a repeated Escape, whatever `oncancel` does.
$("editor").onclose = () => { if (draft?.step === "saving") $("editor").showModal(); };
