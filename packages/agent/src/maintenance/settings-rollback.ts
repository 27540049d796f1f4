// Rolls back a changed setting that keeps the local server from starting. A setting of the cluster is rolled back for
// all members. One from the configuration file, which belongs to the operator, is overridden until the file changes.

import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import {
  type ClusterState,
  type MemberReport,
  objectShape,
  type PostgresSettings,
  parseJsonWithShape,
  type SettingChanges,
  withoutResets,
  withSettingChanges,
} from '@understudy/core/cluster';
import {
  type AgentView,
  findRollbackChanges,
  listUntriedSettings,
  planRollbackTrials,
  type SettingSources,
} from '@understudy/core/failover';
import { readIfExists, writeFileAtomically } from '@understudy/os';
import { readFile } from '@understudy/os/fs';
import { listReloadableSettings, parseAutoConf } from '@understudy/postgres/config';
import type { PostgresServer } from '@understudy/postgres/instance';
import type { SettingsProposal } from './settings-sync.ts';

/** The settings that have their previous values at present. */
interface Rollback {
  readonly names: readonly string[];
  /** The settings with which the server did not start, and PostgreSQL's message. */
  readonly failed: SettingSources;
  readonly cause: string;
  /** The trials to make if the server does not start this way either. Null once it has started. */
  readonly nextTrials: readonly (readonly string[])[] | null;
}

export class SettingsRollback {
  readonly #server: PostgresServer;
  readonly #getState: () => ClusterState | null;
  #fileSettings: PostgresSettings;
  /** The settings of the last successful start. They are also on disk. */
  #started: SettingSources | null = null;
  /** The settings of the start that is under way. */
  #starting: SettingSources | null = null;
  #failures: { readonly cause: string; readonly settings: SettingSources; readonly count: number } | null = null;
  #rollback: Rollback | null = null;

  constructor(server: PostgresServer, getState: () => ClusterState | null) {
    this.#server = server;
    this.#getState = getState;
    this.#fileSettings = server.spec.settings.operatorSettings;
  }

  get #path(): string {
    return join(this.#server.spec.paths.memberDirectory, 'started-settings.json');
  }

  get #wanted(): SettingSources {
    return { cluster: { ...this.#started?.cluster, ...this.#getState()?.postgres?.values }, file: this.#fileSettings };
  }

  /** The values that postgresql.auto.conf must have in place of those in the cluster state. */
  get clusterOverrides(): SettingChanges {
    return this.#findChanges('cluster');
  }

  /** Why a setting of the configuration file is not in effect, or null. */
  get fileProblem(): string | null {
    const names = Object.keys(this.#findChanges('file'));
    return this.#rollback?.nextTrials === null && names.length > 0
      ? `${names.join(', ')}: ${this.#rollback.cause}`
      : null;
  }

  get reportFields(): Pick<MemberReport, 'untriedSettings' | 'rolledBack'> {
    const untriedSettings = this.#started ? listUntriedSettings(this.#started, this.#wanted) : [];
    const rollback = this.#rollback;
    return {
      ...(untriedSettings.length > 0 && { untriedSettings }),
      ...(rollback?.nextTrials === null && { rolledBack: { names: rollback.names, cause: rollback.cause } }),
    };
  }

  /** Reads the record of the last start. Without one, a server that already runs is taken to have its files' values. */
  async load(): Promise<void> {
    this.#started = await readFile(this.#path, 'utf8')
      .then(text => parseJsonWithShape<SettingSources>(text, objectShape({ cluster: 'object', file: 'object' })))
      .catch(() => null);
    if (this.#started === null && this.#server.pid !== null) this.#starting = await this.#readSettings();
  }

  /** Writes the configuration file's settings, except those that are rolled back. Throws file system errors. */
  async applyFileSettings(settings: PostgresSettings): Promise<void> {
    this.#fileSettings = settings;
    await this.#server.changeDefaults({
      operatorSettings: withoutResets({ ...settings, ...this.#findChanges('file') }),
    });
  }

  /** Call this before each start. Throws file system errors. */
  async prepareStart(): Promise<void> {
    if (this.#rollback?.nextTrials === null) this.#rollback = null;
    await this.applyFileSettings(this.#fileSettings);
    this.#starting = await this.#readSettings();
  }

  /**
   * Records a failed start, and returns true if the next start is a trial with other settings. The trials begin when
   * the same settings have failed twice in the same way, which rules out a passing fault.
   */
  async recordFailedStart(cause: string, view: AgentView, nowMs: number): Promise<boolean> {
    const settings = this.#wanted;
    if (this.#rollback?.nextTrials) return this.#beginTrial(this.#rollback.nextTrials, this.#rollback);
    const previous = this.#failures;
    const count = previous?.cause === cause && isDeepStrictEqual(previous.settings, settings) ? previous.count + 1 : 1;
    this.#failures = { cause, settings, count };
    if (count !== 2 || this.#started === null) return false;
    const reloadable = await listReloadableSettings(this.#server.spec.provider, this.#server.spec.account);
    const trials = planRollbackTrials(view, this.#started, settings, { cause, reloadable }, nowMs);
    return this.#beginTrial(trials, { failed: settings, cause });
  }

  /** Call this whenever the server is seen to run. Throws file system errors. */
  async recordRunning(): Promise<void> {
    const [before, started] = [this.#started, this.#starting];
    if (started === null) return;
    this.#starting = null;
    this.#started = started;
    this.#failures = null;
    this.#rollback &&= { ...this.#rollback, nextTrials: null };
    if (!isDeepStrictEqual(before, started)) await writeFileAtomically(null, this.#path, JSON.stringify(started));
  }

  /** Returns the change that rolls the settings back for all members, again and again until it is made. */
  propose(state: ClusterState, member: string): SettingsProposal | null {
    const rollback = this.#rollback;
    if (rollback?.nextTrials !== null) return null;
    const changes = this.clusterOverrides;
    const names = Object.keys(changes).join(', ');
    if (names === '') {
      // The operator may remove the cause and then set the same value again.
      this.#rollback = { ...rollback, failed: { ...rollback.failed, cluster: this.#started!.cluster } };
      return null;
    }
    const reason = `The change of ${names} was rolled back for all members, because PostgreSQL on ${member} does not start with it: ${rollback.cause}.`;
    return { nextState: withSettingChanges(state, changes), reason };
  }

  #beginTrial(
    [names, ...nextTrials]: readonly (readonly string[])[],
    { failed, cause }: Pick<Rollback, 'failed' | 'cause'>,
  ): boolean {
    this.#rollback = names === undefined ? null : { names, failed, cause, nextTrials };
    return this.#rollback !== null;
  }

  #findChanges(source: keyof SettingSources): SettingChanges {
    if (this.#rollback === null || this.#started === null) return {};
    const { names, failed } = this.#rollback;
    return findRollbackChanges(names, this.#started[source], failed[source], this.#wanted[source]);
  }

  async #readSettings(): Promise<SettingSources> {
    const { paths, settings } = this.#server.spec;
    const cluster = parseAutoConf(await readIfExists(join(paths.dataDirectory, 'postgresql.auto.conf')));
    return { cluster, file: settings.operatorSettings };
  }
}
