// Finds the PostgreSQL binaries and the account that runs them. Installs the binaries from conda-forge if so
// configured.

import { existsSync } from 'node:fs';
import { join } from 'node:path';
import type { Settings } from '@understudy/core/cluster';
import type { MarkerFileContent } from '../cluster-dir/directory.ts';
import { COPIED_BINARIES_DIRECTORY } from '../cluster-dir/paths.ts';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import { toUserError } from '../cluster-dir/user-errors.ts';
import { condaEnvironmentPath, ensureCondaBinaries, findCondaInstaller } from '../postgres/install/conda.ts';
import {
  inspectSystemInstallation,
  type PostgresProvider,
  prepareEmbeddedInstallation,
} from '../postgres/install/provider.ts';
import { choosePostgresOsAccount, type OsAccount } from '../postgres/os/account.ts';
import type { LoadedSettings } from '../settings/load.ts';

/** The binaries and the operating system account that PostgreSQL runs with. */
export interface PostgresInstallation {
  readonly account: OsAccount | null;
  readonly provider: PostgresProvider;
}

/** How often progress is reported during an installation. */
const PROGRESS_INTERVAL_MS = 10_000;

/** The settings that select the binaries. */
type BinarySettings = Pick<Settings, 'provider' | 'binDir' | 'postgresMajor'>;

/** The default major version for conda-forge. The embedded provider has a separate default. */
const DEFAULT_MAJOR = 18;

/**
 * Returns the settings that select the binaries with which the cluster was created, as recorded in the cluster
 * directory's marker file.
 */
export function binarySettingsFromMarker({ provider, binDir, major }: MarkerFileContent): BinarySettings {
  return { provider, binDir: binDir ?? null, postgresMajor: major };
}

/**
 * Returns the loaded settings, changed to select the binaries that the cluster was created with. Binaries that the user
 * has configured explicitly take precedence.
 */
export function withRecordedBinaries({ settings, sources }: LoadedSettings, marker: MarkerFileContent): Settings {
  const recorded = binarySettingsFromMarker(marker);
  const isExplicit = sources.has('provider') || sources.has('binDir');
  return {
    ...settings,
    ...(isExplicit ? {} : recorded),
    postgresMajor: settings.postgresMajor ?? recorded.postgresMajor,
  };
}

/**
 * Finds the account and the binaries. If the binaries must be installed first, installs them and reports the progress.
 * Throws UnderstudyError.
 */
export async function findOrInstallPostgres(
  settings: BinarySettings,
  progress: ProgressListener = () => undefined,
): Promise<PostgresInstallation> {
  let progressTimer: NodeJS.Timeout | null = null;
  try {
    const account = await choosePostgresOsAccount();
    const condaInstall = planCondaInstall(settings, account);
    const report = (state: 'begin' | 'progress' | 'done', message: string): void =>
      progress({ kind: 'step', step: 'install', state, message });
    const packageDescription = `PostgreSQL ${condaInstall?.major} from conda-forge`;
    if (condaInstall !== null) {
      report('begin', `installing ${packageDescription}`);
      progressTimer = setInterval(
        () => report('progress', `still installing ${packageDescription}`),
        PROGRESS_INTERVAL_MS,
      );
    }
    const provider = await findOrInstallBinaries(settings, account);
    if (condaInstall !== null) report('done', `${packageDescription} is installed`);
    return { account, provider };
  } catch (error) {
    throw toUserError(error, {});
  } finally {
    if (progressTimer !== null) clearInterval(progressTimer);
  }
}

/**
 * If PostgreSQL would first have to be installed from conda-forge, returns the major version and the installer program
 * (null if none is found). Otherwise returns null.
 */
export function planCondaInstall(
  { provider, postgresMajor }: BinarySettings,
  account: OsAccount | null,
): { major: number; installer: string | null } | null {
  const major = postgresMajor ?? DEFAULT_MAJOR;
  if (provider !== 'conda' || existsSync(condaEnvironmentPath(major, account))) return null;
  return { major, installer: findCondaInstaller() };
}

async function findOrInstallBinaries(
  { provider, binDir, postgresMajor }: BinarySettings,
  account: OsAccount | null,
): Promise<PostgresProvider> {
  switch (provider) {
    case 'embedded':
      return await prepareEmbeddedInstallation({
        account,
        copyDirectory: COPIED_BINARIES_DIRECTORY,
        major: postgresMajor ?? undefined,
      });
    case 'system':
      return await inspectSystemInstallation(binDir ?? systemBinDirectory(postgresMajor), account);
    case 'conda':
      return await inspectSystemInstallation(
        await ensureCondaBinaries(postgresMajor ?? DEFAULT_MAJOR, account),
        account,
      );
  }
}

/**
 * Returns Debian's bin directory for the given major version, or for the newest installed version if `major` is null.
 * Falls back to /usr/local/pgsql/bin and then /usr/bin, whichever version they hold.
 */
function systemBinDirectory(major: number | null): string {
  const candidates = (major === null ? [19, 18, 17, 16, 15, 14] : [major]).map(
    major => `/usr/lib/postgresql/${major}/bin`,
  );
  return (
    [...candidates, '/usr/local/pgsql/bin', '/usr/bin'].find(path => existsSync(join(path, 'postgres'))) ??
    '/usr/lib/postgresql'
  );
}
