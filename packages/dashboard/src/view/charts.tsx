// The panels with the charts of replication lag and traffic.

import type { JSX } from 'preact';
import { useMemo, useState } from 'preact/hooks';
import { formatBytes, formatDuration, formatRate } from '../model/format.ts';
import { type ChartSample, toChartColumns } from '../model/samples.ts';
import { chartSamples, clusterStatus } from '../state/store.ts';
import { type ChartSeries, LineChart } from './line-chart.tsx';

/** In CSS pixels. Reads and writes have separate plots, because reads can outnumber writes a hundredfold. */
const MIN_HEIGHTS = { lag: 176, reads: 88, writes: 66 } as const;

/** Number of distinct member colours. The colours repeat if there are more members. */
const MEMBER_COLOR_COUNT = 8;

const LAG_UNITS = {
  time: {
    label: 'Time',
    minAxisRange: 20,
    format: formatDuration,
    getValue: (sample: ChartSample, id: string) => sample.lag[id]?.ms ?? null,
  },
  bytes: {
    label: 'Bytes',
    minAxisRange: 64 * 1024,
    format: formatBytes,
    getValue: (sample: ChartSample, id: string) => sample.lag[id]?.bytes ?? null,
  },
} as const;
type LagUnit = keyof typeof LAG_UNITS;

/** Plots each replica's lag over time. */
export function LagChart(): JSX.Element {
  const [unit, setUnit] = useState<LagUnit>('time');
  const { minAxisRange, format, getValue } = LAG_UNITS[unit];
  const ids = getSortedMemberIds();
  const lines = ids
    .map((id, i) => ({ name: id, color: `--member-${i % MEMBER_COLOR_COUNT}` }))
    .filter(line => hasLagSamples(line.name));
  const names = lines.map(line => line.name);
  const columns = useMemo(
    () => toChartColumns(chartSamples.value, names, getValue),
    [chartSamples.value, names.join(), unit],
  );
  return (
    <section class="panel charts" aria-labelledby="lag-title">
      <header class="panel-head">
        <h2 id="lag-title">Replication lag</h2>
        <UnitSwitch unit={unit} onChange={setUnit} />
      </header>
      <LineChart
        title="Replication lag"
        lines={lines}
        columns={columns}
        minAxisRange={minAxisRange}
        format={format}
        usesBinaryTicks={unit === 'bytes'}
        minHeight={MIN_HEIGHTS.lag}
      />
    </section>
  );
}

function getSortedMemberIds(): readonly string[] {
  return (clusterStatus.value?.members ?? [])
    .map(member => member.id)
    .sort((a, b) => a.localeCompare(b, 'en', { numeric: true }));
}

function hasLagSamples(id: string): boolean {
  return chartSamples.value.some(sample => id in sample.lag);
}

function UnitSwitch({
  unit,
  onChange,
}: {
  readonly unit: LagUnit;
  readonly onChange: (unit: LagUnit) => void;
}): JSX.Element {
  return (
    <div class="segments" role="group" aria-label="Lag in">
      {(Object.keys(LAG_UNITS) as LagUnit[]).map(unitOption => (
        <button key={unitOption} type="button" aria-pressed={unitOption === unit} onClick={() => onChange(unitOption)}>
          {LAG_UNITS[unitOption].label}
        </button>
      ))}
    </div>
  );
}

const READ_SERIES: readonly ChartSeries[] = [
  { name: 'reads/s', color: '--reads' },
  { name: 'shared reads/s', color: '--muted' },
];
const WRITE_SERIES: readonly ChartSeries[] = [{ name: 'writes/s', color: '--writes' }];

/** Plots the statements per second that pass through the router. */
export function TrafficChart(): JSX.Element {
  const reads = useMemo(
    () =>
      toChartColumns(
        chartSamples.value,
        ['run', 'shared'],
        ({ rates }, name) => (name === 'run' ? rates?.readsTotal : rates?.sharedReads) ?? null,
      ),
    [chartSamples.value],
  );
  const writes = useMemo(
    () => toChartColumns(chartSamples.value, ['writes'], ({ rates }) => rates?.writes ?? null),
    [chartSamples.value],
  );
  return (
    <section class="panel charts" aria-labelledby="traffic-title">
      <header class="panel-head">
        <h2 id="traffic-title">Reads and writes</h2>
      </header>
      <LineChart
        title="Reads"
        lines={READ_SERIES}
        columns={reads}
        minAxisRange={10}
        format={formatRate}
        minHeight={MIN_HEIGHTS.reads}
      />
      <LineChart
        title="Writes"
        lines={WRITE_SERIES}
        columns={writes}
        minAxisRange={10}
        format={formatRate}
        minHeight={MIN_HEIGHTS.writes}
      />
    </section>
  );
}
