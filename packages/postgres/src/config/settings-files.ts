// Reads and writes the configuration files in a data directory. postgresql.conf includes three files, and later ones
// override earlier ones:
//
// 1. understudy-defaults.conf, which begins by including understudy-inherited.conf
// 2. user.conf
// 3. understudy.conf, with the settings that failover depends on

import { createHash } from 'node:crypto';
import { join } from 'node:path';
import { PostgresError, type PostgresSettings } from '@understudy/core/cluster';
import {
  chownToAccount,
  exists,
  type OsAccount,
  readIfExists,
  replaceFileWithoutFsync,
  SerialQueue,
  syncDirectory,
  syncFile,
  writeFileAtomically,
} from '@understudy/os';
import { appendFile, copyFile, readFile } from '@understudy/os/fs';
import { passfilePath } from './passfile.ts';
import {
  INHERITED_SETTINGS_FILE,
  ISOLATED_REPLICATION_SETTINGS,
  managedSettingNames,
  parseReplicationSettings,
  REPLICATION_ROLE,
  type ReplicationSettings,
  renderConfFile,
  renderDefaultsConf,
  renderUnderstudyConf,
  type ServerSettings,
} from './settings.ts';
import type { ServerSpec } from './spec.ts';

/** Changes of understudy.conf run one at a time, so that `replaceApplyDelay` cannot undo another change. */
const managedConfigChanges = new SerialQueue();
/** Likewise for understudy-defaults.conf. A failover must not wait for the fsync of that file. */
const defaultsChanges = new SerialQueue();

export const CONFIG_INCLUDE_LINES = `
# Added by Understudy: the last one that sets a value wins.
include = 'understudy-defaults.conf'
include_if_exists = 'user.conf'
include = 'understudy.conf'
`;

/**
 * Adds the include lines to a fresh postgresql.conf, and writes user.conf and a pg_hba.conf that requires SCRAM for
 * everyone. With TLS between members, replication connections must also present a cluster certificate.
 */
export async function installSettingsFiles({ account, settings }: ServerSpec, dataDirectory: string): Promise<void> {
  await appendFile(join(dataDirectory, 'postgresql.conf'), CONFIG_INCLUDE_LINES);
  await writeFileAtomically(account, join(dataDirectory, 'pg_hba.conf'), renderHbaFor(settings));
  await writeFileAtomically(account, join(dataDirectory, 'user.conf'), USER_CONF);
}

/** Writes the settings that a cluster inherits from the server that it was copied from. */
export async function writeInheritedSettingsFile(
  account: OsAccount | null,
  dataDirectory: string,
  settings: PostgresSettings,
): Promise<void> {
  const comment = 'Settings of the server that this data came from. `postgres:` and user.conf override them.';
  const text = renderConfFile(comment, Object.entries(settings));
  await writeFileAtomically(account, join(dataDirectory, INHERITED_SETTINGS_FILE), text);
}

/** The configuration files in a data directory that users may have edited. */
export const USER_CONFIG_FILES: readonly string[] = [
  'postgresql.conf',
  'postgresql.auto.conf',
  'user.conf',
  'pg_hba.conf',
  'pg_ident.conf',
];

/** Copies the user-editable configuration, including the HBA rules, from one data directory to another. */
export async function copySettingsFiles(account: OsAccount | null, from: string, to: string): Promise<void> {
  for (const name of USER_CONFIG_FILES) {
    if (!(await exists(join(from, name)))) continue;
    await copyFile(join(from, name), join(to, name));
    await chownToAccount(account, join(to, name));
  }
}

const renderHbaFor = ({ tlsDirectory }: ServerSettings): string =>
  renderHba(tlsDirectory === null ? 'password' : 'certificate');

const USER_CONF = '# Your own PostgreSQL settings. Understudy never touches this file.\n';

/**
 * Adapts the configuration files in a data directory that was copied from another cluster. If the include lines are
 * missing, adds them and writes a fresh user.conf. Always replaces pg_hba.conf, because the copied rules may require
 * certificates that this cluster does not have.
 */
export async function adaptCopiedSettingsFiles(
  { account, settings }: ServerSpec,
  dataDirectory: string,
): Promise<void> {
  const path = join(dataDirectory, 'postgresql.conf');
  const text = await readIfExists(path);
  const hasIncludes = text.includes("include = 'understudy.conf'");
  if (!hasIncludes) {
    await writeFileAtomically(account, path, `${text}${CONFIG_INCLUDE_LINES}`);
    await writeFileAtomically(account, join(dataDirectory, 'user.conf'), USER_CONF);
  }
  await writeFileAtomically(account, join(dataDirectory, 'pg_hba.conf'), renderHbaFor(settings));
}

