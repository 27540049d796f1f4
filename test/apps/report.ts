// Turns the suite's measurements into its figures, and into the table of docs/applications.md.

import { describeMachine } from '../../bench/lib/machine.ts';
import { markdownTable } from '../../bench/lib/publish.ts';
import type { Measurement } from './measure.ts';

export const TARGETS = { replicaShare: 0.9, counterError: 0.02 } as const;

/** The most frequent statement shapes of each kind are listed. */
const MAX_SHAPES = 8;

/** Returns the replicas' share of the reads outside write transactions, from 0 to 1. */
export function replicaShare({ primary, replicas }: Measurement): number {
  return replicas.reads.length / (replicas.reads.length + primary.reads.length);
}

/** Returns the differences of the primary's and the replicas' counters from the logs, as a share of all reads. */
export function counterError({ primary, replicas }: Measurement): number {
  // A call counts on the replica that answered it, and not again on the primary that repeated it.
  const moved = replicas.movedSessionCalls.length;
  const [onPrimary, onReplicas] = [allReads(primary) - moved, allReads(replicas) + moved];
  return (Math.abs(primary.counted - onPrimary) + Math.abs(replicas.counted - onReplicas)) / (onPrimary + onReplicas);
}

const allReads = ({ reads, readsInWriteTransactions, sessionCalls }: Measurement['primary']): number =>
  reads.length + readsInWriteTransactions.length + sessionCalls.length;

const countStatements = (server: Measurement['primary']): number => allReads(server) + server.others.length;

/** Lists the statements that the servers ran and the router's reasons, to explain a missed target. */
export function describeStatements({ primary, replicas, reasons }: Measurement): string {
  const describe = (name: string, { counted, ...kinds }: typeof primary): string[] => [
    `${name}: the router counted ${counted} reads`,
    ...Object.entries(kinds).flatMap(([kind, texts]) => [`  ${kind}: ${texts.length}`, ...frequentShapes(texts)]),
  ];
  const routes = [...reasons].filter(([, reads]) => reads > 0).map(([reason, reads]) => `${reason} ${reads}`);
  return [
    `route reasons: ${routes.join(', ')}`,
    ...describe('primary', primary),
    ...describe('replicas', replicas),
  ].join('\n');
}

function frequentShapes(texts: readonly string[]): string[] {
  const counts = new Map<string, number>();
  for (const text of texts) {
    const shape = text.replace(/'[^']*'|(?<![a-z$])\d[\da-f]*/gi, '?').replace(/\s+/g, ' ');
    counts.set(shape, (counts.get(shape) ?? 0) + 1);
  }
  return [...counts]
    .sort(([, a], [, b]) => b - a)
    .slice(0, MAX_SHAPES)
    .map(([shape, count]) => `${String(count).padStart(10)}  ${shape.slice(0, 200)}`);
}

/** Formats the measurements, which are keyed by the description of their stack. */
export function formatTable(measurements: ReadonlyMap<string, Measurement>, command: string, postgres: string): string {
  const count = (value: number): string => value.toLocaleString('en-US');
  const percent = (share: number): string => `${(share * 100).toFixed(1)} %`;
  const ms = (microseconds: number): string => (microseconds / 1000).toFixed(2);
  const failed = (...tallies: Measurement['kills']['reads'][]): string =>
    `${tallies.flatMap(({ failures }) => failures).length} of ${count(tallies.reduce((sum, { requests }) => sum + requests, 0))}`;
  const rows = [...measurements].map(([stack, measurement]) => {
    const { primary, replicas, cpuMicroseconds: cpu, kills, switchovers } = measurement;
    return [
      stack,
      `${percent(replicaShare(measurement))} of ${count(primary.reads.length + replicas.reads.length)}`,
      percent(countStatements(replicas) / (countStatements(replicas) + countStatements(primary))),
      count(primary.readsInWriteTransactions.length),
      count(primary.routerQueries.length),
      percent(counterError(measurement)),
      `${(cpu.routed / cpu.plain).toFixed(2)} (${ms(cpu.routed)} / ${ms(cpu.plain)} ms)`,
      failed(kills.reads, switchovers.reads),
      failed(kills.writes),
      failed(switchovers.writes),
    ];
  });
  const table = markdownTable([
    [
      'stack',
      'reads on replicas',
      'all statements on replicas',
      'reads in write transactions',
      "router's queries on the primary",
      'error of the counters',
      "primary's CPU, with / without Understudy",
      'failed reads',
      'failed writes in kills',
      'failed writes in switchovers',
    ],
    [
      '*target*',
      `*at least ${TARGETS.replicaShare * 100} %*`,
      '',
      '',
      '',
      `*at most ${TARGETS.counterError * 100} %*`,
      '',
      '*0*',
      '',
      '*0*',
    ],
    ...rows,
  ]);
  const { cores, cpu, distribution } = describeMachine();
  return `${table}\nMeasured by \`${command}\` with PostgreSQL ${postgres}, on ${distribution} with ${cores} cores (${cpu}).\n`;
}

/** Returns the page with `table` between its two marker comments. */
export function replaceTable(page: string, table: string): string {
  const between = /(?<=<!-- table -->\n).*(?=<!-- end of table -->)/s;
  if (!between.test(page)) throw new Error('the page has no markers for the table');
  return page.replace(between, () => `\n${table}\n`);
}
