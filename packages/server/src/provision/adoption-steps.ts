// The changes that `understudy cluster adopt` makes to a running primary or replica to bring it under Understudy's
// management. The configuration files are rolled back if the server does not work with them.

import { type ClusterState, formatReplicaApplicationName, UnderstudyError } from '@understudy/core/cluster';
import { memberSlotName } from '@understudy/core/failover';
import type { InspectedServer } from '@understudy/core/import';
import { pollUntil } from '@understudy/os';
import { readFile } from '@understudy/os/fs';
import {
  type Connection,
  type Endpoint,
  superuserLoginWithFallbacks,
  withConnection,
} from '@understudy/postgres/client';
import {
  type AdoptionRecord,
  memberTlsFiles,
  REPLICATION_ROLE,
  rewriteFileAtomically,
  type ServerSpec,
} from '@understudy/postgres/config';
import { ensureManagedRoles, takeOverConfigFiles } from '@understudy/postgres/external';
import { dropSlot, ensureSlot, listSlots } from '@understudy/postgres/instance';
import type { MemberServerConfig } from './agent-options.ts';

/** The inputs of the adoption steps. */
export interface AdoptionContext {
  readonly config: MemberServerConfig;
  readonly spec: ServerSpec;
  readonly record: AdoptionRecord;
  readonly inspectedServer: InspectedServer;
  readonly connection: Connection;
  readonly onProgress: (message: string) => void;
}

const POLL_MS = 50;
const LOGIN_TIMEOUT_MS = 30_000;
const ATTEMPT_TIMEOUT_MS = 3000;
const STREAM_TIMEOUT_MS = 60_000;

/**
 * Prepares a running primary for its agent: creates the roles, edits the configuration files and verifies that the
 * agent can log in.
 */
export async function adoptPrimary({ spec, record, connection, onProgress }: AdoptionContext): Promise<void> {
  onProgress('Creating the roles.');
  await ensureManagedRoles(connection, spec.credentials);
  onProgress('Adding settings and rules, and reloading.');
  const undo = await takeOverConfigFiles(
    spec,
    record,
    { synchronousNames: { kind: 'none' }, upstream: null },
    connection,
  );
  await withRollback(undo, () => waitForLogin(agentLoginEndpoint(spec)));
}

/**
 * Makes a running replica stream from the cluster's primary, with the replica's member name in application_name. The
 * new slot is created first, so that no needed WAL is removed, and the previous slot is dropped last. If streaming does
 * not start in time, the configuration files are rolled back.
 */
export async function adoptReplica(
  { config, spec, record, inspectedServer, connection, onProgress }: AdoptionContext,
  state: ClusterState,
): Promise<void> {
  const rule = state.rule!;
  const { host, port } = state.members[rule.primary]!;
  const tls = memberTlsFiles(spec.settings);
  const primaryEndpoint: Endpoint = { host, port, user: REPLICATION_ROLE, password: spec.credentials.replication, tls };
  const slot = memberSlotName(config.name);
  onProgress(`Making the slot ${slot} on ${rule.primary}.`);
  const ensureMemberSlot = (): Promise<void> =>
    withConnection(primaryEndpoint, { timeoutMs: LOGIN_TIMEOUT_MS }, primary => ensureSlot(primary, slot));
  await ensureMemberSlot();
  onProgress('Adding settings and rules, and reloading.');
  const applicationName = formatReplicaApplicationName(config.name, rule.term);
  const upstream = { host, port, applicationName, slotName: slot };
  const undo = await takeOverConfigFiles(spec, record, { synchronousNames: { kind: 'blocked' }, upstream }, connection);
  await withRollback(undo, async () => {
    await waitForLogin(agentLoginEndpoint(spec));
    onProgress(`Waiting until it streams from ${rule.primary}.`);
    await waitForStreaming(connection, slot, rule.primary, ensureMemberSlot);
  });
  const formerSlot = record.formerSlot;
  if (formerSlot === null || formerSlot === slot) return;
  onProgress(`Dropping the slot ${formerSlot} on ${rule.primary}.`);
  const tryDropSlot = async (primaryConnection: Connection): Promise<true | null> => {
    const existing = (await listSlots(primaryConnection, inspectedServer.major)).find(
      ({ name, kind }) => name === formerSlot && kind === 'physical',
    );
    if (existing?.active) return null;
    if (existing) await dropSlot(primaryConnection, formerSlot);
    return true;
  };
  // The slot stays active until the previous walsender has exited, which takes a moment. A slot that is still active at
  // the timeout is in use by another server, and is not dropped.
  await pollUntil(() => withConnection(primaryEndpoint, { timeoutMs: LOGIN_TIMEOUT_MS }, tryDropSlot), {
    intervalMs: POLL_MS,
    timeoutMs: LOGIN_TIMEOUT_MS,
  });
}

/** Runs `work`, and calls `undo` if it fails, so that the server continues as before. */
async function withRollback(undo: () => Promise<void>, work: () => Promise<void>): Promise<void> {
  try {
    await work();
  } catch (error) {
    await undo();
    throw error;
  }
}

/** Waits until the replica streams through `slot`. Throws `adoption-failed` on timeout. */
async function waitForStreaming(
  connection: Connection,
  slot: string,
  primary: string,
  ensureMemberSlot: () => Promise<void>,
): Promise<void> {
  const isStreaming = await pollUntil(
    async () => {
      const [rows] = await connection.query(
        "SELECT slot_name FROM pg_catalog.pg_stat_wal_receiver WHERE status = 'streaming'",
      );
      if (rows?.[0]?.['slot_name'] === slot) return true;
      // Create the slot again if necessary. The replica is not in the cluster state yet, so the primary's agent drops
      // the slot whenever the slot is inactive.
      await ensureMemberSlot();
      return null;
    },
    { intervalMs: POLL_MS, timeoutMs: STREAM_TIMEOUT_MS },
  );
  if (isStreaming !== null) return;
  throw new UnderstudyError('adoption-failed', {
    why: `it did not stream from ${primary} within ${STREAM_TIMEOUT_MS} ms; its files were put back`,
  });
}

/** Returns the endpoint that the member's agent will connect to. */
function agentLoginEndpoint({ settings, credentials }: AdoptionContext['spec']): Endpoint {
  return { host: settings.listenAddress, port: settings.port, ...superuserLoginWithFallbacks(credentials) };
}

/**
 * Waits until a login succeeds. Early attempts may fail, because a reload takes a moment and a replica must first
 * replay the creation of the role. Throws `adoption-failed` on timeout.
 */
async function waitForLogin(endpoint: Endpoint): Promise<void> {
  let lastError = '';
  const login = (): Promise<true | null> =>
    withConnection(endpoint, { timeoutMs: ATTEMPT_TIMEOUT_MS }, connection => connection.query('SELECT 1')).then(
      () => true as const,
      (error: Error) => {
        lastError = error.message;
        return null;
      },
    );
  const loggedIn = await pollUntil(login, { intervalMs: POLL_MS, timeoutMs: LOGIN_TIMEOUT_MS });
  if (loggedIn === null)
    throw new UnderstudyError('adoption-failed', {
      why: `${endpoint.user} cannot log in: ${lastError}; its files were put back`,
    });
}

/**
 * Disables the server's automatic start in Debian's start.conf. Only the agent may start the server, because another
 * member may have become the primary while the machine was down.
 */
export async function disableDebianAutostart({ startFile }: AdoptionRecord): Promise<void> {
  if (startFile === null) return;
  const text = await readFile(startFile, 'utf8');
  await rewriteFileAtomically(startFile, text.replace(/^(\s*)auto\b/m, '$1disabled'));
}
