// Defines the PostgreSQL settings that Understudy manages, and renders them as the text of understudy.conf and
// understudy-defaults.conf. Nothing here touches the disk.

import {
  computeMemorySettings,
  FIXED_SETTINGS,
  type PostgresLogFormat,
  type PostgresSettings,
  parseAnyApplicationName,
  parseReplicaApplicationName,
  REPLICATION_ROLE,
  type SourceConnectionSpec,
  type SourceTlsSettings,
} from '@understudy/core/cluster';
import { memberSlotName } from '@understudy/core/failover';
import { nullIfThrows } from '@understudy/os';
import { PEER_TIMES } from '@understudy/os/lost-peers';
import { formatConninfo, formatSessionOptions } from '../client/conninfo.ts';
import { AGENT_DATABASE } from '../client/credentials.ts';
import { type TlsFilePaths, tlsFilePaths } from '../client/tls-files.ts';
import { renderSynchronousStandbyNames, type SynchronousStandbyNames } from './synchronous-names.ts';

/** The server that a replica streams from. */
export interface Upstream {
  readonly host: string;
  readonly port: number;
  /**
   * The replica's application_name, which consists of its member ID and the current term, such as n2_t7. Each election
   * starts a new term. A primary from an earlier term does not list this name in its synchronous_standby_names, so the
   * replica cannot acknowledge that primary's commits by accident.
   */
  readonly applicationName: string;
  /** Physical slot on the upstream, or null. */
  readonly slotName: string | null;
  /**
   * The role and TLS settings for connecting to an upstream in another cluster, as a standby cluster does. Absent if
   * the upstream is a member of this cluster.
   */
  readonly source?: SourceConnectionSpec;
}

/**
 * The settings that change while a server runs. They are also stored in a comment in understudy.conf, so that a
 * restarted agent can read them back.
 */
export interface ReplicationSettings {
  readonly synchronousNames: SynchronousStandbyNames;
  /** Null if the server streams from no upstream. */
  readonly upstream: Upstream | null;
  /** synchronized_standby_slots while commits wait for no standby. Otherwise the synchronous standbys' slots apply. */
  readonly asyncStandbySlots?: readonly string[];
}

/**
 * Settings that isolate a server. It has no upstream, so it receives no WAL. Its synchronous_standby_names matches no
 * standby, so it cannot confirm commits to clients.
 */
export const ISOLATED_REPLICATION_SETTINGS: ReplicationSettings = {
  synchronousNames: { kind: 'blocked' },
  upstream: null,
};

/** The settings of a server that do not depend on its role. */
export interface ServerSettings {
  readonly port: number;
  /** listen_addresses. Defaults to `127.0.0.1`. */
  readonly listenAddress: string;
  /** The operator's settings, which override the defaults. */
  readonly operatorSettings: PostgresSettings;
  /** The locale for initdb, or null for the default. */
  readonly locale: string | null;
  /** The memory that this server plans with. */
  readonly memoryBytes: number;
  /** The size of /dev/shm, if the system has one. */
  readonly sharedMemoryBytes?: number | undefined;
  readonly logFormat: PostgresLogFormat;
  readonly walLevel: 'replica' | 'logical';
  /** max_wal_size in MiB: how much WAL may accumulate before a checkpoint. */
  readonly maxWalMb: number;
  /** The default of max_slot_wal_keep_size in MiB: how much WAL a slot may retain. */
  readonly slotWalKeepMb: number;
  /** wal_keep_size in MiB: the WAL retained for members without a slot. */
  readonly walKeepMb: number;
  /** recovery_min_apply_delay, in milliseconds: above 0 on a delayed replica. */
  readonly applyDelayMs: number;
  /**
   * The directory with this machine's certificate, readable by the server's account (see installTlsFiles). Null if
   * members do not use TLS.
   */
  readonly tlsDirectory: string | null;
}

