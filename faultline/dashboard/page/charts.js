"use strict";
// Charts and worker activity lanes. All times are in seconds since the epoch.

const LANE_SECONDS = 15;
const DASHES = ["solid", "dash", "dot", "dashdot"]; // lines often coincide, and must not differ only in color
const date = (seconds) => new Date(seconds * 1000);

// Build a worker's activity lane, with a band for each fault and a bar for each batch of splits.
function lane(name, status) {
  const node = make("div", "", "lane");
  const bar = (from, to, title) => {
    const span = node.appendChild(make("span"));
    span.style.right = `${(100 * (status.at - to)) / LANE_SECONDS}%`;
    span.style.width = `${(100 * (to - from)) / LANE_SECONDS}%`;
    span.title = tooltip(title);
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

function draw(id, series, shapes) {
  const colors = getComputedStyle(document.documentElement);
  const color = (name) => colors.getPropertyValue(name);
  const isNarrow = document.getElementById(id).clientWidth < 260;
  Plotly.react(id, series.map((one, i) => ({mode: "lines", line: {dash: DASHES[i % DASHES.length]}, ...one})), {
    margin: {l: 40, r: 8, t: 28, b: 36},
    showlegend: series.length > 1,
    paper_bgcolor: "transparent",
    plot_bgcolor: "transparent",
    font: {color: color("--text")},
    xaxis: {gridcolor: color("--line"), type: "date", nticks: isNarrow ? 2 : 5, tickangle: 0},
    yaxis: {gridcolor: color("--line"), rangemode: "nonnegative", autorangeoptions: {include: 0}},
    legend: {orientation: "h", y: 1, yanchor: "bottom"},
    shapes,
  }, {displayModeBar: false, responsive: true});
}

// Plotly follows the size of the window, but the charts also widen when the command output appears.
new ResizeObserver(() => {
  for (const chart of document.querySelectorAll(".js-plotly-plot")) {
    if (chart.offsetParent) Plotly.Plots.resize(chart);
  }
}).observe(document.getElementById("charts"));

function showCharts(allPoints, status) {
  if (!window.Plotly) return; // Plotly is several megabytes, so it may still be loading.
  const points = allPoints.filter((one) => one.job === status.figures.job);
  const x = points.map((one) => date(one.at));
  const bands = status.bands.filter((band) => (band.ended ?? status.at) >= points[0].at);
  // Only a partition fills the whole height, so that other faults do not change its color.
  const isCut = (band) => band.traits.includes("cuts-off");
  const shapes = bands.map((band) => ({
    x0: date(Math.max(band.began, points[0].at)),
    x1: date(band.ended ?? status.at),
    yref: "paper", y0: isCut(band) || band.began === band.ended ? 0 : 0.86, y1: isCut(band) ? 0.86 : 1, layer: "below",
    fillcolor: `${band.colour}2a`,
    line: {color: band.colour, width: band.began === band.ended ? 1.5 : 0},
    label: {
      text: band.fault,
      textposition: "top left",
      font: {size: 10},
    },
  }));
  for (const {at, term, leader} of (status.raft?.elections ?? []).filter((one) => one.at >= points[0].at)) {
    shapes.push({
      type: "line", x0: date(at), x1: date(at), yref: "paper", y0: 0, y1: 0.86,
      line: {color: "gray", width: 1.5, dash: "dot"},
      label: {text: `${leader}, term ${term}`, textangle: -90, font: {size: 10}},
    });
  }
  const line = (name, value) => ({name, x, y: points.map((one) => value(one) ?? null)});
  const replicas = Object.keys(status.replicas);
  draw("missing", replicas.map((name) => line(name, (one) => one.missing[name])), shapes);
  draw("rate", [line("rate", (one) => one.rate)], shapes);
  if (!status.solution) draw("latency", ["p50", "p99"].map((name) => line(name, (one) => one[name])), shapes);
}
