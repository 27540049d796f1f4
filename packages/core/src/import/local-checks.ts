// Additional checks for adopting a server whose replicas will be created on the same machine, and the settings that
// those replicas inherit.

import type { PostgresSettings } from '../cluster/postgres-settings.ts';
import {
  blockingResult,
  type CheckResult,
  informationalResult,
  sortBySeverity,
  warningResult,
} from './check-result.ts';
import { checkAdoption } from './checks.ts';
import { isShareableSetting } from './inherited-settings.ts';
import type { InspectedServer, PlannedServerSetup } from './inspected-server.ts';

/** The parts of a server's configuration that matter when its data directory is copied on the same machine. */
export interface ConfigFileSummary {
  /**
   * Settings from the server's configuration files. Excludes ALTER SYSTEM settings, which every copy includes anyway.
   */
  readonly fileSettings: PostgresSettings;
  /**
   * Whether a copy of the data directory includes postgresql.conf. Debian keeps that file outside the data directory.
   */
  readonly isConfigCopied: boolean;
  /** Whether a copy of the data directory includes pg_hba.conf. */
  readonly isHbaCopied: boolean;
}

/** Settings that two servers on one machine must not share. */
const PER_SERVER_SETTINGS = ['data_directory', 'hba_file', 'external_pid_file'];

/** Runs all checks for building a single-machine cluster around this server. Returns the results, most severe first. */
export function checkSingleMachineAdoption(
  server: InspectedServer,
  options: PlannedServerSetup,
  layout: ConfigFileSummary,
): readonly CheckResult[] {
  if (server.replication.kind === 'replica')
    return [blockingResult('This server is a replica.', 'Adopt its primary instead.')];
  const checks = [...checkAdoption({ server, options, state: null, clusterPrimary: null })];
  for (const name of layout.isConfigCopied ? PER_SERVER_SETTINGS.filter(setting => setting in layout.fileSettings) : [])
    checks.push(
      blockingResult(
        `postgresql.conf sets ${name}, so the replicas would use this server's files.`,
        'Remove that line.',
      ),
    );
  if (!layout.isHbaCopied)
    checks.push(
      warningResult(
        'pg_hba.conf is outside the data directory, so it is not copied. The replicas accept any role with the right password.',
        'If you rely on stricter rules, add them to the pg_hba.conf of each replica.',
      ),
    );
  return sortBySeverity([
    ...checks,
    warningResult(
      `After a failover, this server is a read-only replica, and ${server.dataDirectory} may be rewound or replaced by a copy of the new primary.`,
      'Connect your application to the router (`understudy url`), with a role that has a password.',
    ),
    informationalResult(
      'Understudy will start and stop this server: `understudy down` stops it too.',
      'Make sure that no service manager (systemd, brew services) restarts it.',
    ),
  ]);
}

/**
 * Returns the settings that replicas inherit from the adopted server, so that a query gives the same result on every
 * server.
 */
export function selectSettingsInheritedByReplicas(fileSettings: PostgresSettings): PostgresSettings {
  return Object.fromEntries(Object.entries(fileSettings).filter(([name]) => isShareableSetting(name)));
}
