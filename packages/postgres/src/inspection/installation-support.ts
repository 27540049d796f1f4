// Asks a PostgreSQL installation whether it has what the data of another server (the "source") needs. Only a running
// backend knows the versions of its collations, so the questions go to a temporary cluster in single-user mode.

import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { PostgresError, type PostgresSettings } from '@understudy/core/cluster';
import {
  type InstallationNeeds,
  type InstallationSupport,
  listPreloadedLibraries,
  type ServerContents,
  type UsedCollation,
} from '@understudy/core/import';
import { runCommand, withTemporaryDirectory } from '@understudy/os';
import { existsSync } from '@understudy/os/fs';
import pg from 'pg';
import { listLibraryFiles } from '../config/libraries.ts';
import type { ServerSpec } from '../config/spec.ts';
import { validateSettings } from '../config/validate.ts';
import { runSingleUser } from '../instance/single-user.ts';
import { AUTOMATIC_COLUMN_OPTIONS_SQL } from './server-contents.ts';

type Installation = Pick<ServerSpec, 'provider' | 'account'>;

const INITDB_TIMEOUT_MS = 120_000;

/** Runs `setup` and `query`, returns the query's value or the error as JSON, and rolls back. */
const ASK_FUNCTION_SQL = `CREATE FUNCTION pg_temp.ask(setup text, query text) RETURNS json LANGUAGE plpgsql AS $$
  DECLARE answer text; BEGIN
    EXECUTE setup; EXECUTE query INTO answer; RAISE SQLSTATE 'U0000';
  EXCEPTION WHEN SQLSTATE 'U0000' THEN RETURN json_build_object('value', answer);
    WHEN OTHERS THEN RETURN json_build_object('error', SQLERRM); END $$`;

interface Question {
  readonly setup?: string;
  readonly query: string;
}
type Answer = { readonly value: string | null; readonly error?: undefined } | { readonly error: string };

/** Line breaks are escaped, because single-user mode ends a statement at an empty line, even inside a literal. */
const quote = (text: string): string => `E'${text.replace(/['\\]/g, '$&$&').replaceAll('\n', '\\n')}'`;

const LIBRARY_DIRECTORY_QUESTION: Question = { query: "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'" };

type CollationName = Pick<UsedCollation, 'provider' | 'locale'>;

const toCollationQuestion = ({ provider, locale }: CollationName): Question => ({
  // CREATE COLLATION would reject a libc locale whose encoding is not that of the temporary cluster.
  setup:
    provider === 'icu'
      ? `CREATE COLLATION public.probe (provider = icu, locale = ${quote(locale)})`
      : `CREATE COLLATION public.probe (locale = 'C'); UPDATE pg_collation SET collcollate = ${quote(locale)} WHERE collname = 'probe'`,
  query: "SELECT pg_collation_actual_version(oid) FROM pg_collation WHERE collname = 'probe'",
});

export async function supportsLz4({ provider, account }: Installation): Promise<boolean> {
  return (await validateSettings(provider, account, { default_toast_compression: 'lz4' })) === null;
}

/** Returns which of the needs the installation meets on this machine. Takes about a second. Throws `initdb-failed`. */
export async function probeInstallation(
  installation: Installation,
  needs: InstallationNeeds,
): Promise<InstallationSupport> {
  const { libcLocales: locales, collations, dictionaries } = needs;
  const [facts = [], localeAnswers = [], collationAnswers = [], dictionaryAnswers = []] = await askTemporaryCluster(
    installation,
    needs.pathSettings,
    [
      [
        LIBRARY_DIRECTORY_QUESTION,
        { query: "SELECT current_setting('dynamic_library_path')" },
        { query: "SELECT string_agg(name, '/') FROM pg_available_extensions" },
        { query: `SELECT string_agg(name, '/') FROM (${AUTOMATIC_COLUMN_OPTIONS_SQL}) AS options` },
      ],
      locales.map(locale => ({ query: `SELECT set_config('lc_time', ${quote(locale)}, true)` })),
      collations.map(toCollationQuestion),
      dictionaries.map(({ template, options }) => ({
        // The options are stored as a value, so that no text from the source runs as SQL.
        setup: `CREATE TEXT SEARCH DICTIONARY public.probe (template = ${pg.escapeIdentifier(template)});
          UPDATE pg_ts_dict SET dictinitoption = ${quote(options)} WHERE dictname = 'probe'`,
        query: "SELECT ts_lexize('public.probe', 'word')",
      })),
    ],
  );
  const [libraryDirectory = '', libraryPath = '', extensions = '', columnOptions = ''] = facts.map(answer => {
    if (answer.error !== undefined) throw new PostgresError('binaries-unusable', answer.error);
    return answer.value ?? '';
  });
  return {
    hasLz4: await supportsLz4(installation),
    missingExtensions: needs.extensions.filter(name => !extensions.split('/').includes(name)),
    unknownColumnOptions: needs.columnOptions.filter(name => !columnOptions.split('/').includes(name)),
    missingLibraries: needs.libraries.filter(
      name => !listLibraryFiles(name, libraryDirectory, libraryPath).some(existsSync),
    ),
    missingLibcLocales: locales.filter((_, i) => localeAnswers[i]!.error !== undefined),
    collations: collations.flatMap((collation, i) => {
      const answer = collationAnswers[i]!;
      return answer.error === undefined ? { ...collation, version: answer.value } : [];
    }),
    unusableDictionaries: dictionaries.flatMap((dictionary, i) => {
      const reason = dictionaryAnswers[i]!.error;
      return reason === undefined ? [] : { ...dictionary, reason };
    }),
    rejectedSettings: await findRejectedSettings(installation, needs.settings),
  };
}

