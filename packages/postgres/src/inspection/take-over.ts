// Brings the configuration files of a running server under Understudy's control during adoption. It records the
// originals, adds marked include lines and HBA rules, and rolls back if PostgreSQL rejects the result.

import { basename, dirname, join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import {
  type InspectedServer,
  type ServerWideSettings,
  selectCommandLineSettings,
  selectInheritedSettings,
} from '@understudy/core/import';
import { exists, readIfExists } from '@understudy/os';
import { readFile, realpath } from '@understudy/os/fs';
import type { Connection } from '../client/connection.ts';
import type { AdoptionRecord } from '../config/adoption-record.ts';
import { withManagedBlock } from '../config/managed-block.ts';
import { withManagedHbaRules } from '../config/managed-hba.ts';
import { requireAccountDirectory, rewriteFileAtomically } from '../config/rewrite-file.ts';
import { type PreAdoptionSettings, quoteConfigFileValue, type ReplicationSettings } from '../config/settings.ts';
import { writeInheritedSettingsFile } from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import type { AdoptedServerPaths } from '../formats/layout.ts';
import { findConfigErrors } from '../instance/adoption-inspection.ts';
import { writeReplicationSettings } from '../instance/replication.ts';

/** Builds the adoption record from the server's files. Call it before anything on the server is changed. */
export async function buildAdoptionRecord(
  { settings, dataDirectory, replication, autoStartFile }: InspectedServer,
  serverSettings: ServerWideSettings,
): Promise<AdoptionRecord> {
  const configFile = await resolveParentSymlinks(settings['config_file'] ?? join(dataDirectory, 'postgresql.conf'));
  const hbaFile = await resolveParentSymlinks(settings['hba_file'] ?? join(dataDirectory, 'pg_hba.conf'));
  for (const file of [configFile, hbaFile]) await requireAccountDirectory(file);
  const [config, hba, auto] = await Promise.all([
    readFile(configFile, 'utf8'),
    readFile(hbaFile, 'utf8'),
    readIfExists(join(dataDirectory, 'postgresql.auto.conf')),
  ]);
  return {
    schema: 1,
    dataDirectory,
    configFile,
    hbaFile,
    listenAddresses: settings['listen_addresses'] ?? '',
    socketDirectories: (settings['unix_socket_directories'] ?? '')
      .split(',')
      .map(directory => directory.trim().replace(/^"(.*)"$/, '$1'))
      .filter(directory => directory !== ''),
    maxWalSenders: Number(settings['max_wal_senders']),
    maxReplicationSlots: Number(settings['max_replication_slots']),
    commandLineSettings: selectCommandLineSettings(serverSettings),
    startFile: autoStartFile,
    formerSlot: replication.kind === 'replica' ? settings['primary_slot_name'] || null : null,
    originals: { config, hba, auto },
  };
}

/**
 * Resolves symbolic links in the parent directory, so that the path can be compared with the resolved data directory.
 */
async function resolveParentSymlinks(path: string): Promise<string> {
  return join(await realpath(dirname(path)), basename(path));
}

/** Returns the settings that the server had before its adoption and that Understudy's configuration must preserve. */
export function getPreAdoptionSettings(record: AdoptionRecord): PreAdoptionSettings {
  const { listenAddresses, socketDirectories, maxWalSenders, maxReplicationSlots, commandLineSettings } = record;
  return { listenAddresses, socketDirectories, maxWalSenders, maxReplicationSlots, commandLineSettings };
}

/**
 * Returns the locations of the server's files. `configFile` is null if postgresql.conf is in the data directory, where
 * PostgreSQL looks by default.
 */
export function getAdoptedServerPaths({ dataDirectory, configFile, hbaFile }: AdoptionRecord): AdoptedServerPaths {
  return { dataDirectory, configFile: dirname(configFile) === dataDirectory ? null : configFile, hbaFile };
}

/**
 * Writes the settings that a clone of the adopted server would otherwise lack: those of the server's command line, and
 * those of a postgresql.conf outside the data directory. The adopted server itself does not read the file.
 */
export async function writeSettingsForClones(
  { account, paths }: ServerSpec,
  record: AdoptionRecord,
  serverSettings: ServerWideSettings,
): Promise<void> {
  await writeInheritedSettingsFile(account, paths.dataDirectory, {
    ...(paths.configFile !== null && selectInheritedSettings(serverSettings)),
    ...record.commandLineSettings,
  });
}

/**
 * Adds Understudy's settings and HBA rules to a running server's files, and reloads the configuration. The existing
 * lines stay, but Understudy's take precedence. Idempotent.
 *
 * @returns A function that restores the previous files.
 * @throws `adoption-failed` if PostgreSQL finds an error in the result. All files are restored first.
 */
export async function takeOverConfigFiles(
  spec: ServerSpec,
  record: AdoptionRecord,
  replication: ReplicationSettings,
  connection: Connection,
): Promise<() => Promise<void>> {
  const { paths } = spec;
  for (const file of [record.configFile, record.hbaFile, join(paths.dataDirectory, 'understudy.conf')])
    await requireAccountDirectory(file);
  const [config, hba, auto] = await Promise.all([
    readFile(record.configFile, 'utf8'),
    readFile(record.hbaFile, 'utf8'),
    readIfExists(join(paths.dataDirectory, 'postgresql.auto.conf')),
  ]);
  await writeReplicationSettings(spec, replication);
  const includeLine = (name: string): string => `include = ${quoteConfigFileValue(includePath(record, name))}`;
  const description = 'settings that failover rests on; `understudy cluster release` takes these lines out';
  const lines = ['understudy-defaults.conf', 'understudy.conf'].map(includeLine);
  await rewriteFileAtomically(record.configFile, withManagedBlock(config, 'end', description, lines));
  await rewriteFileAtomically(record.hbaFile, withManagedHbaRules(hba, spec));
  const configErrors = await findConfigErrors(connection);
  if (configErrors.length > 0) {
    await restoreFiles(record, { config, hba, auto });
    throw new UnderstudyError('adoption-failed', {
      why: `PostgreSQL rejected its files, which were put back: ${configErrors.join('; ')}`,
    });
  }
  const reload = (): Promise<unknown> => connection.query('SELECT pg_catalog.pg_reload_conf()');
  await reload();
  return async () => {
    await restoreFiles(record, { config, hba, auto });
    await reload();
  };
}

async function restoreFiles(
  { configFile, hbaFile, dataDirectory }: AdoptionRecord,
  { config, hba, auto }: AdoptionRecord['originals'],
): Promise<void> {
  await rewriteFileAtomically(configFile, config);
  await rewriteFileAtomically(hbaFile, hba);
  const autoFile = join(dataDirectory, 'postgresql.auto.conf');
  if (await exists(autoFile)) await rewriteFileAtomically(autoFile, auto);
}

/**
 * Returns the path to write in an include line. The path is relative if postgresql.conf is in the data directory, so
 * that a clone on another machine includes the file in its own data directory.
 */
function includePath({ configFile, dataDirectory }: AdoptionRecord, name: string): string {
  return dirname(configFile) === dataDirectory ? name : join(dataDirectory, name);
}
