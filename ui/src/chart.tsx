// The latency of writes in the last minutes, with a mark at each failover.

import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { colour, useDrawing } from "./components";
import { live } from "./live";
import { clock, counted, isFailover, milliseconds, number } from "./text";
import type { Second } from "./types";

const HEIGHT = 220;
/** The chart shows at least this many seconds, and otherwise begins with the first write. */
const SECONDS_MIN = 60;
/** Elections that follow each other within this time belong to one failover. */
const FAILOVER_SECONDS = 2;

function shownSeconds(): Second[] {
  const first = live.seconds.findIndex((second) => second.write_p99_us !== null);
  return live.seconds.slice(Math.max(0, Math.min(first < 0 ? Infinity : first, live.seconds.length - SECONDS_MIN)));
}

/** Returns the times of the failovers since the chart's first second. */
function failovers(): number[] {
  const seconds = live.events.filter(isFailover).map((event) => Math.floor(Date.parse(event.at) / 1_000));
  const first = shownSeconds()[0]?.at ?? Infinity;
  return seconds.filter((second, at) => second >= first && second - (seconds[at - 1] ?? 0) > FAILOVER_SECONDS);
}

function data(): uPlot.AlignedData {
  const seconds = shownSeconds();
  const millis = (micros: number | null) => (micros === null ? null : Math.max(micros, 1) / 1_000);
  return [
    seconds.map((second) => second.at),
    seconds.map((second) => millis(second.write_p50_us)),
    seconds.map((second) => millis(second.write_p99_us)),
  ];
}

export function LatencyChart() {
  const plot = useRef<uPlot | null>(null);
  const [pointed, setPointed] = useState<number | null>(null);
  const element = useDrawing<HTMLDivElement>((element) => {
    const made = (plot.current = new uPlot(options(element.clientWidth, setPointed), data(), element));
    return () => made.destroy();
  }, []);
  useEffect(() => plot.current?.setData(data()), [live.seconds]);
  const seconds = shownSeconds();
  const shown = seconds.at(pointed ?? -1);
  const worst = Math.max(0, ...seconds.map((second) => second.write_p99_us ?? 0));
  const marks = counted(failovers().length, "failover");
  const summary = `Last ${seconds.length} s: ${worst ? `highest p99 ${milliseconds(worst)}` : "no writes"}, ${marks}`;
  return (
    <>
      <div ref={element} class="chart" role="img" aria-label={summary} />
      <ul class="legend">
        <li>
          <span class="swatch p50" />
          p50 {milliseconds(shown?.write_p50_us)}
        </li>
        <li>
          <span class="swatch p99" />
          p99 {milliseconds(shown?.write_p99_us)}
        </li>
        <li>
          <span class="swatch mark" />
          failover
        </li>
        {shown && pointed !== null && <li>at {clock(shown.at * 1_000).slice(0, 8)}</li>}
      </ul>
      <p class="muted">{summary}.</p>
    </>
  );
}

function options(width: number, setPointed: (index: number | null) => void): uPlot.Options {
  const axis = { stroke: colour("muted"), grid: { stroke: colour("grid"), width: 1 }, ticks: { show: false } };
  const powersOfTen = (min: number, max: number) => [0.01, 0.1, 1, 10, 100, 1_000, 10_000].filter((it) => min <= it && it <= max);
  return {
    width,
    height: HEIGHT,
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    scales: { y: { distr: 3, range: (_, min, max) => uPlot.rangeLog(Math.min(min ?? 1, 1), Math.max(max ?? 10, 10), 10, true) } },
    series: [{}, line(colour("node-0"), 1.5), line(colour("node-3"), 2.5)],
    axes: [
      { ...axis, size: 30, space: 80, values: (_, times) => times.map((time) => clock(time * 1_000).slice(0, 8)) },
      {
        ...axis,
        size: 64,
        splits: (_, __, min, max) => powersOfTen(min, max),
        filter: (_, splits) => splits,
        values: (_, splits) => splits.map((millis) => `${millis < 1 ? millis : number(millis)} ms`),
      },
    ],
    hooks: { draw: [markFailovers], setCursor: [(plot) => setPointed(plot.cursor.idx ?? null)] },
  };
}

/** Returns a line that has a dot for each value without neighbours, which would otherwise be invisible. */
function line(stroke: string, width: number): uPlot.Series {
  const isolated = (values: ArrayLike<unknown>) =>
    Array.from(values, (_, at) => at).filter((at) => values[at] !== null && (values[at - 1] ?? values[at + 1] ?? null) === null);
  return { stroke, width, points: { show: false, size: 2 * width + 1, fill: stroke, filter: (plot, series) => isolated(plot.data[series]!) } };
}

function markFailovers(plot: uPlot) {
  const { ctx: context, bbox } = plot;
  context.save();
  context.strokeStyle = colour("text");
  context.lineWidth = devicePixelRatio;
  context.setLineDash([4 * devicePixelRatio, 3 * devicePixelRatio]);
  context.beginPath();
  for (const second of failovers()) {
    const x = Math.min(plot.valToPos(second, "x", true), bbox.left + bbox.width);
    context.moveTo(x, bbox.top);
    context.lineTo(x, bbox.top + bbox.height);
  }
  context.stroke();
  context.restore();
}
