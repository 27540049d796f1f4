import { isOwnedSetting, type PostgresSettings } from '../cluster/postgres-settings.ts';
import type { AdoptionWish, FoundServer } from './found.ts';
import { type Finding, note, stop, warn, worstFirst } from './finding.ts';
import { judgeAdoption } from './judge.ts';

/** What matters when a server gets copies of itself on its own machine. */
export interface CopyFacts {
  /** What its configuration files set, apart from ALTER SYSTEM, which every copy has anyway. */
  readonly configured: PostgresSettings;
  /** Whether a copy of the data directory includes postgresql.conf. Debian keeps it elsewhere. */
  readonly isConfigCopied: boolean;
  /** The same for pg_hba.conf. */
  readonly isHbaCopied: boolean;
}

/** Two servers on one machine must not share these. */
const PER_SERVER = ['data_directory', 'hba_file', 'external_pid_file'];

/** Everything to know before a cluster is built around this server on its machine, the worst first. Pure. */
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

/** The settings that replicas take from the adopted server, so that a query gets the same answer from all of them. Pure. */
export function inheritedSettings(configured: PostgresSettings): PostgresSettings {
  const isShared = (name: string): boolean => !isOwnedSetting(name) && !/^(cluster_name|stats_temp_directory|recovery_target)/.test(name);
  return Object.fromEntries(Object.entries(configured).filter(([name]) => isShared(name)));
}
