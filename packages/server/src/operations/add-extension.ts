// Implements `understudy extension add`. Each step is skipped if it is done, so the command can be repeated.

import { PostgresError, UnderstudyError } from '@understudy/core/cluster';
import { pollUntil } from '@understudy/os';
import { type Connection, type Endpoint, getFirstRow, queryOnce, withConnection } from '@understudy/postgres/client';
import { getLibraryName, isKnownLibrary, listPreloadedNames, needsPreload } from '@understudy/sql/extensions';
import pg from 'pg';
import type { AddExtensionRequest, OperationResult } from '../api/facade.ts';
import type { PostgresInstallation } from '../provision/binaries.ts';
import {
  createExtensionMissingError,
  findExtensionInstaller,
  findPreloadSettings,
  formatExtensionSessionSql,
  hasExtensionFiles,
  listSharedLibraries,
} from '../provision/extension-files.ts';
import type { ClusterSettingsController } from './cluster-settings.ts';
import type { ConnectionUrls } from './connection-urls.ts';
import type { OperationContext } from './context.ts';
import { hasExtension, loadLibraries, readPreloadSettings } from './extension-check.ts';
import { assertNoPlantedObjects } from './planted-objects.ts';
import type { RollingRestart } from './rolling-restart.ts';

const QUERY_TIMEOUT_MS = 10_000;
/** The time for each replica to replay CREATE EXTENSION, and to load the libraries. */
const CHECK_TIMEOUT_MS = 60_000;

export interface AddExtensionDeps {
  readonly context: OperationContext;
  readonly urls: ConnectionUrls;
  readonly settings: ClusterSettingsController;
  readonly rollingRestart: RollingRestart;
  readonly installation: PostgresInstallation;
  /** The role that will own the extension. */
  readonly owner: string;
}

/**
 * Installs the extension on this machine if possible, checks that every member has it, preloads it if necessary,
 * creates it, and checks that it works. Throws `extension-missing`, `extension-failed`, and the errors of a rolling
 * restart.
 */
export async function addExtension(
  deps: AddExtensionDeps,
  request: AddExtensionRequest,
  timeoutMs: number,
): Promise<OperationResult> {
  try {
    return deps.context.buildResult(await new ExtensionAdder(deps, request, timeoutMs).run());
  } catch (error) {
    if (!(error instanceof PostgresError)) throw error;
    throw new UnderstudyError('extension-failed', { name: request.name, why: error.message }, { cause: error });
  }
}

/** Returns what {@link addExtension} would do before the creation, as phrases. Throws as its dry run does. */
export async function planExtension(
  deps: AddExtensionDeps,
  name: string,
  database: string,
): Promise<readonly string[]> {
  const adder = new ExtensionAdder(deps, { name, database, dryRun: true }, QUERY_TIMEOUT_MS);
  await adder.run();
  return adder.steps;
}

class ExtensionAdder {
  readonly #deps: AddExtensionDeps;
  readonly #request: AddExtensionRequest;
  readonly #timeoutMs: number;
  /** What has preceded the creation, or would. */
  readonly steps: string[] = [];

  constructor(deps: AddExtensionDeps, request: AddExtensionRequest, timeoutMs: number) {
    this.#deps = deps;
    this.#request = request;
    this.#timeoutMs = timeoutMs;
  }