/**
 * How long a member's replication connection may be silent. Each side requests a reply after half this time. While the
 * primary is alive, a replica has therefore always received a recent message from it. The replica's agent reports that
 * contact, which prevents a needless failover.
 */
const MEMBER_STREAM_TIMEOUT = '2000ms';

export const DEFAULT_SETTINGS: Omit<ServerSettings, 'port'> = {
  listenAddress: '127.0.0.1',
  operatorSettings: {},
  locale: null,
  memoryBytes: 512 * 1024 ** 2,
  logFormat: 'stderr',
  walLevel: FIXED_SETTINGS.wal_level,
  maxWalMb: 2048,
  slotWalKeepMb: 4096,
  walKeepMb: 128,
  applyDelayMs: 0,
  tlsDirectory: null,
};

/**
 * Returns the WAL size limits for a disk of this size. On a small disk the defaults are reduced to a fraction of the
 * disk, so that WAL alone cannot fill it. On a large disk, slots may retain up to half of `walRoomBytes`, the space
 * that WAL takes or could take, but at most a quarter of the disk.
 */
export function computeWalLimits(
  diskSizeBytes: number,
  walRoomBytes: number,
): Pick<ServerSettings, 'maxWalMb' | 'slotWalKeepMb' | 'walKeepMb'> {
  const diskShareMb = (fraction: number, minMb: number, maxMb: number): number =>
    Math.min(maxMb, Math.max(minMb, Math.floor((diskSizeBytes * fraction) / 1024 ** 2)));
  // Coarse steps give members with similar disks the same value, and make changes rare.
  const halfRoomMb = Math.max(1, Math.floor(walRoomBytes / 2 / 1024 ** 2));
  const stepMb = 2 ** (Math.floor(Math.log2(halfRoomMb)) - 1);
  return {
    maxWalMb: diskShareMb(0.1, 96, DEFAULT_SETTINGS.maxWalMb),
    slotWalKeepMb: diskShareMb(0.25, 96, Math.max(DEFAULT_SETTINGS.slotWalKeepMb, halfRoomMb - (halfRoomMb % stepMb))),
    walKeepMb: diskShareMb(0.05, 32, DEFAULT_SETTINGS.walKeepMb),
  };
}

/** Returns the TLS files that this member presents to others, or null if members do not use TLS. */
export function memberTlsFiles({ tlsDirectory }: ServerSettings): TlsFilePaths | null {
  return tlsDirectory === null ? null : tlsFilePaths(tlsDirectory);
}

export { REPLICATION_ROLE };

/**
 * Quotes a value for a configuration file. Quotes are doubled, and so are backslashes, which the file's scanner treats
 * as escapes (guc-file.l).
 */
export function quoteConfigFileValue(value: string): string {
  return `'${value.replace(/\\/g, '\\\\').replace(/'/g, "''").replace(/\n/g, '\\n')}'`;
}

/**
 * Returns the value of primary_conninfo. The password is in a separate file, so that deleting the file stops the
 * replica from reconnecting (see removePassfiles).
 */
export function primaryConninfo(upstream: Upstream, passfile: string, tlsDirectory: string | null): string {
  return formatConninfo({
    host: upstream.host,
    port: String(upstream.port),
    user: upstream.source?.user ?? REPLICATION_ROLE,
    passfile,
    // Needed by sync_replication_slots, ignored by a walreceiver.
    dbname: upstream.source ? 'postgres' : AGENT_DATABASE,
    application_name: upstream.applicationName,
    // The timeout is set per connection, because other clients, such as subscribers, may be silent for much longer.
    // The slot synchronization worker runs SQL on this connection, and is idle in between.
    options: formatSessionOptions({
      wal_sender_timeout: MEMBER_STREAM_TIMEOUT,
      statement_timeout: '0',
      idle_session_timeout: '0',
    }),
    connect_timeout: '2',
    keepalives: '1',
    keepalives_idle: '1',
    keepalives_interval: '1',
    keepalives_count: '2',
    tcp_user_timeout: '2500',
    ...(upstream.source?.tls
      ? sourceTlsConnectionOptions(upstream.source.tls)
      : memberTlsConnectionOptions(tlsDirectory)),
  });
}

