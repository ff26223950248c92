// Binds a topic to a policy, or unbinds it. Both always show a preview first.

/// A browser would take the names . and .. for steps in the path.
function bindingPath(topic) {
  if (!topic) throw new Error("a browser cannot send an empty topic name, so use the CLI");
  return `topics/${encodeURIComponent(/^\.\.?$/.test(topic) ? topic.replaceAll(".", "\\x2e") : topic)}/policy`;
}

function bindingConsequences(doing, { changes, deleted, is_queue: isQueue, warnings }) {
  const cells = ({ field, from, to, is_inherited: isInherited }) => [make("td", {}, aboutField(field)[1]),
    make("td", { data: "Now" }, fieldValue(field, from)), make("td", { data: "Afterwards" }, fieldValue(field, to) + (isInherited ? " (inherited)" : ""))];
  return [
    deleted ? deletionSummary(doing, [deleted]) : make("p", { className: "bad" }, make("strong", {}, "What this deletes is unknown.")),
    isQueue && make("p", {}, "Records are also deleted once every group has consumed them."),
    warnings.length && list(warnings),
    changes.length ? make("div", { className: "scrolls", tabIndex: 0 }, tableOf(["Setting", "Now", "Afterwards"], changes, cells)) : make("p", {}, "No setting changes."),
  ];
}

/// `policy` is null to unbind.
async function previewBinding(own, topic, policy, message) {
  const path = bindingPath(topic);
  enter("previewing");
  const preview = await read(own, `${path}/preview`, { method: "POST", body: { policy } });
  const { version, deleted, needs_force: needsForce } = preview;
  const change = policy === null ? { method: "DELETE", path, query: { version }, done: `Topic ${visible(topic)} is unbound.` }
    : { method: "PUT", path, body: { policy, version }, done: `Topic ${visible(topic)} is bound to policy ${named(policy)}.` };
  const verb = policy === null ? "Unbind" : "Bind";
  const ending = deleted && deletedRecords(deleted) ? " and delete" : !deleted || needsForce ? " anyway" : "";
  $("bound").textContent = policy === null ? "The global values apply from the next pass." : `Policy ${named(policy)} applies from the next pass.`;
  askToConfirm(own, { label: verb + ending, isDangerous: Boolean(ending), message }, bindingConsequences(`${verb}ing`, preview), () => send(own, change, needsForce));
}

const OUTDATED_PREVIEW = "Nothing was changed, since a policy or this binding was changed meanwhile. This is the new preview.";

function bindTopic(topic, current) {
  // The policies that other topics have for themselves would swamp the list.
  const isOffered = (name) => name !== current && name !== HOLD && (!name.startsWith("topic:") || name === `topic:${topic}`);
  const names = store.policies.map((policy) => policy.name).filter(isOffered);
  const choice = make("select", { id: "policy-choice", className: "both" }, ...names.map((name) => make("option", { value: name }, named(name))));
  const preview = (own, message) => previewBinding(own, topic, choice.value, message);
  const own = openDialog({ title: `Bind topic ${visible(topic)}`, label: "Preview", submit: preview, restart: (own) => preview(own, OUTDATED_PREVIEW) });
  if (!names.length) return enter("stopped", "There is no other policy. Create one on the Policies page.");
  $("fields").replaceChildren(make("label", { htmlFor: choice.id }, "Policy"), choice);
  choice.onchange = () => { $("bound").textContent = ""; };
  own.focused = choice;
  enter("editing");
}

function unbindTopic(topic) {
  const own = openDialog({ title: `Unbind topic ${visible(topic)}`, restart: (own) => previewBinding(own, topic, null, OUTDATED_PREVIEW) });
  attempt(own, () => previewBinding(own, topic, null));
}
