// Types for a standby cluster, and the parser for its connection string. A standby cluster replicates another cluster,
// which is called the source throughout this file.

import type { PostgresSettings } from './postgres-settings.ts';
import type { WalPosition, WalPositionJson } from './timeline.ts';

/** The address of one server of the source cluster. */
export interface SourceServerAddress {
  readonly host: string;
  readonly port: number;
}

/**
 * TLS settings for connections to the source. The modes are those of libpq's sslmode, and paths are resolved on each
 * member's machine.
 */
export interface SourceTlsSettings {
  readonly mode: 'disable' | 'require' | 'verify-ca' | 'verify-full';
  readonly rootCert: string | null;
  readonly cert: string | null;
  readonly key: string | null;
}

/** How to connect to the source cluster. The password is deliberately not included. */
export interface SourceConnectionSpec {
  /**
   * Every server that may be the source cluster's primary. The order matters only when several servers are equally
   * suitable to stream from.
   */
  readonly hosts: readonly SourceServerAddress[];
  /** The role to connect as, or null for the replication role that the source's members use. */
  readonly user: string | null;
  /** Null to use the same TLS settings as between this cluster's members. */
  readonly tls: SourceTlsSettings | null;
}

/** Marks a cluster as the standby of another cluster. A standby cluster accepts no writes until it is promoted. */
export interface StandbyClusterSpec {
  readonly source: SourceConnectionSpec;
  /** When the cluster became a standby. Wall-clock time, for display only. */
  readonly sinceMs: number;
  /** Absent if the cluster was created as a standby. */
  readonly demotion?: DemotionRecord | undefined;
  /** As the standby leader last read it. It is stored because a promotion must compare it while the source is down. */
  readonly sourceConfiguration?: SourceConfiguration | undefined;
  /** The address of a server that may have taken writes which this cluster could not follow, until it streams again. */
  readonly unfollowedServer?: string | undefined;
}

/** The parts of the source's configuration that decide who may log in and what a query returns. WAL carries neither. */
export interface SourceConfiguration {
  /** In the syntax of `config access set`. Null if the source has none. Absent if they have never been usable. */
  readonly accessRules?: string | null | undefined;
  /** Why the source's present rules cannot be used here, as a clause. */
  readonly accessProblem?: string | undefined;
  /** The settings that change answers, without those that this cluster's programs reject. */
  readonly settings: PostgresSettings;
  /** See `MemberReport.resultSettings`. */
  readonly resultSettings: Readonly<Record<string, string>>;
  /** True if the login could not see all settings. */
  readonly isPartial: boolean;
  /** The `host:port` of the server that was read. Absent if that was a replica. */
  readonly primaryAddress?: string | undefined;
}

/** Which WAL a demoted cluster had as its own, and how much of it the members may discard. */
export interface DemotionRecord {
  /** The primary's position when the demotion was checked. Later WAL on this timeline is the cluster's own too. */
  readonly ownWal: WalPositionJson;
  /** The LSN from which the source has other WAL, and the own WAL is given up. Null if none is given up. */
  readonly forkLsn: string | null;
  /** If false, that WAL was given up only because it changed no data. */
  readonly isLossAccepted: boolean;
}

/** The maximum number of hosts in a source's connection string. */
export const MAX_SOURCE_HOSTS = 16;

export type SourceConninfoParseResult =
  { readonly ok: true; readonly source: SourceConnectionSpec } | { readonly ok: false; readonly reason: string };

const TLS_MODES: readonly string[] = [
  'disable',
  'require',
  'verify-ca',
  'verify-full',
] satisfies readonly SourceTlsSettings['mode'][];
const ALLOWED_KEYS: readonly string[] = ['host', 'port', 'user', 'sslmode', 'sslrootcert', 'sslcert', 'sslkey'];

/**
 * Parses a libpq connection string such as `host=10.1.0.1,10.1.0.2 port=5433 sslmode=verify-full
 * sslrootcert=/etc/ca.crt`. Only the address, user and TLS options are supported. Any other option is rejected rather
 * than silently ignored.
 */
export function parseSourceConninfo(text: string): SourceConninfoParseResult {
  const failure = (reason: string): SourceConninfoParseResult => ({ ok: false, reason });
  const options = parseConninfoOptions(text);
  if (options === null) return failure('must be a connection string such as "host=10.1.0.1,10.1.0.2 port=5433"');
  if (options.has('password')) return failure('must not hold a password: name a file with standby.passwordFile');
  const unknownKey = [...options.keys()].find(key => !ALLOWED_KEYS.includes(key));
  if (unknownKey !== undefined) return failure(`must not set ${unknownKey}; it may set ${ALLOWED_KEYS.join(', ')}`);
  const hosts = parseHosts(options.get('host') ?? '', options.get('port') ?? '5432');
  if (typeof hosts === 'string') return failure(hosts);
  const mode = options.get('sslmode') ?? null;
  if (mode !== null && !TLS_MODES.includes(mode)) return failure(`sslmode must be one of ${TLS_MODES.join(', ')}`);
  const files = {
    rootCert: options.get('sslrootcert') ?? null,
    cert: options.get('sslcert') ?? null,
    key: options.get('sslkey') ?? null,
  };
  if (mode === null && Object.values(files).some(file => file !== null))
    return failure('must say sslmode beside certificates');
  if ((mode === 'verify-ca' || mode === 'verify-full') && files.rootCert === null)
    return failure(`must name sslrootcert for ${mode}`);
  if ((files.cert === null) !== (files.key === null)) return failure('must name both sslcert and sslkey, or neither');
  const tls = mode === null ? null : { mode: mode as SourceTlsSettings['mode'], ...files };
  return { ok: true, source: { hosts, user: options.get('user') || null, tls } };
}

