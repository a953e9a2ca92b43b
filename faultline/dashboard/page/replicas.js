"use strict";
// The replica view: one row of boxes per replica (see faultline/cluster/wc_client/split_rows.py).

// The states that a split can be in, in the order in which they are stacked inside a box.
const STATES = {
  held: "present",
  filled: "was missing, now present",
  retracted: "retracted",
  missing_retraction: "retraction missing",
  arriving: "still arriving",
  missing: "missing",
  twice: "counted twice",
};
const ORIGIN_COLOURS = 6;
const inState = (row, ...states) =>
  Object.values(row).flat().reduce((sum, box) => states.reduce((n, s) => n + (box[s] ?? 0), sum), 0);

// Build one group for each origin. Groups have the same width in every row, so that boxes line up.
function groups(row, fill) {
  const strip = make("div", "", "strip");
  Object.entries(row).forEach(([origin, boxes], index) => {
    if (!boxes.length) return;
    const group = strip.appendChild(make("div", "", `group origin-${index % ORIGIN_COLOURS}`));
    group.dataset.origin = origin;
    group.style.setProperty("--boxes", boxes.length);
    fill(group, origin, boxes);
  });
  return strip;
}

function boxesOf(row, perBox) {
  return groups(row, (group, origin, boxes) => boxes.forEach((box, index) => {
    const node = group.appendChild(make("span", "", "box"));
    const states = Object.keys(STATES).filter((state) => box[state]);
    for (const state of states) node.appendChild(make("i", "", state)).style.flexGrow = box[state];
    const [first, last] = [index * perBox + 1, (index + 1) * perBox].map((seq) => `${origin}/${seq}`);
    const contents = states.map((state) => `${number(box[state])} ${STATES[state]}`).join(", ");
    node.title = `${perBox === 1 ? first : `${first} to ${last}`}: ${contents || "not counted"}`;
  }));
}

function countCell(count) {
  if (Number.isInteger(count)) return make("td", number(count), "count");
  const cell = make("td", count === null ? "not known yet" : "not available", "count weak");
  cell.title = count === null
    ? "A large job takes a while to add up."
    : "A map-reduce job has no word counts.";
  return cell;
}

function replicaRow(name, status) {
  const {rows} = status.job;
  const [row, replica] = [rows.replicas[name], status.replicas[name]];
  const node = make("tr");
  node.dataset.replica = name;
  node.appendChild(make("th", name)).append(age(status, replica.read_by ?? name));
  if (!row) {
    const reason = replica.error || `It did not report its ${unit}s. Run \`${program} provision\`.`;
    node.appendChild(message("td", `unknown: ${reason}`, "unknown bad")).colSpan = status.solution ? 6 : 5;
    return node;
  }
  const twice = Number.isInteger(replica.twice) ? number(replica.twice) : "unknown";
  const count = replica.digest ? status.counts[name] : 0;
  node.appendChild(make("td")).append(boxesOf(row, rows.per_box));
  node.append(
    make("td", number(replica.splits), "splits"),
    make("td", number(replica.missing), replica.missing ? "holes bad" : "holes"),
    ...(status.solution ? [make("td", twice, replica.twice ? "doubles bad" : "doubles")] : []),
    countCell(count),
    make("td", replica.short_digest, "digest weak"),
  );
  return node;
}

function unionRow({union, per_box: perBox}) {
  const node = make("tr", "", "union");
  node.append(make("th", "union"));
  node.appendChild(make("td")).append(boxesOf(union, perBox));
  node.append(make("td", number(inState(union, "held")), "splits"));
  node.appendChild(make("td", `${unit}s if the rows above are merged`, "weak")).colSpan = 3;
  return node;
}

function legend(rows, solution) {
  const boxes = Object.values(rows.replicas).flatMap((row) => Object.values(row).flat());
  // "Still arriving" comes and goes every second, so it is always listed.
  const always = ["held", "missing", "arriving", ...(solution ? ["twice"] : [])];
  const items = Object.entries(STATES)
    .filter(([state]) => always.includes(state) || boxes.some((box) => box[state]))
    .map(([state, text]) => {
      const item = make("span");
      item.appendChild(make("span", "", "box")).append(make("i", "", state));
      item.append(text);
      return item;
    });
  const remark = unit === "split" ? " (a split is a piece of the input)" : "";
  return [...items, make("span", `1 box = ${plural(rows.per_box, unit)}${remark}`)];
}

function showReplicas(status) {
  const rows = status.job?.rows;
  const names = Object.keys(status.replicas);
  // For a student's solution, the theory and the union row would give away the answer to the lab.
  const showsMerging = names.length > 1 && !status.solution;
  element("theory").hidden = !showsMerging;
  element("rows").hidden = element("legend").hidden = !rows;
  update("explanation", [message("span", status.explanation || `Start a job to see each replica's ${unit}s here.`)]);
  update("latest-repair", [message("span", status.latest_repair)]);
  if (!rows) return;
  element("twice").hidden = !status.solution;
  // The heading names the word that was counted, even while the user is typing another one.
  element("counted").textContent = element("counted").title = status.word ? `count of “${status.word}”` : "count";
  element("origins").replaceChildren(
    groups(rows.union, (group, origin) => group.append(make("span", `${unit}s from `, "optional"), origin)));
  const union = showsMerging ? [unionRow(rows)] : [];
  update("replica-rows", [...names.map((name) => replicaRow(name, status)), ...union]);
  update("legend", legend(rows, status.solution));
}
