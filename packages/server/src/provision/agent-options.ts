// Builds the options of the agent process of a member.

import type { AgentOptions } from '@understudy/agent';
import { toFailoverConfig } from '@understudy/core/cluster';
import type { Credentials } from '@understudy/postgres/client';
import type { PostgresProvider } from '@understudy/postgres/install';
import { type ClusterPaths, copiedBinariesDirectory, memberDirectory } from '../cluster-dir/paths.ts';
import type { ClusterSecrets } from '../cluster-dir/secrets.ts';
import type { ServiceSettings } from '../settings/service.ts';
import { buildServerDefaults } from './server-defaults.ts';

/** The part of a member's configuration that concerns its PostgreSQL server. */
type MemberServerConfig = Pick<ServiceSettings, 'name' | 'settings' | 'machineTls' | 'application'>;

interface MachineResources {
  readonly paths: ClusterPaths;
  readonly secrets: ClusterSecrets;
  /** The result of `readStandbySourcePassword`. */
  readonly sourcePassword: Pick<Credentials, 'source'>;
  readonly provider: PostgresProvider;
  /** The address that PostgreSQL listens on. */
  readonly listenHost: string;
  /** The number of members that share this machine's memory. */
  readonly membersOnMachine?: number;
}

/** Combines the member's configuration file and secrets into the agent's options. */
export function buildAgentOptions(
  { name, settings, machineTls, application }: MemberServerConfig,
  { paths, secrets, sourcePassword, provider, listenHost, membersOnMachine = 1 }: MachineResources,
): AgentOptions {
  const { superuser, superuserRole, replication, router } = secrets;
  return {
    member: name,
    host: listenHost,
    port: settings.memberPort,
    directory: memberDirectory(paths, name),
    provider:
      provider.kind === 'embedded' ? { kind: 'embedded' } : { kind: 'system', binDirectory: provider.binDirectory },
    binaryCopyDirectory: copiedBinariesDirectory(),
    credentials: {
      superuser,
      superuserRole,
      replication,
      router,
      ...sourcePassword,
      ...(application && { initialOwner: application }),
    },
    failover: toFailoverConfig(settings.failover),
    extraIdleIntervalMs: { primary: 0, replica: 0 },
    postgres: settings.postgres,
    server: buildServerDefaults(settings, membersOnMachine),
    repository: settings.repository,
    rebuildsIndexes: settings.binaryCheck === 'on',
    applyDelayMs: settings.applyDelayMs,
    tls: machineTls,
  };
}