/**
 * Returns the libpq TLS options for connections between members. The CA is private to the cluster, so any certificate
 * that it signed identifies a cluster machine, and the host name need not be verified. (libpq supports IP addresses in
 * certificates only since version 15.)
 */
export function memberTlsConnectionOptions(directory: string | null): Record<string, string> {
  if (directory === null) return { sslmode: 'prefer' };
  const { ca, cert, key } = tlsFilePaths(directory);
  return { sslmode: 'verify-ca', sslrootcert: ca, sslcert: cert, sslkey: key };
}

/**
 * Returns the libpq TLS options for connections to another cluster: the one that a standby cluster or an import
 * replicates from.
 */
export function sourceTlsConnectionOptions({ mode, rootCert, cert, key }: SourceTlsSettings): Record<string, string> {
  const files = { sslrootcert: rootCert ?? (mode === 'verify-full' ? 'system' : null), sslcert: cert, sslkey: key };
  const presentFiles = Object.entries(files).filter((entry): entry is [string, string] => entry[1] !== null);
  return { sslmode: mode, ...Object.fromEntries(presentFiles) };
}

/** The hot standby limits that Understudy sets. The others have the built-in defaults of the PostgreSQL version. */
export const HOT_STANDBY_DEFAULTS: Readonly<Record<'max_connections' | 'max_wal_senders', string>> = {
  max_connections: '200',
  max_wal_senders: FIXED_SETTINGS.max_wal_senders,
};

/**
 * The file with the settings of the server that the cluster was copied from. It is in the data directory, so every
 * clone and backup has it.
 */
export const INHERITED_SETTINGS_FILE = 'understudy-inherited.conf';

/** In understudy-defaults.conf, also of earlier versions, the operator's settings follow this one. */
export const LAST_DEFAULT_SETTING = 'log_min_messages';

/**
 * Renders understudy-defaults.conf, which user.conf may override: Understudy's defaults, followed by the operator's
 * cluster-wide settings.
 */
export function renderDefaultsConf(settings: ServerSettings): string {
  return renderConfFile(
    'Defaults of Understudy, then `postgres:` of its configuration; written anew by it. To change one here alone, set it in user.conf.',
    [
      ['include_if_exists', INHERITED_SETTINGS_FILE],
      ['max_connections', HOT_STANDBY_DEFAULTS.max_connections],
      ...Object.entries(computeMemorySettings(settings.memoryBytes, settings.sharedMemoryBytes)),
      // Replay waits for a conflicting reader, as DDL would on one server; routers send other reads elsewhere. The
      // archive delay applies whenever the replica reads WAL from its own directory instead of the stream. The agent
      // ends the wait earlier when the cluster needs replay; see `findReasonToCancelReaders`.
      ['max_standby_streaming_delay', '1d'],
      ['max_standby_archive_delay', '1d'],
      // Feedback is off on a delayed replica, because it would hold back vacuum on the primary by the replica's whole
      // delay.
      ['hot_standby_feedback', settings.applyDelayMs > 0 ? 'off' : 'on'],
      // A read on a replica may have to wait for WAL records that no commit has flushed on the primary. Such records
      // are only sent once the WAL writer flushes them, which takes up to 200 ms with the default delay.
      ['wal_writer_delay', '10ms'],
      // A job with this host runs on whichever member is the primary; see instance/pg-cron.ts.
      ['cron.host', ''],
      ['checkpoint_timeout', '5min'],
      ['max_wal_size', `${settings.maxWalMb}MB`],
      ['max_slot_wal_keep_size', `${settings.slotWalKeepMb}MB`],
      ['log_line_prefix', '%m [%p] %q%u@%d '],
      ['log_checkpoints', 'off'],
      [LAST_DEFAULT_SETTING, 'warning'],
      ...Object.entries(settings.operatorSettings),
    ],
  );
}

