// Reduces the contents of a server (the "source") to the questions that an installation has to answer.

import type { PostgresSettings } from '../cluster/postgres-settings.ts';
import {
  EXTENSION_PATH_SETTINGS,
  listPreloadedLibraries,
  listRequiredSettings,
  selectInheritedSettings,
} from './inherited-settings.ts';
import type { DatabaseContents, ServerContents, TextSearchDictionary, UsedCollation } from './server-contents.ts';

/** Each list is free of duplicates. Custom settings, whose values may be secret, are left out. */
export interface InstallationNeeds {
  /** The values of `EXTENSION_PATH_SETTINGS`. */
  readonly pathSettings: PostgresSettings;
  readonly settings: ServerContents['scopedSettings'];
  readonly extensions: readonly string[];
  readonly libraries: readonly string[];
  readonly libcLocales: readonly string[];
  readonly collations: readonly Pick<UsedCollation, 'provider' | 'locale'>[];
  readonly dictionaries: readonly TextSearchDictionary[];
  readonly columnOptions: readonly string[];
}

const unique = <T>(items: readonly T[]): readonly T[] => [
  ...new Map(items.map(item => [JSON.stringify(item), item])).values(),
];

/** `operatorSettings` override the source's settings. */
export function listInstallationNeeds(source: ServerContents, operatorSettings: PostgresSettings): InstallationNeeds {
  const collect = <T>(select: (database: DatabaseContents) => readonly T[]): readonly T[] =>
    unique(source.databases.flatMap(select));
  const settings = unique(listRequiredSettings(source, operatorSettings).filter(({ name }) => !name.includes('.')));
  const inForce = Object.entries({ ...selectInheritedSettings(source.settings), ...operatorSettings });
  return {
    pathSettings: Object.fromEntries(inForce.filter(([name]) => EXTENSION_PATH_SETTINGS.includes(name))),
    settings,
    extensions: collect(({ extensions }) => extensions),
    libraries: unique([
      ...collect(({ libraries }) => libraries.map(({ path }) => path)),
      ...listPreloadedLibraries(settings),
    ]),
    libcLocales: collect(({ libcLocales }) => libcLocales),
    collations: collect(({ collations }) => collations.map(({ provider, locale }) => ({ provider, locale }))),
    dictionaries: collect(({ dictionaries }) => dictionaries),
    columnOptions: collect(({ automaticColumnOptions }) => automaticColumnOptions),
  };
}

/** Completes a newer inspection with what an earlier one has seen in the databases that now refuse the connection. */
export function withKnownDatabases(newer: ServerContents, earlier: ServerContents): ServerContents {
  const known = new Map(earlier.databases.map(database => [database.name, database]));
  const databases = newer.databases.map(database => {
    const { name, connectionError } = database;
    return connectionError === null ? database : { ...(known.get(name) ?? database), connectionError };
  });
  return { ...newer, databases };
}