  /** Returns the message for the user. */
  async run(): Promise<string> {
    const { name, database, dryRun } = this.#request;
    const stopped = this.#deps.context.status.members.find(({ state }) => state !== 'running');
    if (stopped)
      throw new UnderstudyError('extension-failed', {
        name,
        why: `${stopped.id} is not running, so it cannot be checked`,
      });
    // A wrong database name must show before anything is installed or restarted.
    await this.#inDatabase(connection => connection.query('SELECT'));
    await this.#installIfMissing();
    if (needsPreload(name)) await this.#preload();
    if (dryRun)
      return `Would ${[...this.steps, `create it in the database ${database}`].join(', then ')}. Nothing was changed.`;
    const doubtful = await this.#createAndCheck().catch(async (error: Error) => {
      if (needsPreload(name) || !error.message.includes('shared_preload_libraries')) throw error;
      await this.#preload();
      return await this.#createAndCheck();
    });
    // Some libraries work without preloading, and others prevent the server's start if they are preloaded.
    if (doubtful.length > 0)
      return `${name} was created in the database ${database}, but may not work yet: its library ${doubtful.join(', ')} has hooks, which act only in the sessions that have loaded it. If its manual asks for that, add it to shared_preload_libraries or session_preload_libraries with \`understudy config set\`.`;
    const hasDelayed = this.#deps.context.status.members.some(({ applyDelayMs }) => applyDelayMs !== undefined);
    return `${name} is ready in the database ${database}, on all members${hasDelayed ? ' but the delayed ones' : ''}.`;
  }

  /** Returns the names of the unknown libraries that may have to be preloaded, and that a member has not preloaded. */
  async #createAndCheck(): Promise<readonly string[]> {
    const { context, urls } = this.#deps;
    const { name, database } = this.#request;
    await this.#create();
    const doubtful = new Set<string>();
    for (const member of context.status.members.filter(({ applyDelayMs }) => applyDelayMs === undefined)) {
      const fail = (why: string): Error =>
        new UnderstudyError('extension-failed', { name, why: `${member.id} ${why}` });
      // The session must preload what an application's would.
      const options = { database, protocol: 'sql', keepsSessionDefaults: true, isSuperuser: false } as const;
      await withConnection(
        { ...urls.memberEndpoint(member), ...options },
        { timeoutMs: 2 * CHECK_TIMEOUT_MS },
        async connection => {
          await connection.query(
            `${formatExtensionSessionSql(this.#deps.installation)}; SET search_path = pg_catalog; SET role = none`,
          );
          const hasReplayed = async (): Promise<true | null> => (await hasExtension(connection, name)) || null;
          if (!(await pollUntil(hasReplayed, { intervalMs: 50, timeoutMs: CHECK_TIMEOUT_MS })))
            throw fail('has not replayed its creation yet');
          const preloaded = listPreloadedNames(await readPreloadSettings(connection));
          if (needsPreload(name) && !preloaded.includes(name))
            throw fail(
              'has not preloaded it, so its own value of shared_preload_libraries may override the shared one',
            );
          const withHooks = await loadLibraries(connection, name).catch((error: Error) => {
            throw fail(`cannot load it: ${error.message}`);
          });
          if (!isKnownLibrary(name) && !preloaded.includes(name))
            for (const library of withHooks.map(getLibraryName))
              if (!isKnownLibrary(library) && !preloaded.includes(library)) doubtful.add(library);
        },
      );
    }
    return [...doubtful];
  }

  async #step(description: string, perform: () => Promise<unknown>): Promise<void> {
    this.steps.push(description);
    if (!this.#request.dryRun) await perform();
  }

  async #installIfMissing(): Promise<void> {
    const { name, dryRun } = this.#request;
    const { installation } = this.#deps;
    if ((await this.#listMembersWithoutFiles()).length === 0) return;
    const installer = findExtensionInstaller(installation, name);
    if (installer !== null) {
      await this.#step(installer.description, installer.install);
      if (dryRun) return;
    }
    const members = await this.#listMembersWithoutFiles();
    if (members.length > 0) throw createExtensionMissingError(installation, name, members.join(', '));
  }

  async #listMembersWithoutFiles(): Promise<readonly string[]> {
    const { context, urls } = this.#deps;
    const missing: string[] = [];
    for (const member of context.status.members)
      if (!(await hasExtensionFiles(urls.memberEndpoint(member), this.#request.name))) missing.push(member.id);
    return missing;
  }

  async #preload(): Promise<void> {
    const { context, settings, rollingRestart } = this.#deps;
    const { name } = this.#request;
    const sql = `SELECT pg_catalog.current_setting('shared_preload_libraries') AS running, (SELECT setting FROM pg_catalog.pg_file_settings
        WHERE pg_catalog.lower(name) OPERATOR(pg_catalog.=) 'shared_preload_libraries' ORDER BY seqno DESC LIMIT 1) AS configured`;
    const [values] = await queryOnce<'running'>(this.#primary, { timeoutMs: QUERY_TIMEOUT_MS }, sql);
    const { running, configured } = getFirstRow(values);
    const isPending = context.status.members.some(member =>
      member.pendingRestart?.includes('shared_preload_libraries'),
    );
    if (listSharedLibraries(running).includes(name) && !isPending) return;
    // A cluster that cannot restart without losing its protection must not be left with a pending setting.
    context.check({ kind: 'restart', which: { kind: 'all' } });
    const changes = await findPreloadSettings(this.#primary, this.#request, configured ?? running);
    await this.#step('add it to shared_preload_libraries and restart the servers one after the other', async () => {
      await settings.change(changes, false, this.#timeoutMs);
      await rollingRestart.run({ kind: 'restart', which: { kind: 'pending' } }, this.#timeoutMs);
    });
  }

  async #create(): Promise<void> {
    const [owner, name] = [this.#deps.owner, this.#request.name].map(pg.escapeIdentifier);
    await this.#inDatabase(async connection => {
      await connection.query(`SET SESSION AUTHORIZATION ${owner}`);
      const [[row] = []] = await connection.query('SELECT pg_catalog.current_schema() AS schema');
      const schema = row?.['schema'] ?? '';
      await assertNoPlantedObjects({ ...this.#primary, database: this.#request.database }, this.#request.name, schema);
      await connection.query(`CREATE EXTENSION IF NOT EXISTS ${name} CASCADE`);
    }, this.#timeoutMs);
  }

  async #inDatabase<T>(use: (connection: Connection) => Promise<T>, timeoutMs = QUERY_TIMEOUT_MS): Promise<T> {
    // The database's own search path decides the extension's schema.
    const options = { database: this.#request.database, protocol: 'sql', keepsSessionDefaults: true } as const;
    return await withConnection({ ...this.#primary, ...options }, { timeoutMs }, async connection => {
      await connection.query(formatExtensionSessionSql(this.#deps.installation));
      return await use(connection);
    });
  }

  get #primary(): Endpoint {
    const primary = this.#deps.urls.primaryEndpoint();
    if (primary === null)
      throw new UnderstudyError('extension-failed', { name: this.#request.name, why: 'there is no primary' });
    return primary;
  }
}
