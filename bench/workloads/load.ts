// Runs pgbench for the workloads, all in the same way: with the extended protocol and one thread.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type PgbenchOutcome, type Progress, runPgbench } from '../lib/pgbench.ts';
import type { BenchEnvironment } from '../lib/scenario.ts';
import type { Peer } from '../peers/peer.ts';
import { requireEndpoint } from '../scenarios/pgbench-scenario.ts';
import { BLOG_SCRIPTS, type ScriptName } from './blog.ts';

export interface Load {
  /** One of the blog's scripts, or of pgbench's own. */
  readonly script: ScriptName | 'select-only' | 'tpcb-like';
  readonly clients: number;
  /** Transactions a second of all clients together. Without it, the clients never pause. */
  readonly rate?: number;
}

/** Runs the load through a peer. Rejects if pgbench or any transaction fails. */
export async function runLoad(
  load: Load,
  peer: Peer,
  { setting, seconds }: BenchEnvironment,
  onSecond: (progress: Progress) => void = () => undefined,
): Promise<PgbenchOutcome> {
  const { script, clients, rate } = load;
  const outcome = await runPgbench(
    {
      to: requireEndpoint(peer, 'mixed', 'extended'),
      mode: 'extended',
      clients,
      seconds,
      threads: 1,
      work: [...scriptArguments(script, setting.directory), ...(rate === undefined ? [] : ['-R', String(rate)])],
      ...(rate === undefined ? {} : { latencySampleRate: 1 }),
    },
    onSecond,
  );
  if (outcome.failed > 0) throw new Error(`${outcome.failed} transactions failed`);
  return outcome;
}

function scriptArguments(script: Load['script'], directory: string): string[] {
  if (script === 'select-only' || script === 'tpcb-like') return ['-b', script];
  const file = join(directory, `${script}.sql`);
  writeFileSync(file, BLOG_SCRIPTS[script]);
  return ['-f', file];
}
