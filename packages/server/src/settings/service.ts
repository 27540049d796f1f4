// Loads and validates the configuration file of `understudy member` and `understudy proxy`. The file holds the settings
// of `understudy up`, plus settings for etcd, certificates and the member's role.

import { dirname, resolve } from 'node:path';
import { parseRecoveryTarget, type RecoveryTarget } from '@understudy/core/archive';
import {
  didYouMean,
  isMemberId,
  MAX_APPLY_DELAY_MS,
  MAX_REPLICAS,
  type Settings,
  UnderstudyError,
  withSettings,
} from '@understudy/core/cluster';
import { describeSettings, parseSettings } from '@understudy/core/schemas';
import { assertUsableCertificate } from '@understudy/postgres/client';
import { parseAccessRules } from '@understudy/postgres/config';
import * as z from 'zod';
import { defaultReadWeight } from '../cluster-dir/members.ts';
import { type ApplicationLogin, UNQUOTED_ROLE_NAME_PATTERN } from '../cluster-dir/secrets.ts';
import type { EtcdTls } from '../store/etcd/gateway.ts';
import type { EtcdStoreOptions } from '../store/etcd/store.ts';
import { settingsFromEnvironment } from './environment.ts';
import { readConfigFile, readReferencedFile } from './file.ts';
import { listFileEntries, type SettingSource, type SourcedSettings } from './load.ts';

/**
 * The timeout of a request to one etcd node is `failover.leaseMs` divided by this number. After that time the next node
 * is tried.
 */
const ATTEMPTS_PER_LEASE = 2;

/** `extensions` are created in the application's database if they are missing. */
export type ApplicationSettings = ApplicationLogin & { readonly extensions: readonly string[] };

const path = z.string('must be a path').min(1, 'must not be empty');
const extensionName = z.string().regex(/^[A-Za-z][\w-]{0,62}$/, 'is not the name of an extension');
const sqlName = z.string().regex(UNQUOTED_ROLE_NAME_PATTERN, 'must be lower-case letters, digits and underscores');
const endpoint = z.url({ protocol: /^https?$/, error: 'must be a URL such as https://10.0.0.1:2379' });
const recoveryTarget = z.string('must be a time').transform((text, context): RecoveryTarget => {
  const result = parseRecoveryTarget(text, Date.now(), atMs => -new Date(atMs).getTimezoneOffset() * 60_000);
  if (result.ok) return result.target;
  context.addIssue(result.reason);
  return z.NEVER;
});

/** The keys that the file of a member or proxy has in addition to the settings of `understudy up`. */
const serviceKeysSchema = z.strictObject({
  name: z
    .string('must be the name of this member or proxy, e.g. n1')
    .refine(isMemberId, 'must be a lower-case letter, then letters and digits'),
  secrets: path,
  etcd: z
    .strictObject({
      endpoints: z.array(endpoint).min(1, 'must not be empty').max(15),
      ca: path.optional(),
      cert: path.optional(),
      key: path.optional(),
      user: z.string().min(1).optional(),
      passwordFile: path.optional(),
      manageRoles: z.boolean().default(false),
    })
    .refine(
      ({ manageRoles, user, passwordFile }) => !manageRoles || (user === 'root' && passwordFile),
      'needs the user root and a passwordFile for manageRoles',
    ),
  machineTls: z.strictObject({ ca: path, cert: path, key: path }).optional(),
  httpTls: z.enum(['off', 'machine'], 'must be off or machine').default('off'),
  advertiseHost: z.string().min(1).nullable().default(null),
  application: z
    .strictObject({
      user: sqlName,
      database: sqlName,
      passwordFile: path,
      extensions: z.array(extensionName).max(100).default([]),
    })
    .nullable()
    .default(null),
  accessRules: z
    .union([z.string(), z.literal(false)], 'must be a text or false')
    .nullable()
    .default(null),
  statefulSets: z.record(z.string().regex(/^[a-z]+$/), z.string().min(1)).optional(),
  viewTtlMs: z.number().int().min(100).max(3_600_000).default(2000),
  priority: z.number().int().min(0).max(1000).default(100),
  expectsProxy: z.boolean().nullable().default(null),
  nofailover: z.boolean().default(false),
  nosync: z.boolean().default(false),
  applyDelayMs: z.number().int().min(0).max(MAX_APPLY_DELAY_MS).default(0),
  follows: z.string().refine(isMemberId, 'must be the name of a member, e.g. n2').nullable().default(null),
  zone: z.string().min(1).max(63).nullable().default(null),
  readWeight: z.number().min(0).max(1000).optional(),
  initialMembers: z
    .number()
    .int()
    .min(1)
    .max(MAX_REPLICAS + 1)
    .nullable()
    .default(null),
  restore: z
    .strictObject({
      from: path,
      at: recoveryTarget.prefault('latest'),
      backup: z.string().optional(),
      by: z.string().refine(isMemberId, 'must be the name of a member, e.g. n1'),
    })
    .nullable()
    .default(null),
});

