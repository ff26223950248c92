// The list of policies.

/// While a policy of this name is defined, nothing expires.
const HOLD = "strandline:hold";
const isHeld = () => store.policies.some((policy) => policy.name === HOLD);

/// The policies that topics are bound to, but that are not defined.
function undefinedPolicies() {
  const bound = Map.groupBy(store.topics.filter((topic) => topic.is_undefined), (topic) => topic.policy);
  return Array.from(bound, ([name, topics]) => ({ name, fields: null, topics: topics.length }));
}

function valueCell(field, value, absent) {
  const className = value === undefined ? "inherit" : value === null ? "off" : "";
  return make("td", { data: aboutField(field)[1], className: "whole" }, make("span", { className }, value === undefined ? absent : fieldValue(field, value)));
}

/// The application's own fields, which share one column.
const otherFields = ({ fields }) => Object.entries(fields ?? {}).filter(([field]) => FIELDS.every(([name]) => name !== field));

function policyActions({ name, fields, isGlobal, manager }) {
  if (!mayChange || isGlobal || manager) return [];
  if (!fields) return [button("Define", () => createPolicy(name))];
  return [button("Edit", () => editPolicy(name)), " ", button("Delete", () => deletePolicy(name))];
}

function policies() {
  const used = FIELDS.filter(([field], at) => at < 4 || [store.global, ...store.policies.map((policy) => policy.fields)].some((fields) => field in fields));
  const managed = store.topics.filter((topic) => topic.managed_by && topic.policy === `topic:${topic.topic}`);
  const managers = new Map(managed.map((topic) => [topic.policy, topic.is_internal ? "internal" : "cluster"]));
  const found = matching("policy-filter", [...undefinedPolicies(), ...store.policies], (policy) => policy.name)
    .map((policy) => ({ ...policy, manager: managers.get(policy.name) }))
    .sort((one, other) => (one.manager === "internal") - (other.manager === "internal"));
  $("new-policy").hidden = !mayChange;
  $("no-changes").hidden = mayChange;
  const rows = [{ name: "global values", fields: store.global, isGlobal: true }, ...found];
  const hasOthers = rows.some((policy) => otherFields(policy).length);
  const titles = [...used.map(([, title]) => title), ...(hasOthers ? ["Other fields"] : [])];
  const valueCells = (policy) => [
    ...used.map(([field]) => valueCell(field, policy.fields[field], policy.isGlobal ? "default" : "inherits")),
    hasOthers ? make("td", { className: "whole" }, ...otherFields(policy).map((field) => make("div", {}, fieldText(...field)))) : null,
  ];
  table("policies", ["Policy", "#Topics", ...titles, ""], rows, (policy) => [
    make("td", {}, make("b", {}, named(policy.name)), policy.manager ? make("span", { className: `dim ${policy.manager}` }, ` ${policy.manager}`) : null),
    numberCell("Topics", policy.topics),
    ...(policy.fields ? valueCells(policy)
      : [make("td", { colSpan: titles.length, className: "whole off" }, `Undefined, so its topics' data is being kept: ${backstopText()}.`)]),
    make("td", { className: "actions" }, ...policyActions(policy))]);
}

$("new-policy").onclick = () => createPolicy("");
