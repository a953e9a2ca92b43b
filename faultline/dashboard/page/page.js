"use strict";
// Text from hosts is only ever set as text, never as markup.

const token = new URLSearchParams(location.search).get("token");
const program = document.documentElement.dataset.program;
const element = (id) => document.getElementById(id);
const points = [];
const FAULT_SECONDS = 60;
const FAULTS = JSON.parse(document.documentElement.dataset.faults);
const PROCESS_FAULTS = Object.entries(FAULTS).filter(([, kind]) => kind.hitsAny);
const HOST_FAULTS = Object.entries(FAULTS).filter(([, kind]) => kind.hitsHost);

function make(name, text = "", kind = "") {
  const made = document.createElement(name);
  made.textContent = text;
  if (kind) made.className = kind;
  return made;
}

function button(text, run) {
  const made = make("button", text);
  made.dataset.run = run;
  return made;
}

// Show on a button the command that it runs.
function label(node) {
  if (!node.querySelector("code")) node.append(make("code", `${program} ${node.dataset.run}`));
}

function note(text) {
  element("typed").prepend(`${new Date().toLocaleTimeString()}  ${text}\n`);
}

async function run(command, pressed) {
  pressed.disabled = true;
  note(`${program} ${command}`);
  // The latest answer stands beside its button; all are kept under Commands.
  document.querySelector("output")?.remove();
  const beside = make("output", "running");
  pressed.after(beside);
  const tell = (text, hasFailed) => {
    beside.textContent = text;
    beside.className = hasFailed ? "bad" : "";
    beside.scrollTop = beside.scrollHeight;
    note(text);
  };
  try {
    const answer = await fetch("run", {
      method: "POST",
      headers: {"content-type": "application/json", "x-token": token},
      body: JSON.stringify({run: command}),
    });
    if (answer.status === 403) throw new Error(await answer.text());
    const {code, text} = await answer.json();
    tell(`${text.trim()}${code ? ` (exit code ${code})` : ""}`, code);
  } catch (error) {
    tell(`not run: ${error.message}`, true);
  }
  pressed.disabled = false;
}

document.addEventListener("click", (event) => {
  const pressed = event.target.closest("button[data-run]");
  if (pressed) run(pressed.dataset.run, pressed);
});

element("start").addEventListener("submit", (event) => {
  event.preventDefault();
  const pattern = new FormData(event.target).get("input").replaceAll("'", "'\\''");
  run(`start-job ${pattern && `--input '${pattern}' `}--no-wait`, event.submitter);
});

function showHelp(status) {
  const reasons = Object.entries(status.hosts).filter(([, host]) => host.error);
  const help = element("help");
  help.hidden = !reasons.length;
  help.textContent = reasons.map(([name, host]) => `${name} ${host.error}`).join("; ");
}

function showJob(job) {
  const line = element("job");
  const total = job?.total == null ? "" : `/${job.total}`;
  const waits = job?.needs_repair ? "; needs read-repair" : "";
  line.textContent =
    job ? `${job.name}: ${job.headline}, ${job.applied}${total} splits${waits}` : "no job yet";
  line.title = (job?.waits_for ?? []).map((reason) => `waits for ${reason}`).join("\n");
  const sent = job?.stream?.seconds ? job.stream.passed / job.stream.seconds : 0;
  element("progress").value = job?.total ? job.applied / job.total : sent;
}

function tableRow(cell, contents, kind = "") {
  const row = make("tr", "", kind);
  for (const content of contents) row.appendChild(make(cell)).append(content);
  return row;
}

function showWords(top) {
  const rows = (top?.words ?? []).map(
    ([word, count]) => tableRow("td", [count.toLocaleString("en"), word.slice(0, 60)]));
  if (rows.length) rows.unshift(make("caption", `most frequent words, on ${top.host}`));
  element("top").replaceChildren(...rows);
}

