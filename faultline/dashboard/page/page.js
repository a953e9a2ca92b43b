"use strict";
// Data from hosts is always inserted as plain text, never as HTML. What the page says about the
// state of the cluster comes from the server (see page_summary.py).

let token = new URLSearchParams(location.search).get("token") ?? "";
const program = document.documentElement.dataset.program;
const element = (id) => document.getElementById(id);
const NUMBERS = new Intl.NumberFormat("en");
const number = (value) => NUMBERS.format(value);
const plural = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
const times = (count) => ({1: "once", 2: "twice"})[count] ?? `${count} times`;
const points = [];
let unit = "split"; // what the replicas are made of: splits, or files for a student's solution
const KEPT_POINTS = 300;
const FAULT_SECONDS = 60;
// How often to ask for a new status, and how long to wait for the answer before asking again.
const POLL_MS = 500;
const TIMEOUT_SECONDS = 10;
// Figures normally arrive every second. Older ones than this are marked as out of date.
const FRESH_SECONDS = 3;
// The top words are counted less often, so they are normally a little behind a running job.
const FRESH_WORDS_SECONDS = 30;
const FAULTS = JSON.parse(document.documentElement.dataset.faults);
const PROCESS_FAULTS = Object.values(FAULTS).filter((kind) => kind.hitsAny);
// These depend on the cluster, so they arrive with its status.
let hostFaults = [];
let customFaults = [];
const customFaultsOf = (process) => customFaults.filter((kind) => kind.process === process);

function make(name, contents = [], kind = "") {
  const node = document.createElement(name);
  node.append(...[contents].flat());
  if (kind) node.className = kind;
  return node;
}