/**
 * Renders understudy.conf: the settings that failover depends on. That file is included last, so no other included file
 * overrides it. `passfile` is the path of the password file for connecting to the upstream.
 */
export function renderUnderstudyConf(
  major: number,
  settings: ServerSettings,
  replication: ReplicationSettings,
  passfile: string,
): string {
  const { upstream } = replication;
  const fixed = (name: keyof typeof FIXED_SETTINGS): [string, string] => [name, FIXED_SETTINGS[name]];
  const lines: [string, string][] = [
    ['listen_addresses', settings.listenAddress],
    ['port', String(settings.port)],
    fixed('password_encryption'),
    fixed('lc_messages'),
    ['logging_collector', settings.logFormat === 'stderr' ? 'off' : 'on'],
    ['log_destination', [...new Set(['stderr', settings.logFormat])].join(', ')],
    fixed('fsync'),
    fixed('full_page_writes'),
    fixed('synchronous_commit'),
    ['wal_level', settings.walLevel],
    fixed('wal_log_hints'),
    fixed('hot_standby'),
    ['max_wal_senders', HOT_STANDBY_DEFAULTS.max_wal_senders],
    fixed('max_replication_slots'),
    ['wal_keep_size', `${settings.walKeepMb}MB`],
    fixed('wal_receiver_status_interval'),
    ['tcp_keepalives_idle', String(PEER_TIMES.idleMs / 1000)],
    ['tcp_keepalives_interval', '1'],
    ['tcp_keepalives_count', String(PEER_TIMES.serverUnansweredMs / 1000)],
    fixed('recovery_target_timeline'),
    // During an election, a replica must stop receiving WAL so that its reported position is final. The replica must
    // not fetch WAL from an archive either.
    fixed('restore_command'),
    ['recovery_min_apply_delay', `${settings.applyDelayMs}ms`],
    // An automatic restart after a backend crash would reset shared memory without the agent noticing. That would lose
    // the last received WAL position and the flag that makes commits wait for standbys. With this setting the
    // postmaster exits instead, and the agent notices at once.
    fixed('restart_after_crash'),
    ['synchronous_standby_names', renderSynchronousStandbyNames(replication.synchronousNames)],
    ['primary_conninfo', upstream ? primaryConninfo(upstream, passfile, settings.tlsDirectory) : ''],
    ['primary_slot_name', upstream?.slotName ?? ''],
  ];
  // On a primary, these two settings apply to subscriptions instead, for which the values would be far too short. Only
  // a replica has blocked names for more than a moment.
  if (replication.synchronousNames.kind === 'blocked')
    lines.push(
      ['wal_receiver_timeout', MEMBER_STREAM_TIMEOUT],
      // With the default of 5 s, replicas would take that long to reconnect to a restarted primary.
      ['wal_retrieve_retry_interval', '20ms'],
    );
  if (settings.tlsDirectory !== null) {
    const { ca, cert, key } = tlsFilePaths(settings.tlsDirectory);
    lines.push(
      ['ssl', 'on'],
      ['ssl_ca_file', ca],
      ['ssl_cert_file', cert],
      ['ssl_key_file', key],
      ['ssl_min_protocol_version', 'TLSv1.2'],
    );
  }
  if (major >= 17) {
    // Slots can only be synchronized from a primary, and only with hot_standby_feedback, which a delayed replica has
    // turned off. In the other cases PostgreSQL would retry forever.
    const streamsFromPrimary =
      upstream?.slotName && parseAnyApplicationName(upstream.applicationName)?.upstream === null;
    const synchronizesSlots = streamsFromPrimary && settings.walLevel === 'logical' && settings.applyDelayMs === 0;
    lines.push(['sync_replication_slots', synchronizesSlots ? 'on' : 'off']);
    lines.push(['synchronized_standby_slots', synchronizedStandbySlots(replication).join(', ')]);
  }
  // The agent advances the WAL archiver's slots with a function call instead of streaming from them, so PostgreSQL
  // always considers those slots idle. If the archive were unreachable for long, an idle timeout would invalidate the
  // slots, and WAL that is not archived yet would be lost.
  if (major >= 18) lines.push(fixed('idle_replication_slot_timeout'));
  const text = renderConfFile('Owned by Understudy and rewritten by it. Put your own settings into user.conf.', lines);
  return `${REPLICATION_SETTINGS_LINE_PREFIX}${JSON.stringify(replication)}\n${text}`;
}

