// Applies the `application` section of a member's configuration to a running cluster: a changed password, and the
// extensions of its database. Only the primary's service acts.

import { backoffMs, type UnsavedEvent } from '@understudy/core/cluster';
import { sleep } from '@understudy/os';
import { type Endpoint, queryOnce, withConnection } from '@understudy/postgres/client';
import { createScramVerifier, passwordMatchesVerifier } from '@understudy/postgres/instance';
import type { StoreWithCurrentState } from '@understudy/store';
import pg from 'pg';
import type { ClusterFacade } from '../api/facade.ts';
import type { ApplicationSettings } from '../settings/service.ts';
import { createUnsavedEvent } from './processes/member-process.ts';

/** The first interval applies while this member may not act, and costs no I/O. */
const [WAITING_INTERVAL_MS, CHECK_INTERVAL_MS] = [500, 5000];
/** Adding an extension may restart the servers, so a lasting failure is retried seldom. */
const MAX_RETRY_MS = 600_000;
const QUERY_TIMEOUT_MS = 10_000;
const EXTENSION_TIMEOUT_MS = 1_800_000;

export interface ApplicationSyncDeps {
  readonly member: string;
  readonly store: StoreWithCurrentState;
  readonly facade: Pick<ClusterFacade, 'status' | 'extensions'>;
  /** Reads the configuration and the password's file again. */
  readonly read: () => Promise<ApplicationSettings | null | undefined>;
  /** The superuser's login to this member's server. */
  readonly endpoint: () => Endpoint;
  readonly onEvent: (event: UnsavedEvent) => void;
}

/** Runs until `signal` aborts. Failures become events, and are retried. */
export async function runApplicationSync(deps: ApplicationSyncDeps, signal: AbortSignal): Promise<void> {
  await Promise.all([
    keepApplied(deps, signal, ({ user, password }) => [user, password], applyPassword),
    keepApplied(deps, signal, ({ database, extensions }) => [database, extensions], createExtensions),
  ]);
}

/** Calls `apply` until it returns true, and again whenever the part of the settings that `select` returns changes. */
async function keepApplied(
  deps: ApplicationSyncDeps,
  signal: AbortSignal,
  select: (application: ApplicationSettings) => unknown,
  apply: (deps: ApplicationSyncDeps, application: ApplicationSettings) => Promise<boolean>,
): Promise<void> {
  const { member, store, read, onEvent } = deps;
  let attempt = { key: '', failures: 0, dueAtMs: 0, error: '' };
  while (!signal.aborted) {
    const { rule, standby, paused } = store.current.state;
    const mayAct = rule?.primary === member && rule.established && !standby && paused === null;
    // The reload of the settings reports a configuration that cannot be read.
    const application = mayAct ? await read().catch(() => null) : null;
    const key = application ? JSON.stringify([rule?.term, select(application)]) : attempt.key;
    if (key !== attempt.key) attempt = { key, failures: 0, dueAtMs: 0, error: '' };
    if (application && performance.now() >= attempt.dueAtMs)
      try {
        if (await apply(deps, application)) attempt.dueAtMs = Number.POSITIVE_INFINITY;
      } catch (error) {
        const message = `The setting \`application\` is not applied yet: ${(error as Error).message}`;
        if (message !== attempt.error) onEvent(createUnsavedEvent('action-failed', member, message));
        attempt.error = message;
        attempt.dueAtMs = performance.now() + backoffMs(attempt.failures++, CHECK_INTERVAL_MS, MAX_RETRY_MS);
      }
    await sleep(mayAct && attempt.dueAtMs > 0 ? CHECK_INTERVAL_MS : WAITING_INTERVAL_MS, signal);
  }
}

/**
 * Sets the password only if it differs from the one that the cluster last took from a file. A password that was set
 * with ALTER ROLE therefore survives restarts and failovers.
 */
async function applyPassword(
  { store, facade, member, endpoint }: ApplicationSyncDeps,
  { user, password }: ApplicationSettings,
): Promise<boolean> {
  if (facade.status().primary !== member) return false;
  const { applicationVerifier: applied } = store.current.state;
  if (applied !== undefined && passwordMatchesVerifier(applied, password)) return true;
  if (password === '') throw new Error('its password is empty');
  const verifier = createScramVerifier(password);
  await withConnection(endpoint(), { timeoutMs: QUERY_TIMEOUT_MS }, async connection => {
    const [[role] = []] = await connection.query(
      `SELECT rolpassword FROM pg_catalog.pg_authid WHERE rolname OPERATOR(pg_catalog.=) ${pg.escapeLiteral(user)}`,
    );
    // A new verifier for the same password would end the role's sessions on the routers.
    if (passwordMatchesVerifier(role?.['rolpassword'] ?? '', password)) return;
    await connection.query(
      `SET synchronous_commit = on; ALTER ROLE ${pg.escapeIdentifier(user)} PASSWORD '${verifier}'`,
    );
  });
  const { revision, state } = store.current;
  return (await store.compareAndSwap(revision, { ...state, applicationVerifier: verifier })).kind === 'done';
}

async function createExtensions(
  { facade, member, endpoint }: ApplicationSyncDeps,
  { database, extensions }: ApplicationSettings,
): Promise<boolean> {
  if (extensions.length === 0) return true;
  // Each member must show that it has the extension's files.
  const { primary, members } = facade.status();
  if (primary !== member || members.some(({ state }) => state !== 'running')) return false;
  const sql = 'SELECT extname FROM pg_catalog.pg_extension';
  const [rows = []] = await queryOnce({ ...endpoint(), database }, { timeoutMs: QUERY_TIMEOUT_MS }, sql);
  for (const name of extensions)
    if (!rows.some(({ extname }) => extname === name))
      await facade.extensions.add({ name, database, dryRun: false }, EXTENSION_TIMEOUT_MS);
  return true;
}
