// Builds the options of the agent process for a member of a multi-machine cluster.

import type { AgentOptions } from '../agent/messages.ts';
import type { Provider } from '../postgres/index.ts';
import { BINARY_COPIES, type ClusterPaths, memberDirectory } from '../supervisor/paths.ts';
import type { Secrets } from '../supervisor/secrets.ts';
import { sourcePassword } from '../supervisor/standby-source.ts';
import type { ServiceSettings } from './settings.ts';

/** The part of a member's configuration that concerns its PostgreSQL server. */
export type MemberConfig = Pick<ServiceSettings, 'name' | 'settings' | 'applyDelayMs' | 'machineTls'>;

interface MachineParts {
  readonly paths: ClusterPaths;
  readonly secrets: Secrets;
  readonly provider: Provider;
  /** The address that PostgreSQL listens on. */
  readonly listenHost: string;
}

/** Combines the member's configuration file and secrets into the agent's options. */
export function agentOptions(
  { name, settings, applyDelayMs, machineTls }: MemberConfig,
  { paths, secrets, provider, listenHost }: MachineParts,
): AgentOptions {
  const { superuser, superuserRole, replication, router } = secrets;
  return {
    member: name,
    host: listenHost,
    port: settings.memberPort,
    directory: memberDirectory(paths, name),
    provider: provider.kind === 'embedded' ? { kind: 'embedded' } : { kind: 'system', binDirectory: provider.binDirectory },
    binaryCopies: BINARY_COPIES,
    credentials: { superuser, superuserRole, replication, router, ...sourcePassword(settings) },
    failover: settings.failover,
    restMs: { primary: 0, replica: 0 },
    postgres: settings.postgres,
    repository: settings.repository,
    applyDelayMs,
    tls: machineTls,
  };
}
