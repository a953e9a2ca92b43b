"use strict";
// Charts and worker activity lanes. All times are in seconds since the epoch.

const LANE_SECONDS = 15;
const LABEL_PIXELS = 13; // the height of a label in a chart
const DASHES = ["solid", "dash", "dot", "dashdot"]; // lines often coincide, and must not differ only in color
const date = (seconds) => new Date(seconds * 1000);

// Build a worker's activity lane, with a band for each fault and a bar for each batch of splits.
function lane(name, status) {
  const node = make("div", "", "lane");
  const bar = (from, to, title) => {
    const span = node.appendChild(make("span"));
    span.style.right = `${(100 * (status.at - to)) / LANE_SECONDS}%`;
    span.style.width = `${(100 * (to - from)) / LANE_SECONDS}%`;
    span.title = title;
    return span;
  };
  for (const band of status.bands.filter((one) => `${one.host} ${one.target}` === name)) {
    const opacity = band.began === band.ended ? "ff" : "44";
    bar(band.began, band.ended ?? status.at, band.text).style.background = band.colour + opacity;
  }
  for (const [from, to, splits] of status.lanes[name] ?? []) {
    const title = `${plural(splits, unit)} in ${Math.round(1000 * (to - from))} ms`;
    bar(from, to, title).className = "batch";
  }
  return node;
}

function draw(id, series, {shapes, annotations, top}) {
  const colors = getComputedStyle(document.documentElement);
  const color = (name) => colors.getPropertyValue(name);
  const isNarrow = document.getElementById(id).clientWidth < 260;
  Plotly.react(id, series.map((one, i) => ({mode: "lines", line: {dash: DASHES[i % DASHES.length]}, ...one})), {
    margin: {l: 40, r: 8, t: (isNarrow ? 48 : 28) + top, b: 36}, // a narrow legend takes two lines
    showlegend: series.length > 1,
    paper_bgcolor: "transparent",
    plot_bgcolor: "transparent",
    font: {color: color("--text")},
    xaxis: {gridcolor: color("--line"), type: "date", nticks: isNarrow ? 2 : 5, tickangle: 0},
    yaxis: {gridcolor: color("--line"), rangemode: "nonnegative", autorangeoptions: {include: 0}},
    legend: {orientation: "h", yref: "container", y: 1, yanchor: "top"},
    shapes,
    annotations,
  }, {displayModeBar: false, responsive: true});
}

// Plotly follows the size of the window, but the charts also grow with the command output and the faults.
new ResizeObserver(() => {
  for (const chart of document.querySelectorAll(".js-plotly-plot")) {
    if (chart.offsetParent) Plotly.Plots.resize(chart);
  }
}).observe(document.getElementById("charts"));

// Give each kind of fault a labeled row above the charts, so that simultaneous faults stay apart.
function faultRows(bands, start, now) {
  const kinds = [...new Set(bands.map((band) => band.fault))];
  const bottomOf = (kind) => kinds.indexOf(kind) * LABEL_PIXELS;
  const shapes = bands.flatMap((band) => {
    const isInstant = band.began === band.ended;
    const shape = {
      x0: date(Math.max(band.began, start)), x1: date(band.ended ?? now), yref: "paper", layer: "below",
      fillcolor: `${band.colour}2a`, line: {color: band.colour, width: isInstant ? 1.5 : 0},
    };
    const y0 = bottomOf(band.fault);
    const inRow = {...shape, ysizemode: "pixel", yanchor: 1, y0, y1: y0 + LABEL_PIXELS - 1};
    // Only a partition shades the whole chart, so that other faults do not change its color.
    return isInstant || band.traits.includes("cuts-off") ? [inRow, {...shape, y0: 0, y1: 1}] : [inRow];
  });
  const annotations = kinds.map((kind) => ({
    text: kind, font: {size: 10}, showarrow: false, borderpad: 0,
    xref: "paper", x: 0, xanchor: "left", yref: "paper", y: 1, yanchor: "bottom", yshift: bottomOf(kind),
  }));
  return {shapes, annotations, top: kinds.length * LABEL_PIXELS};
}

// Draw a line for each election. Where there is only room for one label, the latest gets it.
function electionLines(elections, secondsPerLabel) {
  let labeledAt = Infinity;
  return elections.toReversed().map(({at, term, leader}) => {
    const hasRoom = labeledAt - at >= secondsPerLabel;
    if (hasRoom) labeledAt = at;
    return {
      type: "line", x0: date(at), x1: date(at), yref: "paper", y0: 0, y1: 1,
      line: {color: "gray", width: 1.5, dash: "dot"},
      label: {text: hasRoom ? `${leader}, term ${term}` : "", textangle: -90, font: {size: 10}},
    };
  });
}

function showCharts(allPoints, status) {
  if (!window.Plotly) return; // Plotly is several megabytes, so it may still be loading.
  const points = allPoints.filter((one) => one.created === status.figures.created);
  const start = points[0].at;
  const marks = faultRows(status.bands.filter((band) => (band.ended ?? status.at) >= start), start, status.at);
  element("charts").style.setProperty("--fault-rows", `${marks.top}px`);

  const secondsPerPixel = (status.at - start) / (element("missing").clientWidth - 48);
  const elections = (status.raft?.elections ?? []).filter((one) => one.at >= start);
  marks.shapes.push(...electionLines(elections, LABEL_PIXELS * secondsPerPixel));

  const x = points.map((one) => date(one.at));
  const line = (name, value) => ({name, x, y: points.map((one) => value(one) ?? null)});
  const replicas = Object.keys(status.replicas);
  draw("missing", replicas.map((name) => line(name, (one) => one.missing[name])), marks);
  draw("rate", [line("rate", (one) => one.rate)], marks);
  if (!status.solution) draw("latency", ["p50", "p99"].map((name) => line(name, (one) => one[name])), marks);
}
