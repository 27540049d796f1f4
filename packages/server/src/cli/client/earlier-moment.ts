// What `restore`, `fork` and `backup extract` share: the cluster whose archive they read, and the moment in it.

import {
  parseRemovalStatement,
  type RecoveryTarget,
  type Removal,
  type RemovalStatement,
} from '@understudy/core/archive';
import { UnderstudyError } from '@understudy/core/cluster';
import { type Endpoint, superuserLoginWithFallbacks } from '@understudy/postgres/client';
import type { ClusterPaths } from '../../cluster-dir/paths.ts';
import { readSecrets } from '../../cluster-dir/secrets.ts';
import { findRemoval, type RemovalSearch } from '../../provision/find-removal.ts';
import { planRestore, planRestoreToLatest, primaryOrFirstMember, type RestorePlan } from '../../provision/restore.ts';
import type { ServiceSettings } from '../../settings/service.ts';
import type { CommandContext } from '../context/command-context.ts';
import { findNamedKeyFile } from '../options/key-file.ts';
import { parseRecoveryTargetOption } from '../options/recovery-target.ts';
import { loadServiceConfig, type ServiceOptions } from '../options/service.ts';
import { findLocalCluster, inspectLocalCluster } from './target.ts';

export interface BeforeOptions {
  /** A statement that dropped or truncated something. */
  readonly before?: string;
  readonly database?: string;
  readonly backup?: string;
}

export interface ArchivedCluster {
  readonly paths: ClusterPaths;
  /** The value of `backups.keyFile`. */
  readonly keyFile: string | null;
  /** Null on one machine. */
  readonly member: ServiceSettings | null;
}

/** Returns null without `--before`. Throws `bad-option`. */
export function parseBeforeOption({ before }: BeforeOptions, command: string): RemovalStatement | null {
  if (before === undefined) return null;
  const statement = parseRemovalStatement(before);
  if (statement !== null) return statement;
  const why =
    'only works with `drop table`, `drop schema`, `drop database` and `truncate`, each with a name; use `understudy fork --at TIME` to look at any other moment';
  throw new UnderstudyError('bad-option', { option: '--before', why, command });
}

/** Returns the agent's login on the primary, which no access rule restricts. */
export async function findPrimaryLogin({ paths, member }: ArchivedCluster, { state }: RestorePlan): Promise<Endpoint> {
  const { host, port } = primaryOrFirstMember(state);
  const login = superuserLoginWithFallbacks(await readSecrets(member?.secretsPath ?? paths.secrets));
  const ca = member?.machineTls?.ca;
  return { host, port, ...login, tls: ca ? { mode: 'verify-ca', rootCert: ca, cert: null, key: null } : null };
}

/**
 * Plans the recovery to just before the statement. It may be too recent to be in the archive, so `planRestoreToLatest`
 * first waits for a running cluster to archive its newest commits. Throws like that and `findRemoval`.
 */
export async function planRestoreBefore(
  cluster: ArchivedCluster,
  { database, backup }: BeforeOptions,
  search: Omit<RemovalSearch, 'database' | 'primary'>,
): Promise<{ readonly plan: RestorePlan; readonly removal: Removal }> {
  const { paths, keyFile } = cluster;
  search.progress({ kind: 'step', step: 'search', state: 'begin', message: 'searching the archived WAL' });
  const latest = await planRestoreToLatest(paths, keyFile, backup);
  const removal = await findRemoval(latest, { ...search, database, primary: await findPrimaryLogin(cluster, latest) });
  return { plan: await planRestore(paths, keyFile, { kind: 'lsn', lsn: removal.lsn }, backup), removal };
}

/** Finds the cluster of `--data`, or the member of `--config`. Throws `no-cluster` or `bad-config`. */
export async function findArchivedCluster(
  context: CommandContext,
  options: ServiceOptions,
  command: 'fork' | 'backup extract',
): Promise<ArchivedCluster> {
  if (options.config === undefined) {
    const { paths } = await findLocalCluster(context, options, command);
    return { paths, keyFile: await findNamedKeyFile(context, command), member: null };
  }
  const member = await loadServiceConfig(context, options, command);
  return { paths: inspectLocalCluster(member.settings.data).paths, keyFile: member.settings.backups.keyFile, member };
}

export interface EarlierMoment {
  readonly plan: RestorePlan;
  readonly target: RecoveryTarget;
  readonly before: { readonly statement: RemovalStatement; readonly removal: Removal } | null;
}

/**
 * Plans the recovery for `--at` or `--before`, by default to the newest moment. Throws like {@link planRestoreBefore}.
 */
export async function planEarlierMoment(
  cluster: ArchivedCluster,
  options: BeforeOptions & { readonly at?: string },
  command: string,
  task: Pick<RemovalSearch, 'progress' | 'signal'>,
): Promise<EarlierMoment> {
  const { paths, keyFile } = cluster;
  const statement = parseBeforeOption(options, command);
  if (statement === null) {
    const target = parseRecoveryTargetOption(options.at ?? 'latest', '--at', command);
    const planned =
      target.kind === 'newest'
        ? planRestoreToLatest(paths, keyFile, options.backup)
        : planRestore(paths, keyFile, target, options.backup);
    return { plan: await planned, target, before: null };
  }
  if (options.at !== undefined)
    throw new UnderstudyError('bad-option', { option: '--at', why: 'use either --at or --before', command });
  const { plan, removal } = await planRestoreBefore(cluster, options, { ...task, statement, momentOption: '--at' });
  return { plan, target: plan.origin.target, before: { statement, removal } };
}
