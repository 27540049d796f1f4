// Reads and changes the settings of PostgreSQL and of Understudy for the whole cluster, for `understudy config`.

import {
  type ClusterState,
  findSettingKey,
  getSettingScope,
  type MemberId,
  type MemberReport,
  type PostgresSettings,
  requireFeatures,
  SETTING_KEYS,
  type SettingChanges,
  type SettingKey,
  type Settings,
  type SoftwareList,
  UnderstudyError,
  validateClusterSetting,
  withoutResets,
  withSettingChanges,
} from '@understudy/core/cluster';
import { listPendingRestart } from '@understudy/core/failover';
import { listPreloadedLibraries } from '@understudy/core/import';
import { type Connection, withConnection } from '@understudy/postgres/client';
import { affectsResults, findMissingLibraries, readCurrentSettings } from '@understudy/postgres/config';
import pg from 'pg';
import type { OperationResult, SettingsController } from '../api/facade.ts';
import type { MemberStatus, SettingsResponse } from '../api/types.ts';
import { withAgreedPolicy } from '../settings/policy.ts';
import {
  checkAgainstCluster,
  checkDurabilityChange,
  getSharedValues,
  isDurabilityApplied,
  listTlsModeConflicts,
  rejectMisspelledSetting,
  suggestSetting,
  withSharedChanges,
  withSharedSettings,
} from '../settings/shared.ts';
import type { ConnectionUrls } from './connection-urls.ts';
import type { OperationContext } from './context.ts';

const QUERY_TIMEOUT_MS = 3000;
/** invalid_parameter_value, invalid_name and undefined_object. */
const INVALID_VALUE_CODES: ReadonlySet<unknown> = new Set(['22023', '42602', '42704']);

/** Returns PostgreSQL's error message if it rejects one of the settings, or else null. */
type SettingsValidator = (settings: PostgresSettings) => Promise<string | null>;

export interface OwnSettingsDeps {
  readonly software: () => SoftwareList;
  readonly processSettings: () => SettingsResponse['processes'];
  /** The settings in this machine's configuration. */
  readonly configuredSettings: () => Settings;
}

export class ClusterSettingsController implements SettingsController {
  readonly #context: OperationContext;
  readonly #urls: ConnectionUrls;
  readonly #own: OwnSettingsDeps;
  readonly #validate: SettingsValidator;

  constructor(context: OperationContext, urls: ConnectionUrls, own: OwnSettingsDeps, validate: SettingsValidator) {
    this.#own = own;
    this.#context = context;
    this.#urls = urls;
    this.#validate = validate;
  }