/**
 * Returns the physical slots of the synchronous standbys, for synchronized_standby_slots. With that setting, a consumer
 * of a logical failover slot only receives changes that all these standbys have, so any newly elected primary has
 * everything that the consumer has seen. Without the setting, the consumer's position could be ahead of the new
 * primary's WAL, and the consumer would skip the new primary's changes up to that position.
 */
function synchronizedStandbySlots({
  synchronousNames: names,
  asyncStandbySlots = [],
}: ReplicationSettings): readonly string[] {
  if (names.kind !== 'quorum') return asyncStandbySlots;
  return names.names.flatMap(name => parseReplicaApplicationName(name)?.id ?? []).map(memberSlotName);
}

/**
 * Settings that backup tools leave in postgresql.auto.conf. A primary ignores them. A replica, however, would stop
 * replay at the recovery target while still acknowledging commits, and could later be promoted without those commits.
 */
const RECOVERY_SETTINGS = [
  'recovery_target',
  'recovery_target_action',
  'recovery_target_inclusive',
  'recovery_target_lsn',
  'recovery_target_name',
  'recovery_target_time',
  'recovery_target_xid',
  'recovery_end_command',
  'archive_cleanup_command',
];

/**
 * Returns the names of the settings that ALTER SYSTEM must not override: those in understudy.conf, except the TLS
 * settings, and those in `RECOVERY_SETTINGS`.
 */
export function managedSettingNames(major: number): ReadonlySet<string> {
  const text = renderUnderstudyConf(major, { ...DEFAULT_SETTINGS, port: 1 }, ISOLATED_REPLICATION_SETTINGS, '');
  return new Set([...[...text.matchAll(/^(\w+) = /gm)].map(match => match[1] as string), ...RECOVERY_SETTINGS]);
}

/** The managed settings that decide what a commit has survived when it is acknowledged. */
export const DURABILITY_SETTINGS: readonly string[] = [
  'synchronous_commit',
  'synchronous_standby_names',
  'fsync',
  'full_page_writes',
];

/** The spellings of synchronous_commit with which a commit waits for a standby's disk (xact.h), in lower case. */
export const SAFE_COMMIT_LEVELS: readonly string[] = ['on', 'true', 'yes', '1', 'remote_apply'];

const REPLICATION_SETTINGS_LINE_PREFIX = '# state: ';

/**
 * Parses the replication settings from the first line of understudy.conf. Returns null if Understudy did not write that
 * line.
 */
export function parseReplicationSettings(config: string): ReplicationSettings | null {
  const line = config.split('\n', 1)[0] ?? '';
  if (!line.startsWith(REPLICATION_SETTINGS_LINE_PREFIX)) return null;
  return nullIfThrows(() => JSON.parse(line.slice(REPLICATION_SETTINGS_LINE_PREFIX.length)) as ReplicationSettings);
}

export function renderConfFile(comment: string, lines: readonly (readonly [string, string])[]): string {
  return `# ${comment}\n${lines.map(([name, value]) => `${name} = ${quoteConfigFileValue(value)}\n`).join('')}`;
}
