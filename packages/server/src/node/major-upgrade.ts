// The supervisor's part of a major upgrade: the steps from `hold` to `swap`, during which the router holds statements.
// `understudy cluster upgrade --postgres` has run the check before, and written the upgrade's record.

import { randomUUID } from 'node:crypto';
import type { PostgresError, Settings } from '@understudy/core/cluster';
import { findUpgradeStateBlocker, type UpgradeStep } from '@understudy/core/failover';
import { validateSettings } from '@understudy/postgres/config';
import { copyConfigurationToTarget, runPgUpgrade, switchUpgradedTimeline } from '@understudy/postgres/datadir';
import { memberPaths } from '@understudy/postgres/formats';
import { type ClusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import { findOrInstallPostgres, type PostgresInstallation } from '../provision/binaries.ts';
import { requireNothingLeftBehind } from '../provision/upgrade/check.ts';
import { recoverUpgrade } from '../provision/upgrade/directories.ts';
import {
  buildTargetSpec,
  readUpgradeRecord,
  type UpgradeRecord,
  writeUpgradeRecord,
} from '../provision/upgrade/record.ts';
import type { EmbeddedStore } from '../store/embedded.ts';
import type { Supervisor } from './supervisor.ts';

export interface MajorUpgradeContext {
  readonly supervisor: Supervisor;
  readonly paths: ClusterPaths;
  readonly store: EmbeddedStore;
  readonly settings: Settings;
  /** Aborted when the supervisor stops. */
  readonly signal: AbortSignal;
  /** Makes the supervisor start servers with these binaries from now on. */
  readonly useInstallation: (installation: PostgresInstallation) => void;
  readonly report: (message: string) => void;
}

/**
 * Performs the upgrade that the record asks for, if any. After a failure before the swap, the servers start again with
 * the old version, and the record says why. Throws if the servers cannot be started with either version.
 */
export async function performRequestedUpgrade(context: MajorUpgradeContext): Promise<void> {
  const { supervisor, paths, store, report } = context;
  const request = await readUpgradeRecord(paths);
  if (request?.step !== 'check' || request.failure !== undefined) return;
  const { major } = request.to;
  let record = request;
  const begin = async (step: UpgradeStep, changes: Partial<UpgradeRecord> = {}): Promise<void> => {
    context.signal.throwIfAborted();
    record = await writeUpgradeRecord(paths, { ...record, ...changes, step });
  };
  const requireUnchangedCluster = (): void => {
    const blocker = findUpgradeStateBlocker(store.current.state, request.member);
    if (blocker !== null) throw new Error(blocker);
  };
  try {
    const { provider, binDir = null } = request.to;
    const installation = await findOrInstallPostgres({ provider, binDir, postgresMajor: major });
    requireUnchangedCluster();
    await begin('hold');
    report(`The upgrade to PostgreSQL ${major} begins. New statements wait in the router.`);
    await drainPrimary(context, request);
    // A consumer may have created its slot again since the check.
    await requireNothingLeftBehind(paths, store.current.state);
    await begin('stop');
    await supervisor.suspendServers();
    store.forgetReports();
    requireUnchangedCluster();
    await begin('convert');
    const data = await convert(context, request, installation);
    requireUnchangedCluster();
    await begin('swap', { data });
    context.useInstallation(installation);
    report(`The data of ${request.member} was upgraded to PostgreSQL ${major}. The replicas are copied again.`);
  } catch (error) {
    const { message, detail } = error as Partial<PostgresError>;
    const failure = detail ? `${message}: ${detail}` : String(message);
    record = { ...record, failure: context.signal.aborted ? 'the cluster was stopped' : failure };
    report(`The upgrade to PostgreSQL ${major} failed, and the cluster keeps its version: ${record.failure}`);
    if (record.step !== 'check') await supervisor.suspendServers();
  }
  await recoverUpgrade(paths, store, record);
  if (!context.signal.aborted) supervisor.resumeServers();
  if (record.failure !== undefined) await writeUpgradeRecord(paths, { ...record, step: 'check' });
}

/**
 * Lets open transactions end as before a restart of the primary, then tells the routers that no server is available.
 * The agents make no decisions any more, so they do not act on the restart request.
 */
async function drainPrimary(
  { supervisor, store, settings }: MajorUpgradeContext,
  { member, to }: UpgradeRecord,
): Promise<void> {
  const id = randomUUID();
  const drained = supervisor.stopDecisionsAndAwaitDrain(id, settings.failover.drainTimeoutMs);
  const { state } = store.current;
  const intent = { kind: 'restart', id, member, startedAtMs: 0, fromTerm: state.rule!.term, atMs: Date.now() } as const;
  await store.update(latest => ({ ...latest, intent }));
  await drained;
  await store.update(latest => ({ ...latest, intent: null, upgradingTo: to.major }));
}

async function convert(
  { paths, store, settings, signal }: MajorUpgradeContext,
  record: UpgradeRecord,
  installation: PostgresInstallation,
): Promise<NonNullable<UpgradeRecord['data']>> {
  const { member } = record;
  const target = await buildTargetSpec(paths, member, installation, settings.postgres);
  const oldDataDirectory = memberPaths(memberDirectory(paths, member)).dataDirectory;
  // The configuration may have changed since the check.
  await copyConfigurationToTarget(target, oldDataDirectory);
  await runPgUpgrade({ ...record, target, oldMajor: record.from.major, oldDataDirectory, signal });
  const timeline = store.current.state.rule!.timeline + 1;
  const systemId = await switchUpgradedTimeline(target, timeline);
  const values = Object.entries(store.current.state.postgres?.values ?? {}).flatMap(([name, value]) =>
    value === null ? [] : [[name, value] as const],
  );
  const rejection = await validateSettings(target.provider, target.account, Object.fromEntries(values));
  if (rejection !== null) throw new Error(rejection);
  return { member, major: record.to.major, systemId, timeline, atMs: Date.now() };
}
