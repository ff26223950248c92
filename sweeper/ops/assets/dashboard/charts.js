// The overview's charts of throughput and commit latency.

const SVG = (tag, attributes, text) => {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  Object.entries(attributes).forEach(([name, value]) => element.setAttribute(name, value));
  if (text) element.textContent = text;
  return element;
};

function timeAxis(svg, from, to, x, height) {
  const ticks = x(to) - x(from) < 400 ? 2 : 3;
  for (let tick = 0; tick <= ticks; tick++) {
    const ms = from + ((to - from) * tick) / ticks;
    svg.append(SVG("text", { x: x(ms), y: height - 4, "text-anchor": tick === 0 ? "start" : tick === ticks ? "end" : "middle" }, clock(ms, to - from < 6e5 ? "2-digit" : undefined)));
  }
}

function throughput() {
  const svg = $("throughput"), samples = store.throughput;
  const width = svg.clientWidth || 800, height = svg.clientHeight || 240, left = 64, right = 40, top = 8, bottom = 22;
  svg.setAttribute("viewBox", `0 0 ${width} ${height}`);
  svg.replaceChildren();
  $("peak").textContent = "Not enough samples to plot yet.";
  if (samples.length < 2) return;
  const last = samples.at(-1), from = samples[0].at_ms;
  const lines = ["in", "out"].filter((name) => last[`bytes_${name}`] !== null).map((name) => ({ name, values: samples.map((sample) => sample[`bytes_${name}`]) }));
  $("peak").textContent = `Per second. Peak: ${lines.map(({ name, values }) => `${bytes(Math.max(...values))} ${name}`).join(", ")}`;
  const high = 2 ** Math.ceil(Math.log2(Math.max(1024, ...lines.flatMap((line) => line.values))));
  const x = (ms) => left + ((ms - from) / Math.max(1, last.at_ms - from)) * (width - left - right);
  const y = (rate) => height - bottom - (rate / high) * (height - top - bottom);
  for (const rate of [0, high / 4, high / 2, (high * 3) / 4, high]) {
    svg.append(SVG("line", { class: "grid", x1: left, x2: width - right, y1: y(rate), y2: y(rate) }));
    svg.append(SVG("text", { x: left - 6, y: y(rate) + 4, "text-anchor": "end" }, bytes(rate)));
  }
  timeAxis(svg, from, last.at_ms, x, height);
  let below = Infinity; // Keeps the labels apart.
  for (const { name, values } of lines.sort((one, other) => one.values.at(-1) - other.values.at(-1))) {
    svg.append(SVG("path", { class: name, d: `M${values.map((rate, at) => `${x(samples[at].at_ms).toFixed(1)} ${y(rate).toFixed(1)}`).join("L")}` }));
    below = Math.min(Math.max(y(values.at(-1)), below === Infinity ? top + 13 : top), below - 13);
    svg.append(SVG("text", { class: name, x: width - right + 6, y: below + 4 }, name));
  }
}

function latencyChart() {
  const svg = $("latency"), beats = store.beats.filter((beat) => beat.commits > 0);
  const width = svg.clientWidth || 800, height = svg.clientHeight || 240, left = 52, right = 40, top = 8, bottom = 22;
  svg.setAttribute("viewBox", `0 0 ${width} ${height}`);
  svg.replaceChildren();
  if (beats.length < 2) {
    $("reading").textContent = "Not enough commits to plot yet.";
    svg.append(SVG("line", { class: "grid", x1: left, x2: width - right, y1: height - bottom, y2: height - bottom }));
    return;
  }
  const from = store.beats[0].at_ms, to = store.beats.at(-1).at_ms;
  // A logarithmic axis around the data, so that a slow period does not flatten the rest.
  const low = Math.floor(Math.log10(Math.max(1, Math.min(...beats.map((beat) => beat.p50_us)))));
  const high = Math.max(low + 1, Math.ceil(Math.log10(Math.max(...beats.map((beat) => beat.p99_us)))));
  const x = (ms) => left + ((ms - from) / Math.max(1, to - from)) * (width - left - right);
  const y = (us) => height - bottom - ((Math.log10(Math.max(1, us)) - low) / (high - low)) * (height - top - bottom);
  for (let power = low; power <= high; power++) {
    svg.append(SVG("line", { class: "grid", x1: left, x2: width - right, y1: y(10 ** power), y2: y(10 ** power) }));
    svg.append(SVG("text", { x: left - 6, y: y(10 ** power) + 4, "text-anchor": "end" }, latency(10 ** power).replace(".0", "")));
  }
  timeAxis(svg, from, to, x, height);
  const last = beats.at(-1), ends = { p99: y(last.p99_us), p50: Math.max(y(last.p50_us), y(last.p99_us) + 13) };
  for (const [name, what] of [["p99", "p99_us"], ["p50", "p50_us"]]) {
    let path = "", pen = "M";
    for (const beat of store.beats) {
      if (beat.commits === 0) { pen = "M"; continue; }
      // A sample between two idle ones is drawn as a dot: a line of zero length with round ends.
      path += `${pen}${x(beat.at_ms).toFixed(1)} ${y(beat[what]).toFixed(1)}${pen === "M" ? "h0" : ""}`;
      pen = "L";
    }
    svg.append(SVG("path", { class: name, d: path }));
    svg.append(SVG("text", { class: name, x: width - right + 6, y: ends[name] + 4 }, name));
  }
  const at = SVG("line", { class: "at", y1: top, y2: height - bottom, visibility: "hidden" });
  svg.append(at);
  const read = (beat) => {
    $("reading").textContent = `${clock(beat.at_ms)}: ${count(beat.commits, "commit")}, p50 ${latency(beat.p50_us)}, p99 ${latency(beat.p99_us)}, ${bytes(beat.appended_bytes)}`;
  };
  read(last);
  svg.onpointermove = (event) => {
    const ms = from + ((event.offsetX - left) / (width - left - right)) * (to - from);
    const nearest = beats.reduce((best, beat) => (Math.abs(beat.at_ms - ms) < Math.abs(best.at_ms - ms) ? beat : best));
    for (const end of ["x1", "x2"]) at.setAttribute(end, x(nearest.at_ms));
    at.setAttribute("visibility", "visible");
    read(nearest);
  };
  svg.onpointerleave = () => { at.setAttribute("visibility", "hidden"); read(last); };
}
