// Facts about well-known extensions: their packages, and whether they must be preloaded.

/**
 * Extensions that PostgreSQL creates without a complaint although their library is not preloaded, or that fail
 * obscurely.
 */
const PRELOADED: ReadonlySet<string> = new Set([
  'citus',
  'pg_cron',
  'pg_hint_plan',
  'pg_qualstats',
  'pg_stat_kcache',
  'pg_stat_monitor',
  'pg_stat_statements',
  'pg_wait_sampling',
  'pgaudit',
  'timescaledb',
]);

export const needsPreload = (extension: string): boolean => PRELOADED.has(extension);

/** Returns the value of shared_preload_libraries with this library. Citus refuses to start unless it is the first. */
export function withPreloadedLibrary(libraries: readonly string[], library: string): string {
  if (libraries.includes(library)) return libraries.join(', ');
  return (library === 'citus' ? [library, ...libraries] : [...libraries, library]).join(', ');
}

/**
 * Returns the extension's package in conda-forge, or null if none is known. A name is never guessed, because a package
 * runs its own scripts when it is installed.
 */
export function findCondaPackage(extension: string): string | null {
  if (extension === 'vector') return 'pgvector';
  if (extension === 'pgrouting') return 'pgrouting';
  return /^(postgis|postgis_(raster|topology|sfcgal|tiger_geocoder)|address_standardizer)$/.test(extension)
    ? 'postgis'
    : null;
}

/** Returns the likely name of the extension's package in Debian and on apt.postgresql.org. */
export function guessDebianPackage(extension: string, major: number): string {
  const condaPackage = findCondaPackage(extension);
  const hasShortName = /^pg_(cron|partman|repack|squeeze)$/.test(extension);
  const name = condaPackage === 'postgis' ? 'postgis-3' : (condaPackage ?? extension.slice(hasShortName ? 3 : 0));
  return `postgresql-${major}-${name.replaceAll('_', '-')}`;
}
