// Finds the PostgreSQL binaries and the account that runs them. Installs the binaries first if their provider needs
// that.

import { delimiter, dirname, isAbsolute, join } from 'node:path';
import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import { choosePostgresOsAccount, filterAccessible, isAccessible, type OsAccount, runCommand } from '@understudy/os';
import {
  condaEnvironmentPath,
  describeOutdatedMinor,
  ensureCondaBinaries,
  findCondaInstaller,
  inspectSystemInstallation,
  type PostgresProvider,
  prepareEmbeddedInstallation,
} from '@understudy/postgres/install';
import { inspectClusterDirectory, type MarkerFileContent, type RecordedBinaries } from '../cluster-dir/directory.ts';
import { type ClusterPaths, copiedBinariesDirectory } from '../cluster-dir/paths.ts';
import type { ProgressEvent, ProgressListener } from '../cluster-dir/progress.ts';
import { toUserError } from '../cluster-dir/user-errors.ts';
import type { LoadedSettings } from '../settings/load.ts';

/** The binaries and the operating system account that PostgreSQL runs with. */
export interface PostgresInstallation {
  readonly account: OsAccount | null;
  readonly provider: PostgresProvider;
}

/** A provider other than `auto`. */
export type BinarySource = MarkerFileContent['provider'];

const SOURCE_NAMES: Readonly<Record<BinarySource, string>> = {
  system: 'the system',
  conda: 'conda-forge',
  embedded: 'npm',
};

/** How often progress is reported during an installation. */
const PROGRESS_INTERVAL_MS = 10_000;

/** The settings that select the binaries. */
type BinarySettings = Pick<Settings, 'provider' | 'binDir' | 'postgresMajor'>;

/** The default major version. It is also that of the npm package that Understudy depends on. */
const DEFAULT_MAJOR = 18;

/**
 * Returns the settings that select the binaries with which the cluster was created, as recorded in the cluster
 * directory's marker file.
 */
export function binarySettingsFromMarker({ provider, binDir, major }: RecordedBinaries): BinarySettings {
  return { provider, binDir: binDir ?? null, postgresMajor: major };
}

/** Selects the binaries with which the cluster ran a major version, by default its present one. Throws `no-cluster`. */
export async function findBinarySettingsFor(paths: ClusterPaths, major: number | null): Promise<BinarySettings> {
  const content = await inspectClusterDirectory(paths);
  if (content.kind === 'new') throw new UnderstudyError('no-cluster', { path: paths.root });
  const { marker } = content;
  for (const each of [marker, ...(marker.formerBinaries ?? [])].filter(one => one.major === (major ?? marker.major)))
    if (each === marker || !each.binDir || (await isAccessible(join(each.binDir, 'postgres'))))
      return binarySettingsFromMarker(each);
  return { provider: 'auto', binDir: null, postgresMajor: major };
}

/**
 * Returns the loaded settings, changed to select the binaries that the cluster was created with. Binaries that the user
 * has configured explicitly take precedence, unless a major upgrade has replaced them.
 */
export function withRecordedBinaries(
  { settings }: Pick<LoadedSettings, 'settings'>,
  marker: MarkerFileContent,
): Settings {
  const recorded = binarySettingsFromMarker(marker);
  const { provider, binDir, postgresMajor } = settings;
  const former = marker.formerBinaries ?? [];
  const isReplaced = former.some(each => (binDir === null ? each.provider === provider : each.binDir === binDir));
  const isExplicit = (provider !== 'auto' || binDir !== null) && !isReplaced;
  const isMajorReplaced = former.some(({ major }) => major === postgresMajor);
  return {
    ...settings,
    ...(isExplicit ? {} : recorded),
    postgresMajor: isMajorReplaced ? marker.major : (postgresMajor ?? marker.major),
  };
}

/** Returns what a cluster's marker file records, so that the cluster keeps these binaries. */
export function describeBinariesForMarker({ source, provider }: FoundInstallation): RecordedBinaries {
  return {
    provider: source,
    ...(source === 'system' && { binDir: provider.binDirectory }),
    major: provider.version.major,
  };
}

export interface FoundInstallation extends PostgresInstallation {
  readonly source: BinarySource;
}

/** A refusal that another installation of PostgreSQL may avoid. */
export class UnfitInstallationError extends UnderstudyError {}

/**
 * Finds the account and the binaries. If the binaries must be installed first, installs them and reports the progress.
 * With the provider `auto`, also reports each source that fails and the one that is chosen. A source also fails if
 * `check` rejects with {@link UnfitInstallationError}. If all fail, the first such rejection is thrown, because the
 * later sources have fewer features. Throws UnderstudyError.
 */
export async function findOrInstallPostgres(
  settings: BinarySettings,
  progress: ProgressListener = () => undefined,
  check: (installation: PostgresInstallation) => Promise<void> = () => Promise.resolve(),
): Promise<FoundInstallation> {
  const report = (state: ProgressEvent['state'], message: string): void =>
    progress({ kind: 'step', step: 'install', state, message });
  try {
    const account = await choosePostgresOsAccount();
    const [first, ...fallbacks] = await listBinarySources(settings);
    let firstUnfit: UnfitInstallationError | undefined;
    for (let source = first; ;) {
      let provider: PostgresProvider | null = null;
      try {
        provider = await prepareBinaries(source, settings, account, report);
        if (settings.provider === 'auto')
          report('done', `using PostgreSQL ${provider.version.text} from ${SOURCE_NAMES[source]}`);
        await check({ account, provider });
        const outdated = describeOutdatedMinor(provider.version);
        const found = { account, provider, source };
        if (outdated !== null) {
          const message = `${outdated}. ${adviseMinorUpdate(found)}`;
          progress({ kind: 'step', step: 'release-check', state: 'warning', message });
        }
        return found;
      } catch (error) {
        if (error instanceof UnfitInstallationError) firstUnfit ??= error;
        else if (provider !== null) throw error;
        const next = fallbacks.shift();
        if (next === undefined) throw firstUnfit ?? error;
        report('done', `PostgreSQL from ${SOURCE_NAMES[source]} cannot be used: ${(error as Error).message}`);
        source = next;
      }
    }
  } catch (error) {
    throw toUserError(error, {});
  }
}