/**
 * Creates postgresql.conf, pg_hba.conf and pg_ident.conf if they are missing, and ensures that postgresql.conf has the
 * include lines. A base backup omits a file that is a symbolic link on its source.
 */
export async function createMissingSettingsFiles(
  { account, settings }: ServerSpec,
  dataDirectory: string,
): Promise<void> {
  const config = join(dataDirectory, 'postgresql.conf');
  if (!(await exists(config))) await writeFileAtomically(account, config, '');
  if (!(await readIfExists(config)).includes("'understudy.conf'")) await appendFile(config, CONFIG_INCLUDE_LINES);
  for (const [name, text] of [
    ['pg_hba.conf', renderHbaFor(settings)],
    ['pg_ident.conf', ''],
  ] as const) {
    const path = join(dataDirectory, name);
    if (!(await exists(path))) await writeFileAtomically(account, path, text);
  }
}

/**
 * Returns the default pg_hba.conf. With TLS between members, only local connections may be unencrypted, and the
 * replication role must present a cluster certificate as well as its password on every TCP connection.
 */
export function renderHba(replicationAuth: 'password' | 'certificate'): string {
  const lines =
    replicationAuth === 'password'
      ? ['local    all              all  scram-sha-256', 'host     all,replication  all  all  scram-sha-256']
      : [
          'local    all              all  scram-sha-256',
          `hostssl  all,replication  ${REPLICATION_ROLE}  all  scram-sha-256 clientcert=verify-ca`,
          `host     all,replication  ${REPLICATION_ROLE}  all  reject`,
          'host     all              all  samehost  scram-sha-256',
          'hostssl  all              all  all  scram-sha-256',
          'hostssl  replication      all  all  scram-sha-256 clientcert=verify-ca',
        ];
  return `# TYPE  DATABASE  USER  ADDRESS  METHOD\n${lines.join('\n')}\n`;
}

/** The inputs from which Understudy's configuration files are generated. */
export interface ManagedConfigInputs {
  readonly account: OsAccount | null;
  readonly dataDirectory: string;
  /** PostgreSQL's major version. */
  readonly major: number;
  readonly settings: ServerSettings;
  readonly replication: ReplicationSettings;
  readonly passfile: string;
}

/** Returns the inputs for a member's data directory, or for the directory that is to replace it. */
export function buildManagedConfigInputs(
  { account, paths, provider, settings }: Omit<ServerSpec, 'credentials'>,
  replication: ReplicationSettings,
  dataDirectory: string = paths.dataDirectory,
): ManagedConfigInputs {
  const passfile = passfilePath(paths.passfileDirectory, replication.upstream?.applicationName ?? 'none');
  return { account, dataDirectory, major: provider.version.major, settings, replication, passfile };
}

/**
 * Durably writes understudy-defaults.conf and understudy.conf, and removes the settings that failover depends on from
 * postgresql.auto.conf. The changes take effect at the next start or reload.
 */
export async function writeManagedSettingsFiles(inputs: ManagedConfigInputs): Promise<void> {
  const { account, dataDirectory, major, settings } = inputs;
  // PostgreSQL logs a missing include_if_exists file at each reload in every process, and at each query of
  // pg_file_settings, which the agent runs every few seconds.
  const inheritedPath = join(dataDirectory, INHERITED_SETTINGS_FILE);
  if (!(await exists(inheritedPath))) await replaceFileWithoutFsync(account, inheritedPath, '');
  await Promise.all([
    writeFileAtomically(account, join(dataDirectory, 'understudy-defaults.conf'), renderDefaultsConf(settings)),
    removeAutoConfOverrides(account, dataDirectory, major),
    managedConfigChanges.run(() =>
      writeFileAtomically(account, managedConfigPath(dataDirectory), renderManagedConfig(inputs)),
    ),
  ]);
}

/**
 * Writes Understudy's defaults and the operator's settings to understudy-defaults.conf, unless the file is up to date.
 * The changes take effect at the next start or reload.
 */
export async function writeDefaultsFile(
  account: OsAccount | null,
  dataDirectory: string,
  settings: ServerSettings,
): Promise<void> {
  const path = join(dataDirectory, 'understudy-defaults.conf');
  const text = renderDefaultsConf(settings);
  await defaultsChanges.run(async () => {
    if ((await readIfExists(path)) !== text) await writeFileAtomically(account, path, text);
  });
}

/**
 * Rewrites understudy.conf for a running server, without fsync (see replaceFileWithoutFsync). Losing the change in a
 * machine crash is normally harmless, because the file is written again at every start. The exception is a primary's
 * synchronous_standby_names, which must survive a crash: call fsyncManagedConfig after changing it.
 */
