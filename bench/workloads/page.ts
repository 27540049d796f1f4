// Turns the results into the generated part of docs/performance.md, and into its chart.

import { type BarPanel, barChart } from '../lib/chart.ts';
import { markdownTable } from '../lib/publish.ts';
import { formatNumber, medianValue, ratioToPeer, type ScenarioResult } from '../lib/scenario.ts';
import { type CatalogResult, CPU_CAP, type ScalingResult } from './growth.ts';
import type { Target } from './scenarios.ts';

export interface WorkloadResult extends ScenarioResult {
  readonly target: Target;
}

export interface Results {
  /** Sentences on the machine, the versions and the rounds. */
  readonly setup: string;
  readonly workloads: WorkloadResult[];
  readonly scaling: ScalingResult[];
  readonly catalog: CatalogResult[];
  /** One line for each part that failed or was left out. */
  readonly problems: string[];
}

/** Relative to the page. */
export const CHART_PATH = 'images/workloads.svg';

/** The peers on the page, with their labels. */
export const PAGE_PEERS = [
  { name: 'understudy', label: 'Understudy' },
  { name: 'direct', label: 'Direct' },
  { name: 'pgbouncer', label: 'PgBouncer' },
  { name: 'pgpool', label: 'Pgpool-II' },
] as const;

const BEGIN_MARK = '<!-- Begin of the results. `npm run bench` writes them. -->';
const END_MARK = '<!-- End of the results. -->';

/** Returns the page with its results replaced. Throws if the page lacks the marks around them. */
export function replaceResults(page: string, results: string): string {
  const [begin, end] = [page.indexOf(BEGIN_MARK), page.indexOf(END_MARK)];
  if (begin === -1 || end < begin) throw new Error(`the page needs the lines ${BEGIN_MARK} and ${END_MARK}`);
  return `${page.slice(0, begin)}${BEGIN_MARK}\n\n${results}\n\n${page.slice(end)}`;
}

/** Compares the median of the rounds' ratios with the target, at the two decimals that the page shows. */
export function judge(result: WorkloadResult): 'met' | 'missed' | 'not measured' {
  const ratio = ratioToPeer(result, result.target.peer);
  if (ratio === null) return 'not measured';
  const shown = Number(ratio.median.toFixed(2));
  return (result.better === 'more' ? shown >= result.target.ratio : shown <= result.target.ratio) ? 'met' : 'missed';
}

/** Formats the results as Markdown. A part without results is left out. */
export function formatResults({ setup, workloads, scaling, catalog, problems }: Results): string {
  const section = (title: string, head: readonly string[], rows: readonly (readonly string[])[]): string[] =>
    rows.length === 0 ? [] : [title, markdownTable([head, ...rows]).trimEnd()];
  const workloadSection = (better: 'more' | 'less', title: string, peer: string): string[] =>
    section(
      title,
      ['', ...PAGE_PEERS.map(({ label }) => label), `Understudy ÷ ${peer}`, 'Target'],
      workloads.filter(result => result.better === better).map(formatWorkload),
    );
  const metCount = workloads.filter(result => judge(result) === 'met').length;
  return [
    `Understudy met ${metCount} of ${workloads.length} targets in this run. ${setup}`,
    `![The results of the tables below, as bars](${CHART_PATH})`,
    ...workloadSection('more', '### Throughput\n\nPages or transactions a second. More is better.', 'PgBouncer'),
    ...workloadSection('less', '### Reads beside writes\n\nMedian latency in milliseconds. Less is better.', 'direct'),
    ...section(
      `### More replicas\n\nThe page in a transaction, with each server capped at ${CPU_CAP * 100} % of a core.`,
      ['Replicas', 'Pages a second', 'Relative to the first row'],
      scaling.map(({ replicas, pagesPerSecond }) => [
        String(replicas),
        formatValue(pagesPerSecond),
        (pagesPerSecond / scaling[0]!.pagesPerSecond).toFixed(2),
      ]),
    ),
    ...section(
      '### A growing catalog\n\nThe page in autocommit, in a database with more and more other tables and views.',
      ['Other relations', 'Pages a second', 'Until a replica reads a new table', 'Memory of the router under load'],
      catalog.map(({ relations, pagesPerSecond, newTableMs, routerMegabytes }) => [
        relations.toLocaleString('en-US'),
        formatValue(pagesPerSecond),
        `${newTableMs.toFixed(0)} ms`,
        `${routerMegabytes.toFixed(0)} MB`,
      ]),
    ),
    ...(problems.length === 0 ? [] : ['### Missing from this run', problems.map(line => `- ${line}`).join('\n')]),
  ].join('\n\n');
}

function formatWorkload(result: WorkloadResult): string[] {
  const ratio = ratioToPeer(result, result.target.peer);
  return [
    result.title,
    ...PAGE_PEERS.map(({ name }) => formatValue(medianValue(result, name))),
    ratio === null ? '–' : `**${ratio.median.toFixed(2)}** (${ratio.least.toFixed(2)}–${ratio.greatest.toFixed(2)})`,
    `${result.better === 'more' ? '≥' : '≤'} ${result.target.ratio}: ${judge(result)}`,
  ];
}

function formatValue(value: number | null): string {
  if (value === null) return '–';
  return value >= 1000 ? Math.round(value).toLocaleString('en-US') : formatNumber(value);
}

/** Draws one panel for each workload, one for the replicas and one for the catalog. */
export function drawResults({ workloads, scaling, catalog }: Results): string {
  const bar = (label: string, value: number | null, isHighlighted = true): BarPanel['bars'][number] => ({
    label,
    value: value ?? 0,
    text: formatValue(value),
    isHighlighted,
  });
  const panels: BarPanel[] = [
    ...workloads.map(result => ({
      title: result.title,
      unit: result.better === 'more' ? 'a second; more is better' : 'median ms; less is better',
      bars: PAGE_PEERS.map(({ name, label }) => bar(label, medianValue(result, name), name === 'understudy')),
    })),
    {
      title: 'Page in a transaction, capped servers',
      unit: 'a second, by number of replicas',
      bars: scaling.map(row => bar(`${row.replicas} replica${row.replicas === 1 ? '' : 's'}`, row.pagesPerSecond)),
    },
    {
      title: 'Page, autocommit, growing catalog',
      unit: 'a second, by number of other relations',
      bars: catalog.map(row => bar(row.relations.toLocaleString('en-US'), row.pagesPerSecond)),
    },
  ];
  return barChart(panels.filter(({ bars }) => bars.length > 0));
}
