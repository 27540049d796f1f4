// A time series chart, built on uPlot.

import type { JSX } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import UPlot from 'uplot';
import 'uplot/dist/uPlot.min.css';
import { formatTimeOfDay } from '../model/format.ts';
import { SAMPLE_WINDOW_MS } from '../model/samples.ts';
import { chartMarks } from '../state/store.ts';
import { useColorScheme, useElementSize } from './hooks.ts';

/**
 * One series of a chart. `color` is the name of a CSS custom property, so that the light and dark schemes can use
 * different colours.
 */
export interface ChartSeries {
  readonly name: string;
  readonly color: string;
}

interface LineChartProps {
  readonly title: string;
  readonly lines: readonly ChartSeries[];
  /**
   * The data in uPlot's format: the first array holds the times in seconds, and each further array holds the values of
   * one series.
   */
  readonly columns: readonly (readonly (number | null)[])[];
  /** The y axis extends at least to this value, so that noise near zero looks flat. */
  readonly minAxisRange: number;
  readonly format: (value: number) => string;
  /** Spaces the y axis ticks by a power of two, so that byte sizes are round numbers in kB and MB. */
  readonly usesBinaryTicks?: boolean;
  /** In CSS pixels, including the time axis. The chart grows to fill its panel. */
  readonly minHeight: number;
}

const TIME_TICK_STEPS_SECONDS: readonly number[] = [60, 120, 300];
/** In CSS pixels. */
const FONT_SIZE = 11;
const BINARY_TICK_STEPS: readonly number[] = Array.from({ length: 45 }, (_, i) => 2 ** i);

/** Plots the last five minutes, with the newest values on the right, and marks the changes of primary. */
export function LineChart(props: LineChartProps): JSX.Element {
  const { title, lines, columns, format, minHeight } = props;
  const [element, width, height] = useElementSize<HTMLDivElement>();
  const chart = useRef<UPlot | null>(null);
  const [hoveredIndex, setHoveredIndex] = useState<number | null>(null);
  const scheme = useColorScheme();
  const configKey = `${scheme} ${props.usesBinaryTicks ?? false} ${props.minAxisRange} ${lines.map(line => `${line.name}:${line.color}`).join()}`;
  useEffect(() => {
    if (width === 0) return undefined;
    const container = element.current!;
    const instance = new UPlot(
      buildPlotOptions(props, { width, height }, container, setHoveredIndex),
      columns as UPlot.AlignedData,
      container,
    );
    chart.current = instance;
    return () => instance.destroy();
  }, [configKey, width > 0]);
  useEffect(() => chart.current?.setSize({ width, height }), [width, height]);
  useEffect(() => chart.current?.setData(columns as UPlot.AlignedData), [columns, chartMarks.value]);
  const lastIndex = (columns[0]?.length ?? 0) - 1;
  const shownIndex = hoveredIndex !== null && hoveredIndex <= lastIndex ? hoveredIndex : lastIndex;
  const values = lines.map(({ name, color }, i) => ({ name, color, value: columns[i + 1]?.[shownIndex] ?? null }));
  const summary = values.map(({ name, value }) => `${name} ${value === null ? 'not known' : format(value)}`).join(', ');
  const markTexts = chartMarks.value.map(({ label, atMs }) => `${label} at ${formatTimeOfDay(atMs)}`);
  return (
    <figure class="chart">
      <figcaption class="legend">
        {values.map(({ name, color, value }) => (
          <span key={name} class="legend-entry">
            <i style={{ background: `var(${color})` }} />
            {name} <b>{value === null ? '–' : format(value)}</b>
          </span>
        ))}
        <time>{hoveredIndex === null ? 'now' : formatTimeOfDay((columns[0]?.[shownIndex] ?? 0) * 1000)}</time>
      </figcaption>
      <div
        ref={element}
        class="plot"
        style={{ minHeight: `${minHeight}px` }}
        role="img"
        aria-label={[`${title}: ${summary}`, ...markTexts].join('. ')}
      />
    </figure>
  );
}

function buildPlotOptions(
  props: LineChartProps,
  size: { readonly width: number; readonly height: number },
  element: HTMLElement,
  onHover: (index: number | null) => void,
): UPlot.Options {
  const css = getComputedStyle(element);
  const color = (name: string): string => css.getPropertyValue(name).trim();
  const axis = {
    stroke: color('--muted'),
    grid: { stroke: color('--line'), width: 1 },
    ticks: { show: false },
    font: `${FONT_SIZE}px system-ui, sans-serif`,
  };
  return {
    ...size,
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, points: { size: 7 } },
    scales: {
      x: {
        time: true,
        range: (_, __, max) => [
          (Number.isFinite(max) ? max : Date.now() / 1000) - SAMPLE_WINDOW_MS / 1000,
          Number.isFinite(max) ? max : Date.now() / 1000,
        ],
      },
      y: { range: (_, __, max) => [0, Math.max(props.minAxisRange, (max ?? 0) * 1.1)] },
    },
    axes: [
      {
        ...axis,
        size: 26,
        space: 48,
        incrs: [...TIME_TICK_STEPS_SECONDS],
        values: (_, ticks) => ticks.map(tick => formatTimeOfDay(tick * 1000).slice(0, 5)),
      },
      {
        ...axis,
        // The canvas would cut off a long label, such as the lag of a delayed replica.
        size: (_, labels: string[] | null) => Math.max(62, ...(labels ?? []).map(({ length }) => 18 + 7 * length)),
        // A low chart needs close ticks to show more than 0, and a high one wide ticks to show round numbers.
        space: plot => plot.height / 6,
        ...(props.usesBinaryTicks ? { incrs: [...BINARY_TICK_STEPS] } : {}),
        values: (_, ticks) => ticks.map(props.format),
      },
    ],
    series: [
      {},
      ...props.lines.map(line => ({
        label: line.name,
        stroke: color(line.color),
        width: 1.75,
        points: { show: false },
        spanGaps: false,
      })),
    ],
    hooks: {
      draw: [plot => drawMarks(plot, color('--text'))],
      setCursor: [
        plot => onHover(plot.cursor.left !== undefined && plot.cursor.left >= 0 ? (plot.cursor.idx ?? null) : null),
      ],
    },
  };
}

/** Draws a dashed line for each mark, and its label above the plot unless a newer label is in the way. */
function drawMarks(plot: UPlot, color: string): void {
  const { ctx, bbox } = plot;
  const pixel = UPlot.pxRatio;
  ctx.save();
  ctx.strokeStyle = ctx.fillStyle = color;
  ctx.lineWidth = pixel;
  ctx.setLineDash([3 * pixel, 3 * pixel]);
  ctx.font = `${FONT_SIZE * pixel}px system-ui, sans-serif`;
  ctx.textAlign = 'left';
  ctx.textBaseline = 'bottom';
  let freeUpToX = Number.POSITIVE_INFINITY;
  for (const { atMs, label } of chartMarks.peek()) {
    const x = Math.round(plot.valToPos(atMs / 1000, 'x', true));
    ctx.beginPath();
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
    ctx.stroke();
    const { width } = ctx.measureText(label);
    const left = Math.max(bbox.left, x - width);
    if (left + width > freeUpToX) continue;
    ctx.fillText(label, left, bbox.top - 2 * pixel);
    freeUpToX = left - FONT_SIZE * pixel;
  }
  ctx.restore();
}
