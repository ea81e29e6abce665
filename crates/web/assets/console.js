// Draws the charts. A part that is read again brings new data for a chart that stays.
const charts = new Map();
const HEIGHT = 200;

/** The colour that a variable of the style has now, in a form that a canvas knows. */
function colour(name, alpha = 1) {
  const probe = document.createElement("i");
  probe.style.color = `var(--${name})`;
  document.body.append(probe);
  const [red, green, blue] = getComputedStyle(probe).color.match(/[\d.]+/g);
  probe.remove();
  return `rgba(${red}, ${green}, ${blue}, ${alpha})`;
}

/** The time in UTC, like all times on the pages. */
const clock = (seconds, end = 16) => new Date(seconds * 1000).toISOString().slice(11, end);
const short = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 2 });

/** Shows the values at the pointer. */
function showTip(chart, tip, series, unit) {
  const { idx, left } = chart.cursor;
  tip.hidden = idx === null || idx === undefined;
  if (tip.hidden) return;
  tip.replaceChildren(`${clock(chart.data[0][idx], 19)} UTC`);
  series.forEach(({ name, colour }, at) => {
    const dot = Object.assign(document.createElement("i"), { className: colour });
    tip.append(document.createElement("br"), dot, `${name} ${short.format(chart.data[at + 1][idx])}${unit}`);
  });
  tip.style.left = `${left > chart.over.clientWidth / 2 ? left - tip.offsetWidth - 12 : left + 12}px`;
}

function create(place, { slot, unit, series }, data) {
  const line = ({ colour: name }) => ({
    stroke: () => colour(name),
    fill: () => colour(name, series.length > 2 ? 0 : 0.08),
    width: 1.5,
    points: { show: false },
  });
  const axis = { stroke: () => colour("quiet"), font: `11px ${getComputedStyle(place).fontFamily}`, ticks: { show: false } };
  const times = { ...axis, size: 28, space: 70, incrs: [60, 120, 300, 600, 1_800], grid: { show: false }, values: (_, all) => all.map((time) => clock(time)) };
  const rates = { ...axis, size: 52, space: 36, grid: { stroke: () => colour("line"), width: 1 }, values: (_, all) => all.map((rate) => short.format(rate) + unit) };
  const tip = Object.assign(document.createElement("div"), { className: "tip", hidden: true });
  const size = () => ({ width: place.clientWidth, height: HEIGHT });
  const options = {
    ...size(),
    padding: [10, 14, 0, slot === 60 ? 12 : 0],
    series: [{}, ...series.map(line)],
    axes: [times, rates],
    scales: { y: { range: (_, _min, max) => [0, Math.max(max * 1.1, 1)] } },
    legend: { show: false },
    cursor: { y: false, drag: { x: false } },
    hooks: { setCursor: [(chart) => showTip(chart, tip, series, unit)] },
  };
  const chart = new uPlot(options, data, place);
  chart.over.append(tip);
  const observer = new ResizeObserver(() => chart.setSize(size()));
  observer.observe(place);
  return { chart, observer };
}

function draw() {
  for (const source of document.querySelectorAll("[data-chart]")) {
    const points = JSON.parse(source.dataset.points);
    const { slot, divisor, series } = points;
    if (series.length === 0) continue;
    const now = Math.floor(Date.now() / 1000 / slot) * slot;
    const times = series[0].counts.map((_, at, all) => now - (all.length - 1 - at) * slot);
    const data = [times, ...series.map(({ counts }) => counts.map((count) => count / divisor))];
    const names = series.map(({ name }) => name).join();
    const known = charts.get(source.dataset.chart);
    if (known?.names === names && known.chart.root.isConnected) {
      known.chart.setData(data);
      continue;
    }
    // A node has come or gone, so the chart has other lines.
    known?.observer.disconnect();
    known?.chart.destroy();
    charts.set(source.dataset.chart, { names, ...create(document.getElementById(source.dataset.chart), points, data) });
  }
}

let paused = false;

document.addEventListener("click", (event) => {
  const button = event.target.closest("[data-pause]");
  if (!button) return;
  paused = button.classList.toggle("paused");
  button.textContent = paused ? "Resume updates" : "Pause updates";
});
document.addEventListener("htmx:beforeRequest", (event) => {
  if (paused || document.hidden) event.preventDefault();
});
document.addEventListener("htmx:afterSettle", draw);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => charts.forEach(({ chart }) => chart.redraw()));
draw();
