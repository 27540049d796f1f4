// Gets an extension's files onto this machine, or says how the operator can.

import { getInternalSessionSettings, UnderstudyError } from '@understudy/core/cluster';
import { listPreloadedLibraries } from '@understudy/core/import';
import { type Endpoint, queryOnce } from '@understudy/postgres/client';
import { findOwnCondaEnvironment, installCondaPackage } from '@understudy/postgres/install';
import { findCondaPackage, guessDebianPackage, needsPreload, withPreloadedLibrary } from '@understudy/sql/extensions';
import pg from 'pg';
import type { PostgresInstallation } from './binaries.ts';

const QUERY_OPTIONS = { timeoutMs: 10_000 };

/** Returns SQL that overrides the defaults that are meant for applications, such as timeouts. */
export function formatExtensionSessionSql({ provider }: PostgresInstallation): string {
  const overrides = Object.entries(getInternalSessionSettings(provider.version.major));
  return overrides.map(([name, value]) => `SET ${name} = '${value}'`).join('; ');
}

/** Returns true if the server has the extension's control file. Throws the errors of `queryOnce`. */
export async function hasExtensionFiles(server: Endpoint, name: string): Promise<boolean> {
  const sql = `SELECT FROM pg_catalog.pg_available_extensions WHERE name OPERATOR(pg_catalog.=) ${pg.escapeLiteral(name)}`;
  return (await queryOnce(server, QUERY_OPTIONS, sql))[0]!.length > 0;
}

/** Returns the step that installs the extension on this machine, or null if Understudy cannot do that. */
export function findExtensionInstaller(
  { provider, account }: PostgresInstallation,
  name: string,
): { readonly description: string; readonly install: () => Promise<unknown> } | null {
  const environment = findOwnCondaEnvironment(provider.binDirectory, provider.version.major, account);
  const condaPackage = findCondaPackage(name);
  if (environment === null || condaPackage === null) return null;
  return {
    description: `install ${condaPackage} from conda-forge`,
    install: () => installCondaPackage(environment, condaPackage),
  };
}

/** Returns the error `extension-missing`, with advice for this installation. */
export function createExtensionMissingError(
  { provider, account }: PostgresInstallation,
  name: string,
  members: string,
): UnderstudyError {
  const environment = findOwnCondaEnvironment(provider.binDirectory, provider.version.major, account);
  const condaPackage = findCondaPackage(name);
  const debianAdvice = `\`apt-get install ${guessDebianPackage(name, provider.version.major)}\`, or similar`;
  const advice =
    environment !== null && condaPackage !== null
      ? 'Run this command on the machine of each of these members.'
      : environment !== null
        ? `No package for it is known in conda-forge. Install it into ${environment}, or use your system's PostgreSQL with ${debianAdvice}.`
        : provider.kind === 'embedded'
          ? `The PostgreSQL from npm has only the contrib extensions. Start the cluster with --provider ${condaPackage === null ? 'system' : `conda, which installs ${condaPackage}`}.`
          : `Install its package there: ${debianAdvice}.`;
  return new UnderstudyError('extension-missing', { name, members, advice });
}

/** Returns the libraries in a value of shared_preload_libraries. */
export const listSharedLibraries = (value: string): readonly string[] =>
  listPreloadedLibraries([{ name: 'shared_preload_libraries', value }]);

/** Returns the settings that preload the extension in addition to `libraries`. Throws the errors of `queryOnce`. */
export async function findPreloadSettings(
  server: Endpoint,
  { name, database }: { readonly name: string; readonly database: string },
  libraries: string,
): Promise<Readonly<Record<string, string>>> {
  const sql = `SELECT pg_catalog.unnest(requires) AS name FROM pg_catalog.pg_available_extension_versions v JOIN pg_catalog.pg_available_extensions e ON e.name OPERATOR(pg_catalog.=) v.name
    WHERE e.name OPERATOR(pg_catalog.=) ${pg.escapeLiteral(name)} AND version OPERATOR(pg_catalog.=) default_version`;
  const [required = []] = await queryOnce<'name'>(server, QUERY_OPTIONS, sql);
  // A library may refuse to load before that of an extension that it requires, as pg_stat_kcache does.
  const added = [...required.map(each => each.name).filter(needsPreload), name];
  return {
    shared_preload_libraries: added.reduce(
      (value, library) => withPreloadedLibrary(listSharedLibraries(value), library),
      libraries,
    ),
    ...(name === 'pg_cron' && { 'cron.database_name': database }),
  };
}
