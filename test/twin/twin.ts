import { prepareRuns } from './prepare.ts';
import { TwinRun } from './run.ts';
import { type Difference, type Scenario, SLOTS } from './scenario.ts';
import type { TwinServers } from './servers.ts';

/** Runs scenarios, each on objects of its own. */
export class Twin {
  readonly #servers: TwinServers;
  readonly #against: 'router' | 'primary';
  /** Beyond those of any earlier process on the same servers. */
  #next = (Math.trunc(Date.now() / 100) % 1e8) * 100;
  statements = 0;
  /** How often each entry of the list of what may differ was needed: one that is needed often may hide a fault. */
  readonly allowed: Map<string, number> = new Map();
  /** False: a definition of the last scenarios has sent all reads to the primary, where little can go wrong. */
  usesReplicas = false;
  #isUsed = false;
  #preparingMs = 0;
  #runningMs = 0;

  constructor(servers: TwinServers, against: 'router' | 'primary') {
    this.#servers = servers;
    this.#against = against;
  }

  /** What differed in each; null: nothing. A setup that is refused counts, too: nothing has been compared then. */
  async tryAll(scenarios: readonly Scenario[]): Promise<(Difference | null)[]> {
    // Definitions of earlier runs would make the router more careful than these alone do.
    if (this.#isUsed) await this.#servers.renewDatabase();
    this.#isUsed = true;
    const other = this.#servers[this.#against];
    const runs = scenarios.map(scenario => ({ scenario, names: { run: this.#next++, slot: this.#next % SLOTS } }));
    const startedMs = performance.now();
    const { refusals, usesReplicas } = await prepareRuns(this.#servers.plain, other, runs);
    this.usesReplicas = usesReplicas;
    const madeMs = performance.now();
    this.#preparingMs += madeMs - startedMs;
    const found: (Difference | null)[] = [];
    for (const [i, { scenario, names }] of runs.entries()) {
      const refusal = refusals[i];
      if (refusal) {
        found.push({ at: 0, step: 'setup', plain: ['refused', refusal], router: [], route: '' });
        continue;
      }
      const run = new TwinRun(this.#servers, other, names);
      const { statements, difference } = await run.run(scenario);
      for (const what of run.allowed) this.allowed.set(what, (this.allowed.get(what) ?? 0) + 1);
      this.statements += statements;
      found.push(difference);
    }
    this.#runningMs += performance.now() - madeMs;
    return found;
  }

  times(): string {
    return `${Math.round(this.#preparingMs / 1000)} s to prepare and ${Math.round(this.#runningMs / 1000)} s to run`;
  }
}
