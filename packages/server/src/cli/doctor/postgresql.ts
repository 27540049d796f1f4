// The `doctor` checks of what PostgreSQL needs: an account, binaries, a data directory, free ports and psql.

import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import { isLoopback } from '@understudy/core/routing';
import { choosePostgresOsAccount } from '@understudy/os';
import { existsSync } from '@understudy/os/fs';
import { describeOutdatedMinor } from '@understudy/postgres/install';
import { inspectClusterDirectory } from '../../cluster-dir/directory.ts';
import { formatHostPort, isPortFree } from '../../cluster-dir/ports.ts';
import {
  adviseMinorUpdate,
  findOrInstallPostgres,
  planCondaInstall,
  withRecordedBinaries,
} from '../../provision/binaries.ts';
import { errorMessage } from '../output/failure.ts';
import {
  type DoctorCheck,
  type DoctorContext,
  type DoctorResult,
  failedResult,
  passedResult,
  warningResult,
} from './check.ts';

const INSTALL_HINT = 'Install PostgreSQL 14 to 19 and use --provider system.';

export const checkOsAccount: DoctorCheck = async () => {
  try {
    const account = await choosePostgresOsAccount();
    return passedResult(
      'account',
      account ? `PostgreSQL runs as ${account.name}, because you are root` : 'PostgreSQL runs as this user',
    );
  } catch (error) {
    return failedResult(
      'account',
      errorMessage(error),
      'Create one (adduser --system postgres), or run as an ordinary user.',
    );
  }
};

/**
 * Runs `postgres --version` as PostgreSQL's account, which verifies the files, their symbolic links, the shared
 * libraries and the account's permissions. If PostgreSQL has yet to be installed from conda-forge, checks only that the
 * installer is present.
 */
export const checkPostgresBinaries: DoctorCheck = async context => {
  const settings = await effectiveSettings(context);
  try {
    const installPlan = await planCondaInstall(settings, await choosePostgresOsAccount());
    if (installPlan?.installer === null)
      return failedResult(
        'programs',
        'micromamba, which installs PostgreSQL from conda-forge, is missing',
        `Install it. Or: ${INSTALL_HINT}`,
      );
    if (installPlan)
      return passedResult(
        'programs',
        `${installPlan.installer} will install PostgreSQL ${installPlan.major} from conda-forge`,
      );
    const installation = await findOrInstallPostgres(settings);
    const { provider, source } = installation;
    const message = `PostgreSQL ${provider.version.text} in ${provider.binDirectory}`;
    const outdated = describeOutdatedMinor(provider.version);
    if (source !== 'embedded' || isLoopback(context.cluster.runtime?.router.host ?? settings.host))
      return outdated === null
        ? passedResult('programs', message)
        : warningResult(
            'programs',
            `${outdated}; it is in ${provider.binDirectory}`,
            `${adviseMinorUpdate(installation)}.`,
          );
    return warningResult(
      'programs',
      `${message} serves other machines, but is a third party's build from npm whose OpenSSL 1.1 gets no security fixes${outdated === null ? '' : `. ${outdated}`}`,
      'Start the cluster with --provider system or --provider conda. The start is refused if that build is older, or needs indexes to be rebuilt.',
    );
  } catch (error) {
    if (error instanceof UnderstudyError) return failedResult('programs', error.message, error.action);
    return failedResult('programs', errorMessage(error), INSTALL_HINT);
  }
};

/**
 * Returns the settings with which to look for PostgreSQL. If a cluster exists, they select the binaries that the
 * cluster uses. Errors in reading the cluster directory are ignored here, because `checkDataDirectory` reports them.
 */
async function effectiveSettings({ loadedSettings, cluster }: DoctorContext): Promise<Settings> {
  const content = await inspectClusterDirectory(cluster.paths).catch(() => null);
  return content?.kind === 'ours' ? withRecordedBinaries(loadedSettings, content.marker) : loadedSettings.settings;
}

export const checkDataDirectory: DoctorCheck = async ({ cluster }) => {
  const { paths, supervisorPid } = cluster;
  try {
    const { kind } = await inspectClusterDirectory(paths);
    if (kind === 'new') return passedResult('data', `${paths.root} is empty or new`);
    return passedResult(
      'data',
      `${paths.root} contains a cluster, ${supervisorPid === null ? 'which is not running' : `run by process ${supervisorPid}`}`,
    );
  } catch (error) {
    if (!(error instanceof UnderstudyError)) throw error;
    return failedResult('data', error.message, error.action);
  }
};

/** Describes the listening socket of the router or of the HTTP API, for the port checks. */
interface Listener {
  readonly name: 'port' | 'http port';
  readonly key: 'port' | 'httpPort';
  readonly flag: string;
  readonly host: string;
  /**
   * The port on which the running cluster listens. Null if the cluster is not running or has not yet written its
   * runtime file.
   */
  readonly boundPort: number | null;
}

export const checkRouterPort: DoctorCheck = async context => {
  const { loadedSettings, cluster } = context;
  const { host, port } = cluster.runtime?.router ?? { host: loadedSettings.settings.host, port: null };
  return await checkListener(context, { name: 'port', key: 'port', flag: '--port', host, boundPort: port });
};

export const checkHttpPort: DoctorCheck = async context => {
  const { loadedSettings, cluster } = context;
  const { host, port } = cluster.runtime?.http ?? { host: loadedSettings.settings.httpHost, port: null };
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
      return passedResult(name, `this cluster listens on ${formatHostPort(host, boundPort)}`);
    return failedResult(
      name,
      `nothing listens on ${formatHostPort(host, boundPort)}, where this cluster should`,
      'Read the newest lines in its log directory.',
    );
  }
  const port = await preferredPort(context, key);
  if (await isPortFree(host, port)) return passedResult(name, `${port} on ${host} is free`);
  return warningResult(
    name,
    `${port} on ${host} is in use`,
    `\`up\` takes the next free port. Use ${flag} to choose one yourself.`,
  );
}

/**
 * Returns the port that `up` would try first: the configured port, or else the port that the cluster used last time, or
 * else the default.
 */
async function preferredPort({ loadedSettings, cluster }: DoctorContext, key: 'port' | 'httpPort'): Promise<number> {
  if (loadedSettings.sources.has(key)) return loadedSettings.settings[key];
  const content = await inspectClusterDirectory(cluster.paths).catch(() => null);
  return content?.kind === 'ours' ? content.marker[key] : loadedSettings.settings[key];
}

export const checkPsql: DoctorCheck = () => {
  const found = ['/usr/bin/psql', ...(process.env['PATH'] ?? '').split(':').map(path => `${path}/psql`)].find(
    existsSync,
  );
  return found
    ? passedResult('psql', found)
    : warningResult(
        'psql',
        'not found',
        'Without it, `understudy psql` can only run -c STATEMENT. To install it: apt install postgresql-client.',
      );
};