// A suggested command, such as `fab heal`. Any other backtick may be part of a word or a file name,
// and so may one in the command's quoted arguments.
const COMMAND = /(?<![^\s(])`((?:fab|faultline) (?:'[^'\n]*'|"'"|[^`'\n])+)`/;
// Return a message as strings and <code> elements, with one element for each suggested command.
const prose = (text) => text.split(COMMAND).map((part, i) => (i % 2 ? make("code", part) : part));
const message = (name, text, kind) => make(name, prose(text), kind);

// Replace an element's children, unless they are unchanged. This keeps tooltips and selections open.
function update(id, children) {
  const old = element(id).children;
  const isSame = old.length === children.length && children.every((node, i) => node.isEqualNode(old[i]));
  if (!isSame) element(id).replaceChildren(...children);
}

// Return a note that marks a host's figures as out of date, or "" if they are current.
function age(status, host) {
  const seconds = status.ages[host];
  const isOld = seconds > FRESH_SECONDS && !status.hosts[host].error;
  return isOld ? make("small", ` ${Math.round(seconds)} s old`, "bad") : "";
}

function button(text, run) {
  const node = make("button", text);
  node.dataset.run = run;
  return node;
}

// Label a button with the command it runs.
function label(node) {
  if (!node.querySelector("code")) node.append(make("code", `${program} ${node.dataset.run}`));
}

function note(text) {
  const pane = element("typed");
  pane.append(...prose(`${text}\n`));
  pane.scrollTop = pane.scrollHeight;
}

const tokenHeader = () => ({"x-encoded-token": encodeURIComponent(token)});

function post(path, body) {
  return fetch(path, {method: "POST", headers: tokenHeader(), body});
}

async function run(command, pressed) {
  pressed.disabled = true;
  note(`$ ${program} ${command}`);
  // The command output pane is out of sight for most buttons, so also show the output beside them.
  document.querySelector("output")?.remove();
  const output = make("output", "running");
  if (!pressed.closest("#six")) pressed.after(output);
  const report = (text, hasFailed) => {
    output.replaceChildren(...prose(text));
    output.className = hasFailed ? "bad" : "";
    output.scrollTop = output.scrollHeight;
    note(text);
  };
  try {
    const response = await post("run", JSON.stringify({run: command}));
    if (response.status === 403) throw new Error(await response.text());
    const {code, text} = await response.json();
    report(`${text.trim()}${code ? ` (exit code ${code})` : ""}`, code);
  } catch (error) {
    report(`Cannot run the command: ${error.message}`, true);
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
  run(pattern ? `start-job --input '${pattern}' --no-wait` : "start-job --no-wait", event.submitter);
});

element("word").addEventListener("submit", async (event) => {
  event.preventDefault();
  try {
    const response = await post("word", new FormData(event.target).get("word").trim());
    if (!response.ok) throw new Error(await response.text());
  } catch (error) {
    note(`Cannot change the word: ${error.message}`);
  }
});

function showSummary({health, level, other_problems: problems, next_step: nextStep, fault_lines: faults}) {
  update("state", [message("span", health)]);
  element("state").className = level;
  element("problems").hidden = !problems.length;
  update("problems", problems.map((text) => message("p", text)));
  update("faults", faults.length ? faults.map((text) => message("li", text)) : [make("li", "none", "weak")]);
  showNextStep(nextStep);
}

function showJob({job, summary}) {
  update("job", [message("span", summary.job_line)]);
  element("job").title = job?.cause ?? "";
  const sent = job?.stream?.seconds ? job.stream.passed / job.stream.seconds : 0;
  element("progress").value = job?.total ? job.applied / job.total : sent;
}

function tableRow(cell, contents, kind = "") {
  const row = make("tr", "", kind);
  for (const content of contents) row.appendChild(make(cell)).append(content);
  return row;
}

let wordsMatchedAt = 0; // when the top words last matched their replica
function showWords({top, replicas, at}) {
  const rows = (top?.words ?? []).map(([word, count]) => tableRow("td", [number(count), word]));
  if (rows.length) {
    const caption = make("caption", `most frequent words on ${top.host}`);
    const basis = plural(top.applied, unit);
    if (top.digest === replicas[top.host]?.digest) {
      wordsMatchedAt = at;
    } else if (at - Math.max(top.at, wordsMatchedAt) > FRESH_WORDS_SECONDS) {
      caption.append(make("span", ` (out of date: counted ${Math.round(at - top.at)} s ago, in ${basis})`, "bad"));
    } else {
      caption.append(` (based on ${basis})`);
    }
    rows.unshift(caption);
  }
  update("top", rows);
}

function showWorkers(status) {
  const figure = (value, unit, per = 1, digits = 0) =>
    value === null ? "-" : `${(value / per).toFixed(digits)}${unit}`;
  const rows = status.workers.map((one) => {
    const name = `${one.host} ${one.name}`;
    const label = make("span", name);
    label.append(age(status, one.host));
    return tableRow("td", [
      label, one.splits === null ? "?" : number(one.splits), figure(one.speed, " MB/s", 1e6, 1), figure(one.cpu, "%"),
      figure(one.memory, " MB", 1e6), message("span", one.faults.join("; ")), lane(name, status),
    ], one.faults.length ? "bad" : "");
  });
  const titles = ["worker", `${unit}s`, "throughput", "CPU", "memory", "fault"];
  const heading = tableRow("th", [...titles, `activity in the last ${LANE_SECONDS} s`]);
  const caption = tableRow("th", ["", "", "while counting:", "", "", ""]);
  caption.children[2].colSpan = 2;
  element("workers").replaceChildren(caption, heading, ...rows);
  element("stragglers").textContent = status.stragglers.join(" ");
  element("missing-figures").textContent = status.summary.missing_figures;
  element("missing-figures").hidden = !status.summary.missing_figures;
}

// Return the point near the middle of a link that has room for a mark between the other links.
function clearPoint([[x1, y1], [x2, y2]], others) {
  const room = ([x, y]) => Math.min(11, ...others.map(([[ax, ay], [bx, by]]) =>
    Math.abs((bx - ax) * (y - ay) - (by - ay) * (x - ax)) / Math.hypot(bx - ax, by - ay)));
  return [0.5, 0.44, 0.56, 0.38, 0.62].map((t) => [x1 + t * (x2 - x1), y1 + t * (y2 - y1)])
    .reduce((best, point) => (room(point) > room(best) ? point : best));
}

function showLinks(status) {
  const names = Object.keys(status.hosts);
  const [centre, radius] = names.length === 3 ? [112, 78] : [96, 62]; // a triangle needs less room below
  const place = (index) => {
    const angle = (2 * Math.PI * index) / names.length - Math.PI / 2;
    return [120 + 92 * Math.cos(angle), centre + radius * Math.sin(angle)];
  };
  const picture = element("picture");
  picture.replaceChildren();
  const draw = (name, values, text = "") => {
    const node = document.createElementNS("http://www.w3.org/2000/svg", name);
    for (const [key, value] of Object.entries(values)) node.setAttribute(key, value);
    node.textContent = text;
    picture.append(node);
  };
  const links = element("links");
  const isRedisDown = (name) => (status.summary.conditions[name].redis ?? "running") !== "running";
  const pairs = names.flatMap((from, first) => names.slice(first + 1).map((to) => [from, to]));
  const ends = pairs.map((pair) => pair.map((name) => place(names.indexOf(name))));
  pairs.forEach(([from, to], index) => {
    const reached = (a, b) => status.reachability[a]?.[b] ?? true;
    const cut = !reached(from, to) || !reached(to, from);
    const [x, y] = clearPoint(ends[index], ends.toSpliced(index, 1));
    // Draw each half of the link. If it is cut, leave a gap between the halves for the mark.
    for (const [x2, y2] of ends[index]) {
      const gap = cut ? 10 / Math.hypot(x2 - x, y2 - y) : 0;
      const [x1, y1] = [x + gap * (x2 - x), y + gap * (y2 - y)];
      draw("line", {x1, y1, x2, y2, class: cut ? "cut" : "", "data-link": `${from}:${to}`});
    }
    if (cut) draw("path", {d: `M${x - 4.5},${y - 4.5} l9,9 m0,-9 l-9,9`});
    if (!links.querySelector(`[data-link="${from}:${to}"]`)) {
      const cuts = `${hasReplicas(status) && !status.solution ? "--links" : "--between"} ${from}:${to}`;
      const node = button(`disconnect ${from} from ${to}`, `partition ${cuts} --for ${FAULT_SECONDS}`);
      node.dataset.link = `${from}:${to}`;
      label(node);
      links.append(node);
    }
  });
  names.forEach((name, index) => {
    const [cx, cy] = place(index);
    const role = name === leaderOf(status) ? "leader" : "";
    draw("circle", {cx, cy, r: 19, class: status.hosts[name].error ? "away" : role});
    draw("text", {x: cx, y: cy, class: status.hosts[name].error ? "" : role}, name);
    const trouble = status.hosts[name].error ? "no response" : isRedisDown(name) && "no Redis";
    if (trouble) draw("text", {x: cx + (cx - 120) / 20, y: cy + (cy > centre + 1 ? 30 : -30), class: "warning"}, trouble);
  });
  element("slow-links").hidden = !picture.querySelector(".cut");
}

// Return the Raft leader, or null if no host has heard from one in the last few seconds.
const leaderOf = ({raft}) => (raft?.age <= FRESH_SECONDS ? raft.leader : null);

function showRaft(status) {
  const {raft} = status;
  document.querySelectorAll("[data-raft]").forEach((node) => { node.hidden = !raft; });
  if (!raft) return;
  const last = raft.leader ? `for ${Math.round(raft.age)} s (last: ${raft.leader}, term ${raft.term})` : "yet";
  element("leader").textContent =
    leaderOf(status) ? `Raft leader: ${raft.leader}, term ${raft.term}` : `No Raft leader has answered ${last}`;
  element("leader").className = leaderOf(status) ? "" : "bad";
  const rows = raft.elections.toReversed().map(({at, term, leader, unseen}) => {
    const gap = unseen ? ` (no leader seen in ${unseen === 1 ? "term" : `terms ${term - unseen} to`} ${term - 1})` : "";
    return make("li", `${date(at).toLocaleTimeString("en-GB")} ${leader} won term ${term}${gap}`);
  });
  update("elections", rows.length ? rows : [make("li", "none seen yet", "weak")]);
}

function hostCard(name) {
  const card = make("div", "", "host");
  card.id = `host-${name}`;
  const cut = button("isolate", `partition --isolate ${name} --for ${FAULT_SECONDS}`);
  label(cut);
  card.append(make("h2", name), cut, faultButtons(hostFaults, `--host ${name}`));
  card.append(make("p", "", "memory weak"), make("div", "", "processes"));
  return card;
}

function faultButtons(kinds, target) {
  const buttons = make("div", "", "buttons");
  for (const kind of kinds) {
    const words = [kind.command, target, kind.options, kind.lasts ? `--for ${FAULT_SECONDS}` : ""];
    buttons.append(button(kind.command, words.filter(Boolean).join(" ")));
    if (kind.ends) buttons.append(button(kind.ends, `${kind.ends} ${target}`));
  }
  buttons.querySelectorAll("button").forEach(label);
  return buttons;
}

// While a fault is active, show the button that heals it instead of the one that injects it.
function showButtons(parent, kinds, faults) {
  for (const kind of kinds.filter(({ends}) => ends)) {
    const isOfKind = (fault) => kind.names.includes(fault.fault) && fault.traits.includes("custom") === kind.isCustom;
    const isActive = faults.some(isOfKind);
    parent.querySelector(`[data-run^="${kind.command} "]`).hidden = isActive;
    parent.querySelector(`[data-run^="${kind.ends} "]`).hidden = !isActive;
  }
}

function processRow(host, name, open) {
  const row = make("details");
  row.dataset.process = name;
  row.open = open;
  row.append(make("summary"), faultButtons(PROCESS_FAULTS, `--process ${name} --host ${host}`));
  if (customFaultsOf(name).length) row.append(faultButtons(customFaultsOf(name), `--host ${host}`));
  return row;
}

function showProcess(row, one, condition, faults) {
  const isRunning = condition === "running";
  const texts = [isRunning ? `running (uptime ${one.uptime})` : condition, ...faults.map((fault) => fault.text)];
  if (one.restarts) texts.push(`restarted ${times(one.restarts)}`);
  const summary = row.querySelector("summary");
  summary.replaceChildren(...prose(`${one.name}: ${texts.join(", ")}`));
  summary.className = isRunning && !faults.length ? "" : "bad";
  showButtons(row, [...PROCESS_FAULTS, ...customFaultsOf(one.name)], faults);
}

function showHost(name, status) {
  const card = element(`host-${name}`) ?? element("hosts").appendChild(hostCard(name));
  const host = status.hosts[name];
  showButtons(card, hostFaults, status.faults.filter((fault) => fault.host === name));
  const redis = status.replicas[name]?.redis;
  card.querySelector(".memory").textContent = redis ? `The replica uses ${(redis.memory / 1e6).toFixed(1)} MB.` : "";
  const rows = card.querySelector(".processes");
  const names = host.processes.map((one) => one.name);
  for (const row of [...rows.children]) if (!names.includes(row.dataset.process)) row.remove();
  for (const one of host.processes) {
    const row = rows.querySelector(`[data-process="${one.name}"]`)
      ?? rows.appendChild(processRow(name, one.name, !hasReplicas(status)));
    const isOn = (fault) => fault.host === name && fault.target === one.name;
    showProcess(row, one, status.summary.conditions[name][one.name], status.faults.filter(isOn));
  }
}

// A cluster without replicas runs only the user's programs, not the word count.
function hasReplicas(status) {
  return Object.keys(status.replicas).length > 0;
}

const showNextStep = (command) => element("six").querySelectorAll("button")
  .forEach((node) => { node.ariaCurrent = node.dataset.run.split(" ")[0] === command ? "step" : null; });

function show(status) {
  element("cluster").textContent = status.cluster;
  document.querySelectorAll("[data-counts]").forEach((node) => { node.hidden = !hasReplicas(status); });
  unit = status.unit ?? "split";
  document.querySelectorAll("[data-unit]").forEach((node) => { node.textContent = `${unit}s`; });
  element("working").hidden = !status.workers.length;
  element("latency").parentNode.hidden = Boolean(status.solution);
  showSummary(status.summary);
  showJob(status);
  showReplicas(status);
  showWords(status);
  showWorkers(status);
  showLinks(status);
  showRaft(status);
  for (const name of Object.keys(status.hosts)) showHost(name, status);
  points.push(status.figures);
  points.splice(0, points.length - KEPT_POINTS);
  if (hasReplicas(status) && (areChartsInView || updates++ % 10 === 0)) showCharts(points, status);
  const log = status.log.toReversed().join("\n");
  if (element("log").textContent !== log) element("log").textContent = log;
}

// Redrawing the charts costs more than the rest of the page, so do it less often while they are out of sight.
let [areChartsInView, updates] = [false, 0];
new IntersectionObserver((changes) => { areChartsInView = changes.at(-1).isIntersecting; }, {rootMargin: "-80px 0px"})
  .observe(element("missing"));

let receivedAt, staleTimer;
function markStale() {
  const since = receivedAt ? `, showing figures from ${receivedAt.toLocaleTimeString()}` : "";
  element("state").textContent = `connection lost${since}`;
  element("state").className = "bad";
  document.body.classList.add("stale");
  showNextStep(null);
}

let shownAt = 0; // the time of the status on the page, by the server's clock
function receive({status, missed_points: missedPoints, host_faults: hostFaultNames, custom_faults: ownFaults}) {
  hostFaults = hostFaultNames.map((name) => FAULTS[name]);
  customFaults = ownFaults;
  shownAt = status.at;
  receivedAt = new Date();
  clearTimeout(staleTimer);
  staleTimer = setTimeout(markStale, 1000 * FRESH_SECONDS);
  document.body.classList.remove("stale");
  points.push(...missedPoints);
  show(status);
}

// Poll instead of following an event stream. Each stream would occupy one of the six connections
// that a browser allows, even from the back/forward cache, and the seventh page would not load.
async function poll() {
  let news = null;
  try {
    const response = await fetch("update", {
      headers: {...tokenHeader(), "x-shown-at": shownAt},
      cache: "no-store", // otherwise, the tabs wait for each other's requests
      signal: AbortSignal.timeout(1000 * TIMEOUT_SECONDS),
    });
    if (response.status === 403) {
      askForToken();
      return;
    }
    if (response.status === 200) news = await response.json();
    if (!response.ok) markStale();
  } catch {
    markStale();
  }
  // The server has a new status just before each full second.
  setTimeout(poll, POLL_MS - (Date.now() % POLL_MS));
  if (news) receive(news);
}

function askForToken() {
  // The dashboard was restarted, perhaps for another cluster. Start again with an empty page.
  if (shownAt) {
    location.reload();
    return;
  }
  element("wrong-token").hidden = !token;
  element("sign-in").hidden = false;
  element("token").focus();
  element("token").select();
}

// Return the token in a pasted link, or the text itself if it is not a link with a token.
function tokenIn(text) {
  const parameter = text.match(/\btoken=[^&#\s"]*/);
  return parameter ? new URLSearchParams(parameter[0]).get("token") : text.trim();
}

element("sign-in").addEventListener("submit", (event) => {
  event.preventDefault();
  token = tokenIn(element("token").value);
  history.replaceState(null, "", `?token=${encodeURIComponent(token)}`); // for the next reload
  element("sign-in").hidden = true;
  poll();
});

document.querySelectorAll("button[data-run]").forEach(label);
poll();