  async read(): Promise<SettingsResponse> {
    const members = this.#context.status.members.map(async member => {
      const settings = await this.#query(member, connection => readCurrentSettings(connection));
      return {
        id: member.id,
        settings:
          settings?.map(({ name, value, source, isPendingRestart, context }) => ({
            name,
            value,
            source,
            isPendingRestart,
            affectsResults: affectsResults({ name, context }),
            isReadOnly: context === 'internal',
          })) ?? null,
      };
    });
    const { postgres, settings } = this.#context.state;
    const cluster = withoutResets({ ...postgres?.values, ...getSharedValues(settings) });
    return { cluster, members: await Promise.all(members), processes: this.#own.processSettings() };
  }

  async change(changes: SettingChanges, isDryRun: boolean, timeoutMs: number): Promise<OperationResult> {
    const stored = this.#context.state.postgres?.values ?? {};
    const own = Object.entries(changes).flatMap(([name, value]) => {
      // ALTER SYSTEM can store any name with a dot, and `unset` must be able to remove it.
      if (value === null && typeof stored[name] === 'string') return [];
      // An earlier release may have stored a setting that is gone.
      const storedKeys = value === null ? Object.keys(getSharedValues(this.#context.state.settings)) : [];
      const key = findSettingKey(name) ?? storedKeys.find(each => each.toLowerCase() === name.toLowerCase());
      if (key === undefined) rejectMisspelledSetting(name);
      return key === undefined ? [] : [[key, value] as const];
    });
    if (own.length === 0) return await this.#changePostgres(changes, isDryRun, timeoutMs);
    if (own.length < Object.keys(changes).length)
      throw new UnderstudyError('bad-setting', {
        why: "change PostgreSQL's and Understudy's settings in separate requests",
      });
    return await this.#changeOwn(Object.fromEntries(own), isDryRun, timeoutMs);
  }

  get #runningMembers(): readonly MemberReport[] {
    return [...this.#context.reports.values()].filter(
      ({ server }) => server.kind === 'primary' || server.kind === 'replica',
    );
  }

  async #changeOwn(changes: SettingChanges, isDryRun: boolean, timeoutMs: number): Promise<OperationResult> {
    const context = this.#context;
    const { software, processSettings, configuredSettings } = this.#own;
    const keys = Object.keys(changes) as SettingKey[];
    const names = keys.join(', ');
    const scopes = keys.filter(key => SETTING_KEYS.includes(key)).map(getSettingScope);
    const changesDurability = scopes.some(({ applies }) => applies === 'by-command');
    const running = (): readonly MemberId[] => this.#runningMembers.map(({ id }) => id);
    const update = (state: ClusterState): ClusterState => {
      const next = withAgreedPolicy(withSharedChanges(state, changes, configuredSettings()), processSettings());
      const limits = this.#runningMembers.flatMap(({ limits }) => limits?.running['max_connections'] ?? []);
      const settings = withSharedSettings(configuredSettings(), next.settings);
      checkAgainstCluster(Object.keys(withoutResets(changes)), settings, next, Math.min(...limits));
      if (changes['tls.mode']) requireUsableTlsMode(settings.tls.mode, processSettings());
      requireFeatures(next.requiredFeatures ?? [], software());
      if (changesDurability) checkDurabilityChange(state.durability, next, running());
      return next;
    };
    update(context.state);
    if (isDryRun) return context.buildResult(`Understudy accepts the change of ${names}. Nothing was changed.`);
    await context.updateState(update, `An operator changed ${names} for the cluster.`);
    const version = context.state.settings?.version ?? 0;
    await context.waitUntil(
      () =>
        Object.values(processSettings()).every(report => report.version >= version) &&
        (!changesDurability || isDurabilityApplied(context.state, running())),
      `The change of ${names} is stored, but applying it everywhere`,
      timeoutMs,
    );
    const absent = (context.state.proxies ?? []).filter(name => !changesDurability && !(name in processSettings()));
    return context.buildResult(
      [
        `Changed ${names} for ${scopes.length > 0 && scopes.every(({ users }) => users === 'routers') ? 'every router' : 'the cluster'}.`,
        ...(scopes.some(({ applies }) => applies === 'after-restart')
          ? ['The change waits for a restart of Understudy on each machine.']
          : []),
        ...(changesDurability && context.state.rule?.acks === 0
          ? ['Commits wait for no replica now, so a failover can lose the last writes.']
          : []),
        ...(absent.length > 0 ? [`${absent.join(', ')} will get the change when it reaches etcd again.`] : []),
        ...new Set(Object.values(processSettings()).flatMap(({ problem }) => (problem ? `Warning: ${problem}` : []))),
      ].join(' '),
    );
  }

  async #changePostgres(changes: SettingChanges, isDryRun: boolean, timeoutMs: number): Promise<OperationResult> {
    const context = this.#context;
    const names = Object.keys(changes).join(', ');
    await this.#requireValid(changes);
    if (isDryRun) return context.buildResult(`PostgreSQL accepts the change of ${names}. Nothing was changed.`);
    await context.updateState(
      state => withSettingChanges(state, changes),
      `An operator changed ${names} for all members.`,
    );
    const version = context.state.postgres?.version ?? 0;
    await context.waitUntil(
      () => this.#runningMembers.every(({ settingsVersion = -1 }) => settingsVersion >= version),
      `The change of ${names} is stored, but its reload on all members`,
      timeoutMs,
    );
    return context.buildResult(describeOutcome(changes, Object.keys(context.state.members), this.#runningMembers));
  }

  /**
   * Throws `bad-setting`. The checks on running servers are skipped where there are none, so a bad value can be undone.
   */
  async #requireValid(changes: SettingChanges): Promise<void> {
    const refuse = (why: string | null): void => {
      if (why !== null) throw new UnderstudyError('bad-setting', { why });
    };
    for (const [name, value] of Object.entries(changes)) {
      const problem = validateClusterSetting(name, value);
      refuse(problem && `${name} ${problem}`);
    }
    const values = withoutResets(changes);
    refuse(withOwnNameHint(await this.#validate(values)));
    const { state } = this.#context;
    if (values['max_connections'] !== undefined) {
      const settings = withSharedSettings(this.#own.configuredSettings(), state.settings);
      const keys = Object.keys(getSharedValues(state.settings));
      checkAgainstCluster(
        keys.filter(key => key === 'proxy.maxServerConnections'),
        settings,
        state,
        Number(values['max_connections']),
      );
    }
    const libraries = listPreloadedLibraries(Object.entries(values).map(([name, value]) => ({ name, value })));
    const stored = this.#context.state.postgres?.values ?? {};
    const newResets = Object.keys(changes).filter(name => changes[name] === null && !Object.hasOwn(stored, name));
    for (const member of this.#context.status.members) {
      const problem = await this.#query(member, async connection => {
        const [missing] = await findMissingLibraries(connection, libraries);
        if (missing !== undefined) return `the library ${missing} is not installed on ${member.id}`;
        // A reset is always allowed, because it may be the repair.
        const fileError = Object.keys(values).length > 0 ? await findFileError(connection) : null;
        if (fileError !== null) return `${member.id} cannot reload its settings until this is repaired: ${fileError}`;
        return (await findUnknownName(connection, newResets)) ?? (await findInvalidValue(connection, values));
      });
      refuse(problem);
    }
    withSettingChanges(this.#context.state, changes);
  }

  /** Returns null if the member's server does not run or does not respond. */
  async #query<T>(member: MemberStatus, use: (connection: Connection) => Promise<T>): Promise<T | null> {
    if (member.state !== 'running') return null;
    return await withConnection(this.#urls.memberEndpoint(member), { timeoutMs: QUERY_TIMEOUT_MS }, use).catch(
      () => null,
    );
  }
}