/** Returns how to get a newer minor release than the installation's, without a final period. */
export function adviseMinorUpdate({ source, account, provider: { version } }: FoundInstallation): string {
  if (source === 'embedded') return 'Use a newer build, with --provider system or --provider conda';
  const command = `micromamba update -p ${condaEnvironmentPath(version.major, account)} -c conda-forge postgresql`;
  const update =
    source === 'conda' ? `Once conda-forge has a newer one, run \`${command}\`` : 'Update it with your package manager';
  const alternative =
    version.major === DEFAULT_MAJOR
      ? '. For development, a new cluster can use the included release: --provider embedded'
      : '';
  return `${update}, then run \`understudy cluster upgrade\`${alternative}`;
}

/** Returns the sources to try, in order. */
export async function listBinarySources({
  provider,
  binDir,
  postgresMajor,
}: BinarySettings): Promise<readonly [BinarySource, ...BinarySource[]]> {
  if (provider !== 'auto') return [provider];
  if (binDir !== null) return ['system'];
  const hasSystem = (await findSystemBinDirectory(postgresMajor ?? DEFAULT_MAJOR)) !== null;
  const others = (await findCondaInstaller()) === null ? (['embedded'] as const) : (['conda', 'embedded'] as const);
  return hasSystem ? ['system', ...others] : others;
}

/**
 * If PostgreSQL would first have to be installed from conda-forge, returns the major version and the installer program
 * (null if none is found). Otherwise returns null.
 */
export async function planCondaInstall(
  settings: BinarySettings,
  account: OsAccount | null,
): Promise<{ major: number; installer: string | null } | null> {
  const major = settings.postgresMajor ?? DEFAULT_MAJOR;
  if ((await listBinarySources(settings))[0] !== 'conda' || (await isAccessible(condaEnvironmentPath(major, account))))
    return null;
  return { major, installer: await findCondaInstaller() };
}

async function prepareBinaries(
  source: BinarySource,
  { provider, binDir, postgresMajor }: BinarySettings,
  account: OsAccount | null,
  report: (state: 'begin' | 'progress' | 'done', message: string) => void,
): Promise<PostgresProvider> {
  const major = postgresMajor ?? DEFAULT_MAJOR;
  if (source === 'embedded')
    return await prepareEmbeddedInstallation({
      account,
      copyDirectory: copiedBinariesDirectory(),
      major: postgresMajor ?? undefined,
    });
  if (source === 'system') {
    const wantedMajor = provider === 'auto' ? major : postgresMajor;
    return await inspectSystemInstallation(
      binDir ?? (await findSystemBinDirectory(wantedMajor)) ?? (await findAnyBinDirectory()),
      account,
    );
  }
  if (await isAccessible(condaEnvironmentPath(major, account)))
    return await inspectSystemInstallation(await ensureCondaBinaries(major, account), account);
  const description = `PostgreSQL ${major} from conda-forge`;
  report('begin', `installing ${description} into ${condaEnvironmentPath(major, account)}`);
  const timer = setInterval(() => report('progress', `still installing ${description}`), PROGRESS_INTERVAL_MS);
  const binDirectory = await ensureCondaBinaries(major, account).finally(() => clearInterval(timer));
  const installed = await inspectSystemInstallation(binDirectory, account);
  if (provider !== 'auto') report('done', `${description} is installed`);
  return installed;
}

/** The directories in which Debian, Red Hat, Alpine, Homebrew and Postgres.app install a major version. */
const listVersionedDirectories = (major: number): readonly string[] => [
  `/usr/lib/postgresql/${major}/bin`,
  `/usr/pgsql-${major}/bin`,
  `/usr/libexec/postgresql${major}`,
  `/opt/homebrew/opt/postgresql@${major}/bin`,
  `/usr/local/opt/postgresql@${major}/bin`,
  `/Applications/Postgres.app/Contents/Versions/${major}/bin`,
];

const filterWithServer = async (directories: readonly string[]): Promise<readonly string[]> =>
  (await filterAccessible(directories.map(directory => join(directory, 'postgres')))).map(dirname);

/** The directories that may hold any version. */
const listUnversionedDirectories = (): readonly string[] =>
  ['/usr/local/pgsql/bin', '/usr/bin', ...(process.env['PATH'] ?? '').split(delimiter)].filter(isAbsolute);

/** Returns the directory of this major version, or of the newest installed one if `major` is null. */
async function findSystemBinDirectory(major: number | null): Promise<string | null> {
  const majors = major === null ? [19, 18, 17, 16, 15, 14] : [major];
  const [versioned] = await filterWithServer(majors.flatMap(listVersionedDirectories));
  if (versioned !== undefined) return versioned;
  for (const directory of await filterWithServer(listUnversionedDirectories())) {
    const output = await runCommand(null, join(directory, 'postgres'), ['--version'], { timeoutMs: 5000 }).catch(
      () => null,
    );
    if (majors.includes(Number(/\) (\d+)/.exec(output?.stdout ?? '')?.[1]))) return directory;
  }
  return null;
}

/** The inspection of this directory then names the version that is installed instead, or says that there is none. */
const findAnyBinDirectory = async (): Promise<string> =>
  (await filterWithServer(listUnversionedDirectories()))[0] ?? '/usr/lib/postgresql';