/** A setting with which an installation would not start. */
export interface UnsupportedSetting {
  readonly name: string;
  readonly value: string;
  /** The installed part of a list of libraries. Null for any other setting. */
  readonly replacement: string | null;
  /** A clause that names the setting. */
  readonly reason: string;
}

/** Returns the settings whose name, value or preloaded library the installation lacks. Throws `initdb-failed`. */
export async function findUnsupportedSettings(
  installation: Installation,
  settings: PostgresSettings,
): Promise<readonly UnsupportedSetting[]> {
  const entries = Object.entries(settings).map(([name, value]) => ({ name, value }));
  const isValid = (await validateSettings(installation.provider, installation.account, settings)) === null;
  const rejected = isValid ? [] : await findRejectedSettings(installation, entries);
  const unsupported: UnsupportedSetting[] = rejected.map(each => ({ ...each, replacement: null }));
  if (listPreloadedLibraries(entries).length === 0) return unsupported;
  const directory = await findLibraryDirectory(installation);
  const isInstalled = (library: string): boolean =>
    listLibraryFiles(library, directory, settings['dynamic_library_path'] ?? '$libdir').some(existsSync);
  for (const { name, value } of entries) {
    const libraries = listPreloadedLibraries([{ name, value }]);
    if (libraries.every(isInstalled)) continue;
    const reason = `${libraries.filter(each => !isInstalled(each)).join(', ')} in ${name} is not installed`;
    unsupported.push({ name, value, replacement: libraries.filter(isInstalled).join(), reason });
  }
  return unsupported;
}

/** PKGLIBDIR by program. Not every installation has the program pg_config, and a temporary cluster takes a second. */
const libraryDirectories = new Map<string, string>();

async function findLibraryDirectory(installation: Installation): Promise<string> {
  const { postgres } = installation.provider;
  const known = libraryDirectories.get(postgres);
  if (known !== undefined) return known;
  const answer = (await askTemporaryCluster(installation, {}, [[LIBRARY_DIRECTORY_QUESTION]]))[0]![0]!;
  if (answer.error !== undefined) throw new PostgresError('binaries-unusable', answer.error);
  const directory = answer.value ?? '';
  libraryDirectories.set(postgres, directory);
  return directory;
}

async function findRejectedSettings(
  { provider, account }: Installation,
  settings: ServerContents['scopedSettings'],
): Promise<InstallationSupport['rejectedSettings']> {
  const rejected: InstallationSupport['rejectedSettings'][number][] = [];
  // PostgreSQL accepts any value for a name with a dot until the extension's library is loaded.
  for (const { name, value } of settings.filter(setting => !setting.name.includes('.'))) {
    const reason = await validateSettings(provider, account, { [name]: value });
    if (reason !== null) rejected.push({ name, value, reason });
  }
  return rejected;
}

/** Returns the answers in the same groups and order as the questions. */
async function askTemporaryCluster(
  { provider, account }: Installation,
  settings: PostgresSettings,
  groups: readonly (readonly Question[])[],
): Promise<readonly (readonly Answer[])[]> {
  return await withTemporaryDirectory(account, join(tmpdir(), 'understudy-probe-'), async directory => {
    const args = ['-D', directory, '-U', 'postgres', '--locale=C', '--encoding=UTF8', '--wal-segsize=1', '--no-sync'];
    const { exitCode, stderr } = await runCommand(account, provider.initdb, args, { timeoutMs: INITDB_TIMEOUT_MS });
    if (exitCode !== 0) throw new PostgresError('initdb-failed', `initdb failed in ${directory}`, { detail: stderr });
    const ask = ({ setup = 'SELECT', query }: Question): string => `pg_temp.ask(${quote(setup)}, ${quote(query)})`;
    const { values, log } = await runSingleUser({
      provider,
      account,
      directory,
      databases: ['postgres'],
      statements: [
        // Otherwise even an error that the function handles would end the process.
        'SET exit_on_error = off',
        ASK_FUNCTION_SQL,
        ...groups.map(questions => `SELECT to_json(ARRAY[${questions.map(ask).join()}]::json[]) AS answers`),
      ],
      settings: ['fsync=off', ...Object.entries(settings).map(([name, value]) => `${name}=${value}`)],
    });
    if (values.length !== groups.length)
      throw new PostgresError('initdb-failed', `${provider.postgres} did not answer all checks`, { detail: log });
    return values.map(text => JSON.parse(text) as Answer[]);
  });
}
