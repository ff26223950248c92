// Polls a route, and knows how old its data is.

const POLL_MS = 3000;
/// How late data may be before it is stale. With one poll and one tick, a server that hangs shows within ten seconds.
const LATE_MS = 6000;
/// A request that takes this long is sent again, since its connection may be dead.
const POLL_TIMEOUT_MS = 30000;

/// The monotonic clock may stand still while the computer sleeps, and the wall clock may be set back.
const readClocks = () => [performance.now(), Date.now()];

class Feed {
  data = null;
  headers = null;
  /// The error of the latest request, if that failed.
  failure = null;
  #path; #everyMs; #onchange; #timer; #aborts;
  #knownAt = readClocks();

  constructor(path, onchange, everyMs = POLL_MS) {
    this.#path = path;
    this.#onchange = onchange;
    this.#everyMs = everyMs;
  }

  get isLate() {
    return readClocks().some((now, clock) => now - this.#knownAt[clock] > this.#everyMs + LATE_MS);
  }

  /// Requests the data now and from then on. The response to an earlier request is dropped.
  async poll() {
    this.stop();
    const { signal } = this.#aborts = new AbortController();
    try {
      const { data, headers } = await request(this.#path(), { signal, timeoutMs: POLL_TIMEOUT_MS });
      const ageMs = 1000 * Number(headers.get("age"));
      Object.assign(this, { data, headers, failure: null });
      this.#knownAt = readClocks().map((now) => now - ageMs);
    } catch (error) {
      if (signal.aborted) return;
      this.failure = error;
    }
    if (!document.hidden) this.#timer = setTimeout(() => this.poll(), this.#everyMs);
    this.#onchange(this);
  }

  stop() {
    clearTimeout(this.#timer);
    this.#aborts?.abort();
  }
}
