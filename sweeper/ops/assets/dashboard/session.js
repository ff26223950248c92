// Keeps the token, sends requests with it, and asks for another when the server refuses it.

const TOKEN = "strandline", INSTANCE = "strandline-instance";
const base = location.pathname.replace(/\/?$/, "/");

/// A number that JavaScript would round, such as a limit of 2^63 - 1, stays a string of digits.
const keepDigits = (_, value, context) => (Number.isInteger(value) && !Number.isSafeInteger(value) && context?.source) || value;
const parseJson = (text) => JSON.parse(text, /:\d{16}/.test(text) ? keepDigits : undefined);

/// Resolves to the response's `data` and `headers`. An error has a `status` only if the server has responded.
async function request(path, { method, body, signal, timeoutMs } = {}) {
  const token = sessionStorage.getItem(TOKEN);
  const signals = [signal, timeoutMs && AbortSignal.timeout(timeoutMs)].filter(Boolean);
  let response, text;
  try {
    const headers = { authorization: `Bearer ${token}` };
    response = await fetch(base + path, { method, headers, body: body && JSON.stringify(body), signal: AbortSignal.any(signals) });
    text = await response.text();
  } catch (error) {
    signal?.throwIfAborted();
    throw new Error(error.name === "TimeoutError" ? "the server does not respond" : "the server cannot be reached");
  }
  signal?.throwIfAborted();
  if (token === sessionStorage.getItem(TOKEN)) checkSession(response);
  if (response.ok) return { data: parseJson(text), headers: response.headers };
  const isOwn = response.headers.get("content-type") === "application/json";
  const { error: code, message = `the server responds with status ${response.status}`, field, reason } = isOwn ? JSON.parse(text) : {};
  throw Object.assign(new Error(message), { status: response.status, code, field, reason });
}

/// Remembers which run of the server has accepted the token, and so can say why it is refused later.
function checkSession({ ok, status, headers }) {
  const instance = headers.get(INSTANCE), accepting = sessionStorage.getItem(INSTANCE);
  if (ok && instance) sessionStorage.setItem(INSTANCE, instance);
  if (status !== 401) return;
  if (!accepting) signOut("The server does not accept this token. It may be incomplete, or from before a restart.");
  else if (instance && instance !== accepting) signOut("The server has restarted, and no longer accepts your token.");
  else signOut("Your token was revoked.");
}

/// Takes a token, or a whole link that has one.
function signIn(pasted) {
  const token = (pasted.match(/[#&]token=([^&\s]+)/)?.[1] ?? pasted).trim();
  // A browser refuses to send other characters in a header.
  const [stray] = token.match(/[^ -~]/u) ?? [];
  if (stray) return signOut(`This is not a whole token: it contains “${visible(stray)}”. Copy it again.`);
  if (!token) return signOut("Enter a token.");
  if (token !== sessionStorage.getItem(TOKEN)) sessionStorage.removeItem(INSTANCE);
  sessionStorage.setItem(TOKEN, token);
  $("token").value = "";
  $("entry-problem").textContent = "";
  startPolling();
}

/// Forgets the token and all that it has shown, and asks for another.
function signOut(problem = "") {
  sessionStorage.removeItem(TOKEN);
  sessionStorage.removeItem(INSTANCE);
  stopPolling();
  dismissDialog();
  erase(".drawn, .detail, #subject, #edited, #bound, #fields, #consequences, #refusal");
  $("entry-problem").textContent = problem;
  $("all").hidden = $("account").hidden = true;
  $("entry").hidden = false;
  showState();
  $("token").select();
  $("token").focus();
}

$("entry").onsubmit = (event) => {
  event.preventDefault();
  signIn($("token").value);
};
$("sign-out").onclick = () => signOut();