/** Parses `key=value` pairs with libpq's quoting rules. Returns null if the text has another form. */
function parseConninfoOptions(text: string): Map<string, string> | null {
  const options = new Map<string, string>();
  const unparsedText = text.replace(
    /\s*(\w+)\s*=\s*(?:'((?:\\.|[^'\\])*)'|((?:\\.|[^\s\\'])*))(?=\s|$)/gsy,
    (_all, key: string, quoted, unquoted) => {
      options.set(key, ((quoted ?? unquoted ?? '') as string).replace(/\\(.)/gs, '$1'));
      return '';
    },
  );
  return unparsedText.trim() === '' && options.size > 0 ? options : null;
}

function parseHosts(hostList: string, portList: string): readonly SourceServerAddress[] | string {
  const names = hostList.split(',').map(name => name.trim());
  const ports = portList.split(',').map(port => port.trim());
  if (names.some(name => name === '' || name.length > 253 || name.startsWith('/')))
    return 'must name one host or more, parted by commas';
  if (names.length > MAX_SOURCE_HOSTS) return `must not name more than ${MAX_SOURCE_HOSTS} hosts`;
  if (ports.length !== 1 && ports.length !== names.length) return 'must name one port, or as many as hosts';
  if (ports.some(port => !/^\d{1,5}$/.test(port) || Number(port) < 1 || Number(port) > 65_535))
    return 'must name ports from 1 to 65535';
  const hosts = names.map((host, i) => ({ host, port: Number(ports.length === 1 ? ports[0] : ports[i]) }));
  return new Set(hosts.map(formatSourceAddress)).size < hosts.length ? 'must not name a server twice' : hosts;
}

/** Formats an address as `host:port`, with brackets around an IPv6 address. */
export function formatSourceAddress({ host, port }: SourceServerAddress): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}

/** Formats the source's hosts for display: `10.1.0.1:5433, 10.1.0.2:5433`. */
export function formatSourceHosts({ hosts }: Pick<SourceConnectionSpec, 'hosts'>): string {
  return hosts.map(formatSourceAddress).join(', ');
}

/**
 * Returns the name of the physical slot that a standby cluster has on each server of the source cluster. The name must
 * not start with the prefix of member slots, because the source cluster drops member slots that belong to none of its
 * members.
 */
export function standbyClusterSlotName(cluster: string): string {
  return `standby_${cluster.replaceAll('-', '_')}`;
}

/** The reason why the standby cluster currently cannot stream from a server of the source cluster. */
export type SourceServerFaultCode =
  'unreachable' | 'login' | 'other-cluster' | 'other-version' | 'settings' | 'in-this-cluster';

/**
 * A server of the source cluster that the standby cluster currently cannot stream from. `why` is the explanation for
 * the operator.
 */
export interface SourceServerFault extends SourceServerAddress {
  readonly code: SourceServerFaultCode;
  readonly why: string;
  /** Set if an `unreachable` server has said that it is starting or stopping. */
  readonly hasAnswered?: true;
  /** Present if the server has answered a query. */
  readonly identity?: SourceServerIdentity;
}

export interface SourceServerIdentity {
  readonly role: 'primary' | 'replica';
  /** In decimal. */
  readonly systemId: string;
  readonly major: number;
}

/** True if the server answers, and has not shown that it is a replica. */
export function mayBePrimary({ code, identity }: SourceServerFault): boolean {
  return code !== 'unreachable' && code !== 'in-this-cluster' && identity?.role !== 'replica';
}

/** The last observed role and end of WAL of a server of the source. */
export interface SourceServerStatus extends SourceServerAddress, WalPosition {
  readonly role: 'primary' | 'replica';
}

/** The state of the source cluster, as observed by one member of the standby cluster. */
export interface SourceClusterReport {
  readonly servers: readonly SourceServerStatus[];
  readonly faults: readonly SourceServerFault[];
  /** Age of the observation when the report was sent, in milliseconds. Null if the source has not been observed yet. */
  readonly ageMs: number | null;
  /**
   * The furthest WAL position that this member's agent has ever seen on the source, and the age of that observation.
   * Null if it has seen none.
   */
  readonly newest: (WalPosition & { readonly ageMs: number }) | null;
  /** Milliseconds since this agent last saw a primary on the source, or null if it never has. */
  readonly primarySeenMs: number | null;
  /**
   * True if this member's WAL ends with a shutdown checkpoint, which either cluster may have written.
   * Null if the current end of WAL has not been checked, or the check was inconclusive. The check is skipped while
   * the source's primary still responds or has only just stopped.
   */
  readonly endsWithShutdown: boolean | null;
}
