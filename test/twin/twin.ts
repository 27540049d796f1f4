// Runs batches of scenarios for the differential test and collects statistics about them.

import { prepareRuns } from './prepare.ts';
import { TwinRun } from './run.ts';
import { type Difference, PLACEHOLDER_SLOTS, type Scenario } from './scenario.ts';
import type { TwinServers } from './servers.ts';
import type { TwinEndpoint } from './wire-client.ts';

/** With `two-proxies`, the migrations go through the first proxy, and the other clients through the second. */
type Target = 'router' | 'primary' | 'two-proxies';

/** Runs scenarios, each on its own database objects. */
export class Twin {
  readonly #servers: TwinServers;
  readonly #against: Target;
  /** Starts above the run IDs of any earlier process that used the same servers. */
  #nextRunId = (Math.trunc(Date.now() / 100) % 1e8) * 100;
  statements = 0;
  /** How often each allowed difference occurred. A frequent one may be masking a bug. */
  readonly allowed: Map<string, number> = new Map();
  /** False if a definition in the last batch sent all reads to the primary, so that routing was barely tested. */
  usesReplicas = false;
  #isUsed = false;
  #preparingMs = 0;
  #runningMs = 0;

  constructor(servers: TwinServers, against: Target) {
    this.#servers = servers;
    this.#against = against;
  }

  /**
   * Returns each scenario's difference, or null if it had none. A failed setup counts as a difference, because nothing
   * was compared.
   */
  async runAll(scenarios: readonly Scenario[]): Promise<(Difference | null)[]> {
    // Use a new database, because definitions from earlier batches would make the router more cautious than these alone
    // do.
    if (this.#isUsed) await this.#servers.recreateDatabase();
    this.#isUsed = true;
    const hasLimits =
      this.#against === 'router' && scenarios.some(({ steps }) => steps.some(({ kind }) => kind === 'limits'));
    const endpoints = this.#against === 'two-proxies' ? this.#servers.proxies : [this.#servers[this.#against]];
    const [migrations, other = migrations] = (hasLimits ? [await this.#servers.getLimitedRouter()] : endpoints) as [
      TwinEndpoint,
      TwinEndpoint?,
    ];
    const runs = scenarios.map(scenario => ({
      scenario,
      names: { run: this.#nextRunId++, slot: this.#nextRunId % PLACEHOLDER_SLOTS },
    }));
    const startedMs = performance.now();
    const { refusals, usesReplicas } = await prepareRuns(this.#servers.plain, other, runs, migrations);
    this.usesReplicas = usesReplicas;
    const preparedMs = performance.now();
    this.#preparingMs += preparedMs - startedMs;
    const differences: (Difference | null)[] = [];
    for (const [i, { scenario, names }] of runs.entries()) {
      const refusal = refusals[i];
      if (refusal) {
        differences.push({ at: 0, step: 'setup', plain: ['refused', refusal], router: [], route: '' });
        continue;
      }
      const run = new TwinRun(this.#servers, other, names, migrations);
      const { statements, difference } = await run.run(scenario);
      for (const what of run.allowed) this.allowed.set(what, (this.allowed.get(what) ?? 0) + 1);
      this.statements += statements;
      differences.push(difference);
    }
    this.#runningMs += performance.now() - preparedMs;
    return differences;
  }

  formatTimings(): string {
    return `${Math.round(this.#preparingMs / 1000)} s to prepare and ${Math.round(this.#runningMs / 1000)} s to run`;
  }
}
