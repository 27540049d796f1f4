// Loads and validates the configuration file of `understudy member` and `understudy proxy`. The file holds the settings
// of `understudy up`, plus settings for etcd, certificates and the member's role.

import { dirname, resolve } from 'node:path';
import { parseRecoveryTarget, type RecoveryTarget } from '@understudy/core/archive';
import { getSetting, type Settings, UnderstudyError, withSettings } from '@understudy/core/cluster';
import { parseSettings } from '@understudy/core/schemas';
import { assertUsableCertificate, type TlsFilePaths } from '@understudy/postgres/client';
import { parseAccessRules } from '@understudy/postgres/config';
import type { EtcdStoreOptions, EtcdTls } from '@understudy/store/etcd';
import { defaultReadWeight } from '../cluster-dir/members.ts';
import type { ApplicationLogin } from '../cluster-dir/secrets.ts';
import { settingsFromEnvironment } from './environment.ts';
import { type ConfigFile, readConfigFile, readReferencedFile } from './file.ts';
import { listFileEntries, resolveFilePaths } from './file-entries.ts';
import { type SettingSource, type SourcedSettings, toSettingsError } from './load.ts';

/** Returns how long a request waits for one etcd node. A second node can then be tried within the lease. */
export const getEtcdAttemptTimeoutMs = ({ failover }: Settings): number => Math.ceil(failover.leaseMs / 2);

/** `extensions` are created in the application's database if they are missing. */
export type ApplicationSettings = ApplicationLogin & { readonly extensions: readonly string[] };

/**
 * This machine's certificate files, in PEM format. The fields hold paths, except in the result of `readTlsFiles`, where
 * they hold the contents of the files.
 */
export type TlsFiles = TlsFilePaths;

/** The PEM files for connecting to etcd. `cert` and `key` are null if etcd uses password authentication or none. */
export type EtcdTlsFiles = EtcdTls;

/** The validated settings of a member or proxy, and the values that follow from them. */
export interface ServiceSettings extends SourcedSettings {
  readonly name: string;
  readonly configPath: string;
  readonly file: ConfigFile;
  readonly secretsPath: string;
  readonly etcd: EtcdStoreOptions;
  /** Paths of the files from which `etcd.tls` was read. The files may be renewed while the service runs. */
  readonly etcdTls: EtcdTlsFiles | null;
  /**
   * Certificates for traffic between the cluster's machines, or null to leave that traffic unencrypted. (`settings.tls`
   * covers the traffic between clients and a router.)
   */
  readonly machineTls: TlsFiles | null;
  readonly application?: ApplicationSettings | null;
  readonly statefulSets?: Settings['statefulSets'] | undefined;
  readonly readWeight: number;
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
  const file = (await readConfigFile(cwd, fileName))!;
  const refuse = (why: string): never => {
    throw new UnderstudyError('bad-config', { path: file.path, why });
  };
  const fromEnvironment = [...settingsFromEnvironment(env)];
  const sources = new Map<string, SettingSource>(listFileEntries(file.content).map(([key]) => [key, 'file']));
  for (const [key] of fromEnvironment) sources.set(key, 'environment');
  const result = parseSettings(withSettings(resolveFilePaths(file, cwd), fromEnvironment), 'tolerant');
  if (!result.ok) throw toSettingsError(result.issues, sources, file.path);
  const { settings } = result;
  const conflict = findConflict(settings);
  if (conflict !== null) refuse(conflict);
  const { etcd, machineTls, application, restore, statefulSets } = settings;
  if (settings.accessRules) parseAccessRules(settings.accessRules);
  const at = parseRecoveryTarget(restore.at, Date.now(), atMs => -new Date(atMs).getTimezoneOffset() * 60_000);
  const etcdTls = etcd.ca === null ? null : { ca: etcd.ca, cert: etcd.cert, key: etcd.key };
  return {
    name: settings.name!,
    configPath: file.path,
    file,
    sources,
    settings: { ...settings, data: resolve(dirname(file.path), settings.data) },
    secretsPath: settings.secrets!,
    etcd: {
      endpoints: etcd.endpoints,
      prefix: `/understudy/${settings.cluster}/`,
      tls: etcdTls && (await readEtcdTlsFiles(etcdTls)),
      login:
        etcd.user && etcd.passwordFile
          ? { user: etcd.user, password: (await readReferencedFile(etcd.passwordFile)).trim() }
          : null,
      manageRoles: etcd.manageRoles,
      attemptTimeoutMs: getEtcdAttemptTimeoutMs(settings),
    },
    etcdTls,
    machineTls: machineTls.ca === null ? null : (machineTls as TlsFiles),
    application:
      application.user === null
        ? null
        : {
            user: application.user,
            database: application.database!,
            extensions: application.extensions,
            password: (await readReferencedFile(application.passwordFile!)).replace(/\n$/, ''),
          },
    statefulSets: Object.keys(statefulSets).length > 0 ? statefulSets : undefined,
    readWeight: settings.readWeight ?? defaultReadWeight(settings.applyDelayMs),
    restore:
      restore.from === null
        ? null
        : {
            from: restore.from,
            at: at.ok ? at.target : refuse(`restore.at ${at.reason}`),
            backup: restore.backup ?? undefined,
            by: restore.by!,
          },
  };
}

/** If one setting of such a group is given, all must be. */
const COMPLETE_GROUPS = [
  ['machineTls.ca', 'machineTls.cert', 'machineTls.key'],
  ['application.user', 'application.database', 'application.passwordFile'],
  ['restore.from', 'restore.by'],
];

/** Returns why a service cannot run with these settings, or null. */
function findConflict(settings: Settings): string | null {
  const { etcd } = settings;
  const isSet = (key: string): boolean => getSetting(settings, key) !== null;
  const onlyForUp =
    ['user', 'password', 'database', 'init'].find(isSet) ??
    (['port', 'httpPort', 'memberPort'] as const).filter(key => settings[key] === 0).map(key => `${key}: 0`)[0];
  if (onlyForUp !== undefined) return `${onlyForUp} works only with \`understudy up\``;
  const missing = ['name', 'secrets', ...COMPLETE_GROUPS.filter(keys => keys.some(isSet)).flat()].find(
    key => !isSet(key),
  );
  if (missing !== undefined || etcd.endpoints.length === 0) return `${missing ?? 'etcd.endpoints'} is missing`;
  if (etcd.manageRoles && !(etcd.user === 'root' && etcd.passwordFile))
    return 'etcd needs the user root and a passwordFile for manageRoles';
  if (/^postgres(ql)?:\/\/([^/@]*:[^/]*@|.*[?&]password=)/.test(settings.restore.from ?? ''))
    return 'restore.from has a password, which `config get` would show: use restore.passwordFile';
  if (settings.follows === settings.name) return 'follows names this member itself';
  return settings.httpTls === 'machine' && !isSet('machineTls.ca')
    ? 'httpTls is machine, but machineTls names no certificate'
    : null;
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

async function readOptionalFile(file: string | null): Promise<string | null> {
  return file === null ? null : await readReferencedFile(file);
}
