// Additional checks for adopting a server whose replicas will be created on the same machine, and the settings that those replicas inherit.

import { isOwnedSetting, type PostgresSettings } from '../cluster/postgres-settings.ts';
import type { AdoptionWish, FoundServer } from './found.ts';
import { type Finding, note, stop, warn, worstFirst } from './finding.ts';
import { judgeAdoption } from './judge.ts';

/** The parts of a server's configuration that matter when its data directory is copied on the same machine. */
export interface CopyFacts {
  /** Settings from the server's configuration files. Excludes ALTER SYSTEM settings, which every copy includes anyway. */
  readonly configured: PostgresSettings;
  /** Whether a copy of the data directory includes postgresql.conf. Debian keeps it elsewhere. */
  readonly isConfigCopied: boolean;
  /** Whether a copy of the data directory includes pg_hba.conf. */
  readonly isHbaCopied: boolean;
}

/** Settings that two servers on one machine must not share. */
const PER_SERVER = ['data_directory', 'hba_file', 'external_pid_file'];

/** Runs all checks for building a single-machine cluster around this server. Returns the results, most severe first. */
export function judgeLocalAdoption(found: FoundServer, wish: AdoptionWish, facts: CopyFacts): readonly Finding[] {
  if (found.standing.kind === 'replica') return [stop('This server is a replica.', 'Adopt its primary instead.')];
  const findings = [...judgeAdoption({ found, wish, state: null, leader: null })];
  for (const name of facts.isConfigCopied ? PER_SERVER.filter(each => each in facts.configured) : [])
    findings.push(stop(`postgresql.conf sets ${name}, so the replicas would use this server's files.`, 'Remove that line.'));
  if (!facts.isHbaCopied)
    findings.push(
      warn(
        'pg_hba.conf is outside the data directory, so it is not copied. The replicas accept any role with the right password.',
        'If you rely on stricter rules, add them to the pg_hba.conf of each replica.',
      ),
    );
  return worstFirst([
    ...findings,
    warn(
      `After a failover, this server is a read-only replica, and ${found.dataDirectory} may be rewound or replaced by a copy of the new primary.`,
      'Connect your application to the router (`understudy url`), with a role that has a password.',
    ),
    note(
      'Understudy will start and stop this server: `understudy down` stops it too.',
      'Make sure that no service manager (systemd, brew services) restarts it.',
    ),
  ]);
}

/** Returns the settings that replicas inherit from the adopted server, so that a query gives the same result on all of them. */
export function inheritedSettings(configured: PostgresSettings): PostgresSettings {
  const isShared = (name: string): boolean => !isOwnedSetting(name) && !/^(cluster_name|stats_temp_directory|recovery_target)/.test(name);
  return Object.fromEntries(Object.entries(configured).filter(([name]) => isShared(name)));
}