/** Throws `bad-setting` if a running router cannot use the mode. */
function requireUsableTlsMode(mode: string, processes: SettingsResponse['processes']): void {
  for (const [name, { role, values }] of Object.entries(processes)) {
    const key = listTlsModeConflicts(mode).find(each => (values[each]?.value ?? 'null') !== 'null');
    if (key === undefined || role === 'members') continue;
    const why = `tls.mode cannot be ${mode} while ${role === 'all' ? 'the router' : name} has ${key}`;
    throw new UnderstudyError('bad-setting', { why });
  }
}

/** Suggests one of Understudy's settings for a name that PostgreSQL does not know, such as `poolsize`. */
function withOwnNameHint(message: string | null): string | null {
  const name = /unrecognized configuration parameter "(\w+)"/.exec(message ?? '')?.[1];
  return name === undefined ? message : `${message}${suggestSetting(name)}`;
}

/** Returns an error for which a reload ignores all configuration files (ProcessConfigFileInternal in guc.c). */
async function findFileError(connection: Connection): Promise<string | null> {
  const [rows] = await connection.query(`SELECT format('%s in line %s of %s', error, sourceline, sourcefile) AS message
    FROM pg_file_settings WHERE error = 'syntax error' OR error LIKE 'unrecognized configuration parameter%'`);
  return rows?.[0]?.['message'] ?? null;
}

async function findUnknownName(connection: Connection, names: readonly string[]): Promise<string | null> {
  for (const name of names.filter(each => !each.includes('.'))) {
    const [rows] = await connection.query(`SELECT current_setting(${pg.escapeLiteral(name)}, true) AS value`);
    if (rows?.[0]?.['value'] === null) return `unrecognized configuration parameter "${name}"`;
  }
  return null;
}

/**
 * Tries the values of extensions' settings in a session, because only a server that has loaded an extension can check
 * them. An error that only says when a setting may be changed does not count.
 */
async function findInvalidValue(connection: Connection, values: PostgresSettings): Promise<string | null> {
  for (const [name, value] of Object.entries(values).filter(([each]) => each.includes('.'))) {
    const error = await connection.client
      .query(`SELECT set_config(${pg.escapeLiteral(name)}, ${pg.escapeLiteral(value)}, true)`)
      .then(
        () => null,
        (failure: pg.DatabaseError) => failure,
      );
    if (error !== null && INVALID_VALUE_CODES.has(error.code)) return error.message;
  }
  return null;
}

function describeOutcome(
  changes: SettingChanges,
  members: readonly MemberId[],
  running: readonly MemberReport[],
): string {
  const names = Object.keys(changes);
  const ids = running.map(({ id }) => id).sort();
  const absent = members.filter(id => !ids.includes(id));
  const primary = running.find(({ server }) => server.kind === 'primary');
  const pending = names.filter(name =>
    running.some(report => listPendingRestart(report, primary).some(each => each.toLowerCase() === name)),
  );
  return [
    ids.length > 0 ? `Changed ${names.join(', ')} on ${ids.join(', ')}.` : `Stored the change of ${names.join(', ')}.`,
    ...(absent.length > 0 ? [`${absent.join(', ')} will get the change at the next start.`] : []),
    ...(pending.length > 0 ? [`To make ${pending.join(', ')} take effect, run \`understudy cluster restart\`.`] : []),
  ].join(' ');
}