function showWorkers(status) {
  const figure = (value, unit, per = 1, digits = 0) =>
    value === null ? "-" : `${(value / per).toFixed(digits)} ${unit}`;
  const rows = status.workers.map((one) => {
    const name = `${one.host} ${one.name}`;
    return tableRow("td", [
      name, one.splits ?? "?", figure(one.speed, "MB/s", 1e6, 1), figure(one.cpu, "%"),
      figure(one.memory, "MB", 1e6), one.faults.join("; "), lane(name, status),
    ], one.faults.length ? "bad" : "");
  });
  const titles = ["worker", "splits", "counts at", "CPU", "memory", "fault"];
  const heading = tableRow("th", [...titles, `counting, in the last ${LANE_SECONDS} s`]);
  element("workers").replaceChildren(heading, ...rows);
}

function showLinks(status) {
  const names = Object.keys(status.hosts);
  const place = (number) => {
    const angle = (2 * Math.PI * number) / names.length - Math.PI / 2;
    return [150 + 105 * Math.cos(angle), 112 + 85 * Math.sin(angle)];
  };
  const picture = element("picture");
  picture.replaceChildren();
  const draw = (name, values, text = "") => {
    const made = document.createElementNS("http://www.w3.org/2000/svg", name);
    for (const [key, value] of Object.entries(values)) made.setAttribute(key, value);
    made.textContent = text;
    picture.append(made);
  };
  const links = element("links");
  names.forEach((from, first) => names.slice(first + 1).forEach((to, offset) => {
    const reached = (a, b) => status.reachability[a]?.[b] ?? true;
    const cut = !reached(from, to) || !reached(to, from);
    const [[x1, y1], [x2, y2]] = [place(first), place(first + 1 + offset)];
    draw("line", {x1, y1, x2, y2, class: cut ? "cut" : "", "data-link": `${from}:${to}`});
    if (!links.querySelector(`[data-link="${from}:${to}"]`)) {
      const cuts = counts(status) ? `--links ${from}:${to}` : `--one-way ${from}:${to},${to}:${from}`;
      const made = button(`cut ${from} from ${to}`, `partition ${cuts} --for ${FAULT_SECONDS}`);
      made.dataset.link = `${from}:${to}`;
      label(made);
      links.append(made);
    }
  }));
  names.forEach((name, number) => {
    const [cx, cy] = place(number);
    draw("circle", {cx, cy, r: 22, class: status.hosts[name].error ? "away" : ""});
    draw("text", {x: cx, y: cy}, name);
  });
}

function showFaults(faults) {
  const rows = faults.map((one) => {
    const left = one.stale ? "left over" : `${Math.round(one.seconds_left)} s left`;
    const whose = one.id === one.target ? one.host : `${one.host} ${one.target}`;
    return make("li", `${whose}: ${one.text}, ${left}`);
  });
  element("faults").replaceChildren(...(rows.length ? rows : [make("li", "none", "weak")]));
}

function hostCard(name) {
  const card = make("div", "", "host");
  card.id = `host-${name}`;
  const cut = button("cut it off", `partition --isolate ${name} --for ${FAULT_SECONDS}`);
  label(cut);
  card.append(make("h2", name), cut, faultButtons(HOST_FAULTS, `--host ${name}`));
  card.append(make("p", "", "replica"), make("div", "", "processes"));
  return card;
}

function faultButtons(kinds, target) {
  const buttons = make("div", "", "buttons");
  for (const [begin, kind] of kinds) {
    const words = [begin, target, kind.options, kind.lasts && `--for ${FAULT_SECONDS}`];
    buttons.append(button(begin, words.filter(Boolean).join(" ")));
    if (kind.ends) buttons.append(button(kind.ends, `${kind.ends} ${target}`));
  }
  buttons.querySelectorAll("button").forEach(label);
  return buttons;
}

// A fault's button gives way to the one that ends it.
function showButtons(parent, kinds, faults) {
  for (const [begin, kind] of kinds.filter(([, kind]) => kind.ends)) {
    const isInForce = faults.some((fault) => kind.names.includes(fault.fault));
    parent.querySelector(`[data-run^="${begin} "]`).hidden = isInForce;
    parent.querySelector(`[data-run^="${kind.ends} "]`).hidden = !isInForce;
  }
}