export async function writeManagedConfigWithoutFsync(inputs: ManagedConfigInputs): Promise<void> {
  const { account, dataDirectory, major } = inputs;
  await removeAutoConfOverrides(account, dataDirectory, major);
  await managedConfigChanges.run(() =>
    replaceFileWithoutFsync(account, managedConfigPath(dataDirectory), renderManagedConfig(inputs)),
  );
}

/** Sets recovery_min_apply_delay in understudy.conf, and returns true if that changed the file. */
export function replaceApplyDelay(account: OsAccount | null, dataDirectory: string, delayMs: number): Promise<boolean> {
  return managedConfigChanges.run(async () => {
    const path = managedConfigPath(dataDirectory);
    const text = await readIfExists(path);
    const changed = text.replace(/^(recovery_min_apply_delay = ')\d+/m, (_, prefix: string) => `${prefix}${delayMs}`);
    if (changed === text) return false;
    const isIntact = text === withChecksum(text, dataDirectory);
    await replaceFileWithoutFsync(account, path, isIntact ? withChecksum(changed, dataDirectory) : changed);
    return true;
  });
}

/** Makes the changes of writeManagedConfigWithoutFsync durable. */
export async function fsyncManagedConfig(dataDirectory: string): Promise<void> {
  await syncFile(managedConfigPath(dataDirectory));
  await syncDirectory(dataDirectory);
}

function renderManagedConfig({ dataDirectory, major, settings, replication, passfile }: ManagedConfigInputs): string {
  return withChecksum(renderUnderstudyConf(major, settings, replication, passfile), dataDirectory);
}

/** The checksum tells an edit, or another member's file, from what Understudy wrote with earlier settings. */
function withChecksum(text: string, dataDirectory: string): string {
  const body = text.replace(/^# checksum: .*\n/m, '');
  return `${body}# checksum: ${createHash('sha256').update(dataDirectory).update(body).digest('hex').slice(0, 16)}\n`;
}

/**
 * Returns the text of understudy.conf, and the text that it should have. If the replication settings are lost, the
 * latter isolates the server, until the agent sets them as it does after a start.
 */
export async function readManagedConfig(spec: ServerSpec): Promise<{ readonly text: string; readonly wanted: string }> {
  const { dataDirectory } = spec.paths;
  const text = await readIfExists(managedConfigPath(dataDirectory));
  if (text === withChecksum(text, dataDirectory)) return { text, wanted: text };
  const replication = parseReplicationSettings(text) ?? ISOLATED_REPLICATION_SETTINGS;
  const wanted = renderManagedConfig(buildManagedConfigInputs(spec, replication));
  // An older version wrote no checksum.
  return { text, wanted: withChecksum(text, dataDirectory) === wanted ? text : wanted };
}

/** Durably undoes an edit or the deletion of understudy.conf. */
export function restoreManagedConfig(spec: ServerSpec): Promise<void> {
  return managedConfigChanges.run(async () => {
    const { text, wanted } = await readManagedConfig(spec);
    if (wanted !== text) await writeFileAtomically(spec.account, managedConfigPath(spec.paths.dataDirectory), wanted);
  });
}

function managedConfigPath(dataDirectory: string): string {
  return join(dataDirectory, 'understudy.conf');
}

/** Returns the replication settings that were last written to a data directory. Throws `data-directory-corrupt`. */
export async function loadReplicationSettings(dataDirectory: string): Promise<ReplicationSettings> {
  const replication = parseReplicationSettings(await readFile(managedConfigPath(dataDirectory), 'utf8'));
  if (!replication)
    throw new PostgresError(
      'data-directory-corrupt',
      `${managedConfigPath(dataDirectory)} was not written by Understudy`,
    );
  return replication;
}

/**
 * Removes the settings that failover depends on from postgresql.auto.conf. ALTER SYSTEM writes that file, and it
 * overrides all other files.
 */
export async function removeAutoConfOverrides(
  account: OsAccount | null,
  dataDirectory: string,
  major: number,
): Promise<void> {
  const path = join(dataDirectory, 'postgresql.auto.conf');
  const text = await readIfExists(path);
  const wanted = removeSettingLines(text, managedSettingNames(major));
  if (wanted !== text) await writeFileAtomically(account, path, wanted);
}

/** Returns the text of a configuration file without the lines that set one of `names`. */
export function removeSettingLines(config: string, names: ReadonlySet<string>): string {
  return config
    .split('\n')
    .filter(line => !names.has(parseSettingName(line)))
    .join('\n');
}

/** Returns the lower-case name of the setting or directive on this line, or '' if there is none. */
export function parseSettingName(line: string): string {
  return (/^\s*([\w.]+)/.exec(line)?.[1] ?? '').toLowerCase();
}
