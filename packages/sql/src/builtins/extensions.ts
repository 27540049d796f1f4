// What is known about extensions beyond their declarations in the catalog. The rules for everything else are in
// `FunctionKind` (sql/catalog/queries.ts).

/**
 * What a function of an extension does, whatever its declaration says.
 *
 * - `immutable`: it returns the same result for every client, on any server.
 * - `read`: it neither writes nor keeps state, but its result may vary from call to call.
 * - `primary`: it may write or run SQL that is passed as text, but keeps no state in the backend's memory.
 * - `session`: it keeps state in the backend's memory, so a call pins the session.
 * - `stateless`: like `primary` where the declaration would pin the session. Otherwise the declaration holds.
 */
export const FUNCTION_BEHAVIORS = ['immutable', 'read', 'primary', 'session', 'stateless'] as const;
export type FunctionBehavior = (typeof FUNCTION_BEHAVIORS)[number];

/** The user's additions to the table. A key is `extension/pattern`, with a pattern as in {@link ExtensionFacts}. */
export type ExtensionFunctions = Readonly<Record<string, FunctionBehavior>>;
export const EXTENSION_FUNCTION_KEY: RegExp = /^[^/*]{1,63}\/(?:[^/*]{1,127}\*?|\*)$/;

/**
 * Each behavior lists patterns of functions: `name` or `schema.name`, optionally with `*` for any ending. An exact
 * name wins, and otherwise the longest pattern.
 */
interface ExtensionFacts extends Partial<Record<FunctionBehavior, readonly string[]>> {
  /** Set if the library must be preloaded, although CREATE EXTENSION succeeds or fails obscurely without that. */
  readonly preload?: 'first' | 'anywhere';
  readonly condaPackage?: string;
  /** The end of the Debian package's name, if that is not the extension's name. */
  readonly debianPackage?: string;
}

const STATELESS: ExtensionFacts = { stateless: ['*'] };
const PRELOADED: ExtensionFacts = { preload: 'anywhere' };
const POSTGIS: ExtensionFacts = { condaPackage: 'postgis', debianPackage: 'postgis-3' };

const EXTENSIONS: Readonly<Record<string, ExtensionFacts>> = {
  address_standardizer: POSTGIS,
  adminpack: STATELESS,
  amcheck: STATELESS,
  citus: { preload: 'first' },
  credcheck: PRELOADED,
  // The other functions only use the connections that these open.
  dblink: { ...STATELESS, session: ['dblink_connect*'] },
  hll: { session: ['hll_set_*'] },
  hypopg: {},
  old_snapshot: STATELESS,
  orafce: {
    session: ['set_nls_sort', 'dbms_random.*'],
    read: ['dump', 'unistr', 'plvdate.days_inmonth', 'plvdate.isleapyear', 'plvdate.version'],
  },
  pageinspect: STATELESS,
  pg_buffercache: STATELESS,
  pg_cron: { ...STATELESS, ...PRELOADED, debianPackage: 'cron' },
  pg_hint_plan: PRELOADED,
  pg_ivm: PRELOADED,
  pg_partman: { debianPackage: 'partman' },
  pg_prewarm: STATELESS,
  pg_qualstats: { ...STATELESS, ...PRELOADED },
  pg_repack: { debianPackage: 'repack' },
  pg_squeeze: { ...PRELOADED, debianPackage: 'squeeze' },
  pg_stat_kcache: { ...STATELESS, ...PRELOADED },
  pg_stat_monitor: PRELOADED,
  pg_stat_statements: PRELOADED,
  pg_surgery: STATELESS,
  // set_limit() changes an ordinary setting, which the router reads back.
  pg_trgm: STATELESS,
  pg_visibility: STATELESS,
  pg_wait_sampling: PRELOADED,
  pgaudit: PRELOADED,
  pgcrypto: { read: ['gen_random_*', 'gen_salt', 'pgp_sym_encrypt*', 'pgp_pub_encrypt*'] },
  pgq: STATELESS,
  pgrouting: { ...STATELESS, primary: ['_pgr_get_statement'], condaPackage: 'pgrouting' },
  postgis: {
    ...STATELESS,
    ...POSTGIS,
    read: ['st_clusterkmeans', 'st_generatepoints'],
    primary: ['st_fromflatgeobuftotable'],
  },
  postgis_raster: POSTGIS,
  postgis_sfcgal: POSTGIS,
  postgis_tiger_geocoder: POSTGIS,
  postgis_topology: { ...STATELESS, ...POSTGIS },
  postgres_fdw: STATELESS,
  prefix: { read: ['pr_penalty'] },
  sslinfo: STATELESS,
  tablefunc: { read: ['normal_rand'], primary: ['crosstab*', 'connectby*'] },
  timescaledb: PRELOADED,
  unaccent: { immutable: ['unaccent'] },
  'uuid-ossp': { read: ['uuid_generate_v1*', 'uuid_generate_v4'] },
  vector: { condaPackage: 'pgvector', debianPackage: 'pgvector' },
  xml2: { read: ['xslt_process'], primary: ['xpath_table'] },
};

/** Returns what the user's additions, or else the table, say about a function. Returns null if they say nothing. */
export function findFunctionBehavior(
  { extension, schema, name }: { readonly extension: string; readonly schema: string; readonly name: string },
  additions: ExtensionFunctions,
): FunctionBehavior | null {
  const names = [`${extension}/${name}`, `${extension}/${schema}.${name}`];
  const findIn = (entries: readonly (readonly [key: string, FunctionBehavior])[]): FunctionBehavior | undefined =>
    entries
      .filter(([key]) => {
        const fullName = names[key.includes('.', extension.length) ? 1 : 0]!;
        return key.endsWith('*') ? fullName.startsWith(key.slice(0, -1)) : fullName === key;
      })
      .sort(([a], [b]) => Number(a.endsWith('*')) - Number(b.endsWith('*')) || b.length - a.length)[0]?.[1];
  const known = FUNCTION_BEHAVIORS.flatMap(behavior =>
    (EXTENSIONS[extension]?.[behavior] ?? []).map(pattern => [`${extension}/${pattern}`, behavior] as const),
  );
  return findIn(Object.entries(additions)) ?? findIn(known) ?? null;
}

/** Libraries that are no extensions, and that neither make temporary tables nor have functions with hidden effects. */
const KNOWN_MODULES: readonly string[] = `auth_delay auto_explain basebackup_to_shell basic_archive decoderbufs llvmjit
  passwordcheck pg_failover_slots pg_overexplain pg_partman_bgw pgoutput plperl plpgsql plpython3 pltcl sepgsql
  test_decoding wal2json`.split(/\s+/);

/** The settings that load libraries into a backend before its first statement. */
export const PRELOAD_SETTINGS: readonly string[] = [
  'shared_preload_libraries',
  'session_preload_libraries',
  'local_preload_libraries',
];

/** Returns a library's name without its directory, version and suffix: `postgis` for `$libdir/postgis-3.so`. */
export const getLibraryName = (path: string): string =>
  path.slice(path.lastIndexOf('/') + 1).replace(/(?:-\d[\d.]*)?(?:\.(?:so|dylib|dll))?$/, '');

/** Returns the names of the libraries that these values of settings preload. Other settings are ignored. */
export const listPreloadedNames = (settings: Readonly<Record<string, string>>): readonly string[] =>
  PRELOAD_SETTINGS.flatMap(name => settings[name]?.split(',') ?? [])
    .map(entry => getLibraryName(entry.replaceAll('"', '').trim()))
    .filter(name => name !== '');

/** Returns true if the tables in this file list the library, or if the user's additions have the key `name/*`. */
export const isKnownLibrary = (name: string, additions: ExtensionFunctions = {}): boolean =>
  Object.hasOwn(EXTENSIONS, name) || KNOWN_MODULES.includes(name) || `${name}/*` in additions;

export const needsPreload = (extension: string): boolean => EXTENSIONS[extension]?.preload !== undefined;

/** Returns the value of shared_preload_libraries with this library. */
export function withPreloadedLibrary(libraries: readonly string[], library: string): string {
  if (libraries.includes(library)) return libraries.join(', ');
  return (EXTENSIONS[library]?.preload === 'first' ? [library, ...libraries] : [...libraries, library]).join(', ');
}

/**
 * Returns the extension's package in conda-forge, or null if none is known. A name is never guessed, because a package
 * runs its own scripts when it is installed.
 */
export const findCondaPackage = (extension: string): string | null => EXTENSIONS[extension]?.condaPackage ?? null;

/** Returns the likely name of the extension's package in Debian and on apt.postgresql.org. */
export const guessDebianPackage = (extension: string, major: number): string =>
  `postgresql-${major}-${EXTENSIONS[extension]?.debianPackage ?? extension.replaceAll('_', '-')}`;