/**
 * This machine's certificate files, in PEM format. The fields hold paths, except in the result of `readTlsFiles`, where
 * they hold the contents of the files.
 */
export interface TlsFiles {
  readonly ca: string;
  readonly cert: string;
  readonly key: string;
}

/** The PEM files for connecting to etcd. `cert` and `key` are null if etcd uses password authentication or none. */
export interface EtcdTlsFiles {
  readonly ca: string;
  readonly cert: string | null;
  readonly key: string | null;
}

/** The validated configuration of a member or proxy. All paths are absolute. */
export interface ServiceSettings extends SourcedSettings {
  readonly name: string;
  readonly configPath: string;
  readonly secretsPath: string;
  readonly etcd: EtcdStoreOptions;
  /** Paths of the files from which `etcd.tls` was read. The files may be renewed while the service runs. */
  readonly etcdTls: EtcdTlsFiles | null;
  /**
   * Certificates for traffic between the cluster's machines, or null to leave that traffic unencrypted. (`settings.tls`
   * covers the traffic between clients and a router.)
   */
  readonly machineTls: TlsFiles | null;
  /** TLS for the API: `machine` uses the certificate of `machineTls`, and `off` is plain HTTP. */
  readonly httpTls: 'off' | 'machine';
  /**
   * A router stops serving `strong` reads if the store has not confirmed the router's copy of the cluster state for
   * this long.
   */
  readonly viewTtlMs: number;
  /** The host by which applications reach a proxy, such as that of a load balancer. */
  readonly advertiseHost: string | null;
  /** The role and its database that a new cluster gets. The role gets the password whenever that changes. */
  readonly application?: ApplicationSettings | null;
  /** The access rules that a member gives to the cluster when it starts. See `decideConfiguredAccess`. */
  readonly accessRules: string | false | null;
  /** On Kubernetes, the name of the StatefulSet for each prefix of the members' names. */
  readonly statefulSets?: Readonly<Record<string, string>> | undefined;
  /** Breaks ties between election candidates with the same WAL position. The higher value wins. */
  readonly priority: number;
  /** Whether the lack of any proxy is an alarm. With null, it is once the cluster has had a proxy. */
  readonly expectsProxy: boolean | null;
  /** If true, the member is never promoted. */
  readonly nofailover: boolean;
  /** If true, the member is never a synchronous standby. */
  readonly nosync: boolean;
  readonly applyDelayMs: number;
  /** The member that this cascading replica streams from. Null to stream from the primary. */
  readonly follows: string | null;
  readonly zone: string | null;
  readonly readWeight: number;
  /**
   * The number of members with which a new cluster is created; all must report first. Ignored once the cluster exists.
   * If null, this member never creates an empty cluster.
   */
  readonly initialMembers: number | null;
  /**
   * Restores a new cluster from an archive: `from` is the archive, `at` the recovery target, and `by` the member that
   * runs the restore. Ignored once the cluster exists. If null, a new cluster starts empty.
   */
  readonly restore: {
    readonly from: string;
    readonly at: RecoveryTarget;
    readonly backup?: string | undefined;
    readonly by: string;
  } | null;
}

/**
 * Reads the configuration file of a member or proxy. Environment variables override the file. Throws `bad-config`,
 * `bad-access-rules` or `unknown-key`.
 */
