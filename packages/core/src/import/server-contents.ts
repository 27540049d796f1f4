// The inputs of the comparison between an existing server (the "source") and the PostgreSQL installation that is to run
// its data. The server package collects them.

/** The server-wide value of a setting, without the effect of ALTER ROLE and ALTER DATABASE. */
export interface ServerSetting {
  /** In the format of pg_settings: numbers have no units. */
  readonly value: string;
  /**
   * `configured` covers the files, the command line and the environment. `hidden` means that a setting of the
   * inspecting role or of its database hides the server-wide value, so `value` says nothing about the server.
   */
  readonly source: 'default' | 'configured' | 'hidden';
}

/** Settings by their lower-case names. */
export type ServerWideSettings = Readonly<Record<string, ServerSetting>>;

/** A collation that a database uses, which may be the database's default. */
export interface UsedCollation {
  readonly provider: 'libc' | 'icu';
  readonly locale: string;
  /** The version that PostgreSQL recorded when the collation was created or refreshed. Null if there is none. */
  readonly recordedVersion: string | null;
  /** The version with which the source sorts now. Null if the provider reports none, as for the locale C. */
  readonly actualVersion: string | null;
  /** The indexes and partitioned tables whose contents depend on the collation's order. */
  readonly dependents: readonly string[];
}

/** A text search dictionary that reads files of the installation. */
export interface TextSearchDictionary {
  readonly name: string;
  /** The name of a built-in template, and the options in the syntax of CREATE TEXT SEARCH DICTIONARY. */
  readonly template: string;
  readonly options: string;
}

/** The requirements of one database on an installation. Names of objects are quoted for SQL. */
export interface DatabaseContents {
  readonly name: string;
  /** Why the inspection could not connect, or null. If it could not, only the default collation is known. */
  readonly connectionError: string | null;
  /** LC_COLLATE and LC_CTYPE of the database and of its libc collations. */
  readonly libcLocales: readonly string[];
  readonly collations: readonly UsedCollation[];
  readonly extensions: readonly string[];
  /** The shared libraries of C functions, as in pg_proc.probin. */
  readonly libraries: readonly { readonly path: string; readonly belongsToExtension: boolean }[];
  readonly dictionaries: readonly TextSearchDictionary[];
  /** Columns that are declared with lz4, and tables in which a value compressed with lz4 was found. */
  readonly lz4Objects: readonly string[];
  /** Tables that had to be searched for values compressed with lz4, but that the role may not read. */
  readonly unsearchedTables: readonly string[];
  /** Options that the server has added to columns by itself, and that a dump includes. */
  readonly automaticColumnOptions: readonly string[];
}

/** The requirements of a server on an installation, and the objects that a copy of its data omits. */
export interface ServerContents {
  /** True if the inspecting role is a superuser. Other roles cannot read custom settings, such as `app.tenant`. */
  readonly isSuperuser: boolean;
  /** True if the server can compress values with lz4. */
  readonly hasLz4?: boolean;
  readonly settings: ServerWideSettings;
  /** The settings made with ALTER ROLE and ALTER DATABASE. */
  readonly scopedSettings: readonly { readonly name: string; readonly value: string }[];
  readonly databases: readonly DatabaseContents[];
  /** Login roles with MD5 passwords. Empty if the inspecting role cannot read passwords. */
  readonly md5Roles: readonly string[];
  readonly logicalSlots: readonly string[];
  /** Where pg_wal points, if it is a symbolic link and the server runs on this machine. Otherwise null. */
  readonly walLocation: string | null;
}

/** The answers of an installation on this machine about the things that a source needs. */
export interface InstallationSupport {
  readonly hasLz4: boolean;
  readonly missingExtensions: readonly string[];
  readonly unknownColumnOptions: readonly string[];
  readonly missingLibraries: readonly string[];
  readonly missingLibcLocales: readonly string[];
  /** The source's collations that the installation has, with its versions of them. */
  readonly collations: readonly (Pick<UsedCollation, 'provider' | 'locale'> & { readonly version: string | null })[];
  readonly unusableDictionaries: readonly (TextSearchDictionary & { readonly reason: string })[];
  readonly rejectedSettings: readonly { readonly name: string; readonly value: string; readonly reason: string }[];
}