function processRow(host, name, open) {
  const row = make("details");
  row.dataset.process = name;
  row.open = open;
  row.append(make("summary"), faultButtons(PROCESS_FAULTS, `--process ${name} --host ${host}`));
  return row;
}

function showProcess(row, one, faults) {
  const again = one.restarts ? `, started again ${one.restarts} times` : "";
  const running = one.state === "RUNNING";
  const texts = running ? [`runs ${one.uptime}`, ...faults.map((fault) => fault.text)] : [one.state];
  const summary = row.querySelector("summary");
  summary.textContent = `${one.name}: ${texts.join(", ")}${again}`;
  summary.className = running && !faults.length ? "" : "bad";
  showButtons(row, PROCESS_FAULTS, faults);
}

function showHost(name, status) {
  const card = element(`host-${name}`) ?? element("hosts").appendChild(hostCard(name));
  const [host, replica] = [status.hosts[name], status.replicas[name]];
  showButtons(card, HOST_FAULTS, status.faults.filter((fault) => fault.host === name));
  const about = card.querySelector(".replica");
  if (replica) {
    const missing = replica.missing ? `, ${replica.missing} missing` : "";
    const memory = replica.redis ? `, ${(replica.redis.memory / 1e6).toFixed(1)} MB` : "";
    about.textContent = replica.reachable
      ? `replica: ${replica.applied} splits${missing}, digest ${replica.short_digest}${memory}`
      : `replica: no answer (${replica.error})`;
    about.className = `replica ${replica.reachable ? "" : "bad"}`;
  }
  const rows = card.querySelector(".processes");
  const names = host.processes.map((one) => one.name);
  for (const row of [...rows.children]) if (!names.includes(row.dataset.process)) row.remove();
  for (const one of host.processes) {
    const row = rows.querySelector(`[data-process="${one.name}"]`)
      ?? rows.appendChild(processRow(name, one.name, !counts(status)));
    const isOn = (fault) => fault.host === name && fault.target === one.name;
    showProcess(row, one, status.faults.filter(isOn));
  }
}

// A cluster without replicas has only the user's own programs.
function counts(status) {
  return Object.keys(status.replicas).length > 0;
}

function showState(status) {
  const equal = status.converged ? "all replicas hold the same" : "the replicas differ";
  const same = status.in_step ? "the replicas are in step" : equal;
  const paused = status.faults.some((fault) => FAULTS[fault.fault]?.effect === "freezes");
  const runs = !paused && Object.values(status.hosts).every((host) =>
    host.processes.length && host.processes.every((one) => one.state === "RUNNING"));
  const good = counts(status) ? status.converged || status.in_step : runs;
  const own = runs ? "all programs run" : "some programs do not run";
  element("state").textContent = counts(status) ? same : own;
  element("state").className = good ? "good" : "bad";
}

function show(status) {
  element("cluster").textContent = status.cluster;
  document.querySelectorAll("[data-counts]").forEach((node) => { node.hidden = !counts(status); });
  showState(status);
  showHelp(status);
  showJob(status.job);
  showWords(status.top);
  showWorkers(status);
  showLinks(status);
  showFaults(status.faults);
  for (const name of Object.keys(status.hosts)) showHost(name, status);
  points.push(status.figures);
  if (points.length > 300) points.shift();
  if (counts(status)) showCharts(points, status);
  element("log").textContent = status.log.toReversed().join("\n");
}

document.querySelectorAll("button[data-run]").forEach(label);
const events = new EventSource(`events?token=${encodeURIComponent(token)}`);
events.addEventListener("points", (event) => points.splice(0, points.length, ...JSON.parse(event.data)));
events.onmessage = (event) => show(JSON.parse(event.data));
events.onerror = () => {
  element("state").textContent = "the dashboard does not answer; trying again";
  element("state").className = "bad";
};
