// The `doctor` checks of what PostgreSQL needs: an account, binaries, a data directory, free ports and psql.

import { existsSync } from 'node:fs';
import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import { inspectDirectory } from '../../cluster-dir/directory.ts';
import { formatHostPort, isPortFree } from '../../cluster-dir/ports.ts';
import { chooseAccount } from '../../postgres/index.ts';
import { findInstallation, findMissingCondaInstall, withClusterBinaries } from '../../provision/binaries.ts';
import { errorMessage } from '../output/failure.ts';
import { type DoctorCheck, type DoctorContext, type DoctorResult, failed, passed, warning } from './check.ts';

const INSTALL_HINT = 'Install PostgreSQL 14 to 19 and use --provider system.';

export const checkAccount: DoctorCheck = async () => {
  try {
    const chosen = await chooseAccount();
    return passed(
      'account',
      chosen ? `PostgreSQL runs as ${chosen.name}, because you are root` : 'PostgreSQL runs as this user',
    );
  } catch (error) {
    return failed(
      'account',
      errorMessage(error),
      'Create one (adduser --system postgres), or run as an ordinary user.',
    );
  }
};

/**
 * Runs `postgres --version` as PostgreSQL's account, which verifies the files, their symbolic links, the shared
 * libraries and the account's permissions.
 */
export const checkBinaries: DoctorCheck = async context => {
  const settings = effectiveSettings(context);
  try {
    const missing = findMissingCondaInstall(settings, await chooseAccount());
    if (missing?.installer === null)
      return failed(
        'programs',
        'micromamba, which installs PostgreSQL from conda-forge, is missing',
        `Install it. Or: ${INSTALL_HINT}`,
      );
    if (missing)
      return passed('programs', `${missing.installer} will install PostgreSQL ${missing.major} from conda-forge`);
    const { provider } = await findInstallation(settings);
    return passed('programs', `PostgreSQL ${provider.version.text} in ${provider.binDirectory}`);
  } catch (error) {
    if (error instanceof UnderstudyError) return failed('programs', error.message, error.action);
    return failed('programs', errorMessage(error), INSTALL_HINT);
  }
};

/** Returns the settings, changed to select the PostgreSQL binaries that the existing cluster uses, if there is a cluster. Errors are ignored here, because `checkDataDirectory` reports them. */
function effectiveSettings({ loaded, cluster }: DoctorContext): Settings {
  try {
    const content = inspectDirectory(cluster.paths);
    return content.kind === 'ours' ? withClusterBinaries(loaded, content.marker) : loaded.settings;
  } catch {
    return loaded.settings;
  }
}

export const checkDirectory: DoctorCheck = ({ cluster }) => {
  const { paths, supervisorPid } = cluster;
  try {
    const { kind } = inspectDirectory(paths);
    if (kind === 'new') return passed('data', `${paths.root} is empty or new`);
    return passed(
      'data',
      `${paths.root} contains a cluster, ${supervisorPid === null ? 'which is not running' : `run by process ${supervisorPid}`}`,
    );
  } catch (error) {
    if (!(error instanceof UnderstudyError)) throw error;
    return failed('data', error.message, error.action);
  }
};

/** The address of the router or the API: where a running cluster listens, or where a stopped or new cluster would. */
interface Listener {
  readonly name: 'port' | 'http port';
  readonly key: 'port' | 'httpPort';
  readonly flag: string;
  readonly host: string;
  /** Null if the cluster is not running or has not yet written its runtime file. */
  readonly boundPort: number | null;
}

export const checkRouterPort: DoctorCheck = async context => {
  const { loaded, cluster } = context;
  const { host, port } = cluster.runtime?.router ?? { host: loaded.settings.host, port: null };
  return await checkListener(context, { name: 'port', key: 'port', flag: '--port', host, boundPort: port });
};

export const checkHttpPort: DoctorCheck = async context => {
  const { loaded, cluster } = context;
  const { host, port } = cluster.runtime?.http ?? { host: loaded.settings.httpHost, port: null };
  return await checkListener(context, {
    name: 'http port',
    key: 'httpPort',
    flag: '--http-port',
    host,
    boundPort: port,
  });
};

async function checkListener(
  context: DoctorContext,
  { name, key, flag, host, boundPort }: Listener,
): Promise<DoctorResult> {
  if (boundPort !== null) {
    if (!(await isPortFree(host, boundPort)))
      return passed(name, `this cluster listens on ${formatHostPort(host, boundPort)}`);
    return failed(
      name,
      `nothing listens on ${formatHostPort(host, boundPort)}, where this cluster should`,
      'Read the newest lines in its log directory.',
    );
  }
  const port = lastPort(context, key);
  if (await isPortFree(host, port)) return passed(name, `${port} on ${host} is free`);
  return warning(
    name,
    `${port} on ${host} is in use`,
    `\`up\` takes the next free port. Use ${flag} to choose one yourself.`,
  );
}

/** Returns the port that `up` would try first: the configured port, or else the port that the cluster used last time, or else the default. */
function lastPort({ loaded, cluster }: DoctorContext, key: 'port' | 'httpPort'): number {
  if (loaded.sources.has(key)) return loaded.settings[key];
  try {
    const content = inspectDirectory(cluster.paths);
    return content.kind === 'ours' ? content.marker[key] : loaded.settings[key];
  } catch {
    return loaded.settings[key];
  }
}

export const checkPsql: DoctorCheck = () => {
  const found = ['/usr/bin/psql', ...(process.env['PATH'] ?? '').split(':').map(path => `${path}/psql`)].find(
    existsSync,
  );
  return found
    ? passed('psql', found)
    : warning(
        'psql',
        'not found',
        'Without it, `understudy psql` can only run -c STATEMENT. To install it: apt install postgresql-client.',
      );
};