export async function loadServiceSettings(
  cwd: string,
  fileName: string,
  env: Readonly<Record<string, string | undefined>>,
): Promise<ServiceSettings> {
  const { path: file, content } = (await readConfigFile(cwd, fileName))!;
  const serviceKeys: Record<string, unknown> = {};
  const commonKeys: Record<string, unknown> = {};
  for (const [key, value] of Object.entries(content))
    (Object.hasOwn(serviceKeysSchema.shape, key) ? serviceKeys : commonKeys)[key] = value;
  const fromEnvironment = [...settingsFromEnvironment(env)];
  const sources = new Map<string, SettingSource>(listFileEntries(commonKeys).map(([key]) => [key, 'file']));
  for (const [key] of fromEnvironment) sources.set(key, 'environment');
  if (env['UNDERSTUDY_NAME']) serviceKeys['name'] = env['UNDERSTUDY_NAME'];
  const settings = parseCommonSettings(withSettings(commonKeys, fromEnvironment), file);
  const onlyForUp =
    (['user', 'password', 'database', 'init'] as const).find(key => settings[key] !== null) ??
    (['port', 'httpPort', 'memberPort'] as const).filter(key => settings[key] === 0).map(key => `${key}: 0`)[0];
  if (onlyForUp !== undefined)
    throw new UnderstudyError('bad-config', { path: file, why: `${onlyForUp} works only with \`understudy up\`` });
  const parsed = serviceKeysSchema.safeParse(serviceKeys);
  if (!parsed.success) {
    const issue = parsed.error.issues[0]!;
    throw new UnderstudyError('bad-config', { path: file, why: `${issue.path.join('.') || 'it'} ${issue.message}` });
  }
  if (parsed.data.follows === parsed.data.name)
    throw new UnderstudyError('bad-config', { path: file, why: 'follows names this member itself' });
  if (parsed.data.httpTls === 'machine' && !parsed.data.machineTls)
    throw new UnderstudyError('bad-config', {
      path: file,
      why: 'httpTls is machine, but machineTls names no certificate',
    });
  const { secrets, etcd, machineTls, application, ...rest } = parsed.data;
  const readWeight = rest.readWeight ?? defaultReadWeight(rest.applyDelayMs);
  if (rest.accessRules) parseAccessRules(rest.accessRules);
  const resolvePath = (text: string): string => resolve(dirname(file), text);
  const etcdTls =
    etcd.ca === undefined
      ? null
      : {
          ca: resolvePath(etcd.ca),
          cert: etcd.cert ? resolvePath(etcd.cert) : null,
          key: etcd.key ? resolvePath(etcd.key) : null,
        };
  return {
    ...rest,
    readWeight,
    application: application && {
      user: application.user,
      database: application.database,
      extensions: application.extensions,
      password: (await readReferencedFile(resolvePath(application.passwordFile))).replace(/\n$/, ''),
    },
    configPath: file,
    sources,
    // `application` is read again, and the last two keys concern only a new cluster.
    startKeys: { ...parsed.data, readWeight, application: application !== null, initialMembers: null, restore: null },
    secretsPath: resolvePath(secrets),
    etcd: {
      endpoints: etcd.endpoints,
      prefix: `/understudy/${settings.cluster}/`,
      tls: etcdTls && (await readEtcdTlsFiles(etcdTls)),
      login:
        etcd.user === undefined || etcd.passwordFile === undefined
          ? null
          : { user: etcd.user, password: (await readReferencedFile(resolvePath(etcd.passwordFile))).trim() },
      manageRoles: etcd.manageRoles,
      attemptTimeoutMs: Math.ceil(settings.failover.leaseMs / ATTEMPTS_PER_LEASE),
    },
    etcdTls,
    machineTls: machineTls
      ? { ca: resolvePath(machineTls.ca), cert: resolvePath(machineTls.cert), key: resolvePath(machineTls.key) }
      : null,
    settings: { ...settings, data: resolvePath(settings.data) },
  };
}

/** Returns the current content of this machine's certificate files. Throws `bad-config`. */
export async function readTlsFiles({ ca, cert, key }: TlsFiles): Promise<TlsFiles> {
  const contents = {
    ca: await readReferencedFile(ca),
    cert: await readReferencedFile(cert),
    key: await readReferencedFile(key),
  };
  try {
    assertUsableCertificate(contents);
  } catch (error) {
    throw new UnderstudyError('bad-config', { path: cert, why: (error as Error).message }, { cause: error });
  }
  return contents;
}

/** Returns the current content of the certificate files for etcd. Throws `bad-config`. */
export async function readEtcdTlsFiles({ ca, cert, key }: EtcdTlsFiles): Promise<EtcdTls> {
  return { ca: await readReferencedFile(ca), cert: await readOptionalFile(cert), key: await readOptionalFile(key) };
}

function parseCommonSettings(commonKeys: Record<string, unknown>, file: string): Settings {
  const result = parseSettings(commonKeys, 'tolerant');
  if (result.ok) return result.settings;
  const issue = result.issues[0]!;
  if (issue.kind === 'bad-value')
    throw new UnderstudyError('bad-config', { path: file, why: `${issue.key} ${issue.message}` });
  const known = new Set([...describeSettings().map(({ key }) => key), ...Object.keys(serviceKeysSchema.shape)]);
  throw new UnderstudyError('unknown-key', { key: issue.key, path: file, hint: didYouMean(issue.key, known) });
}

async function readOptionalFile(file: string | null): Promise<string | null> {
  return file === null ? null : await readReferencedFile(file);
}
