// The `doctor` checks of what PostgreSQL needs: an account, binaries, a data directory, free ports and psql.

import { existsSync } from 'node:fs';
import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import { chooseAccount } from '../../postgres/index.ts';
import { inspectDirectory } from '../../supervisor/directory.ts';
import { authority, isPortFree } from '../../supervisor/ports.ts';
import { findPrograms, missingConda, settingsOfPrograms } from '../../supervisor/programs.ts';
import { messageOf } from '../failure.ts';
import { type Check, type Finding, fail, ok, type Patient, warn } from './check.ts';

const INSTALL = 'Install PostgreSQL 14 to 19 and use --provider system.';

export const account: Check = async () => {
  try {
    const chosen = await chooseAccount();
    return ok('account', chosen ? `PostgreSQL runs as ${chosen.name}, because you are root` : 'PostgreSQL runs as this user');
  } catch (error) {
    return fail('account', messageOf(error), 'Create one (adduser --system postgres), or run as an ordinary user.');
  }
};

/** Runs `postgres --version` as PostgreSQL's account, which verifies the files, their symbolic links, the shared libraries and the account's permissions. */
export const programs: Check = async patient => {
  const wish = wishOf(patient);
  try {
    const missing = missingConda(wish, await chooseAccount());
    if (missing?.installer === null)
      return fail('programs', 'micromamba, which installs PostgreSQL from conda-forge, is missing', `Install it. Or: ${INSTALL}`);
    if (missing) return ok('programs', `${missing.installer} will install PostgreSQL ${missing.major} from conda-forge`);
    const { provider } = await findPrograms(wish);
    return ok('programs', `PostgreSQL ${provider.version.text} in ${provider.binDirectory}`);
  } catch (error) {
    if (error instanceof UnderstudyError) return fail('programs', error.message, error.action);
    return fail('programs', messageOf(error), INSTALL);
  }
};

/** Returns the settings with the binaries of the existing cluster, if there is one. Problems with its directory are reported by `checkDirectory`. */
function wishOf({ loaded, cluster }: Patient): Settings {
  try {
    const content = inspectDirectory(cluster.paths);
    return content.kind === 'ours' ? settingsOfPrograms(loaded, content.marker) : loaded.settings;
  } catch {
    return loaded.settings;
  }
}

export const directory: Check = ({ cluster }) => {
  const { paths, supervisorPid } = cluster;
  try {
    const { kind } = inspectDirectory(paths);
    if (kind === 'new') return ok('data', `${paths.root} is empty or new`);
    return ok(
      'data',
      `${paths.root} contains a cluster, ${supervisorPid === null ? 'which is not running' : `run by process ${supervisorPid}`}`,
    );
  } catch (error) {
    if (!(error instanceof UnderstudyError)) throw error;
    return fail('data', error.message, error.action);
  }
};

/** The address of the router or the API: where a running cluster listens, or where a stopped or new cluster would. */
interface Door {
  readonly name: 'port' | 'http port';
  readonly key: 'port' | 'httpPort';
  readonly flag: string;
  readonly host: string;
  /** Null if the cluster is not running or has not yet written its runtime file. */
  readonly own: number | null;
}

export const routerPort: Check = async patient => {
  const { loaded, cluster } = patient;
  const { host, port } = cluster.runtime?.router ?? { host: loaded.settings.host, port: null };
  return await doorFinding(patient, { name: 'port', key: 'port', flag: '--port', host, own: port });
};

export const httpPort: Check = async patient => {
  const { loaded, cluster } = patient;
  const { host, port } = cluster.runtime?.http ?? { host: loaded.settings.httpHost, port: null };
  return await doorFinding(patient, { name: 'http port', key: 'httpPort', flag: '--http-port', host, own: port });
};

async function doorFinding(patient: Patient, { name, key, flag, host, own }: Door): Promise<Finding> {
  if (own !== null) {
    if (!(await isPortFree(host, own))) return ok(name, `this cluster listens on ${authority(host, own)}`);
    return fail(
      name,
      `nothing listens on ${authority(host, own)}, where this cluster should`,
      'Read the newest lines in its log directory.',
    );
  }
  const port = lastPort(patient, key);
  if (await isPortFree(host, port)) return ok(name, `${port} on ${host} is free`);
  return warn(name, `${port} on ${host} is in use`, `\`up\` takes the next free port. Use ${flag} to choose one yourself.`);
}

/** A cluster reuses its previous port unless another one is configured. */
function lastPort({ loaded, cluster }: Patient, key: 'port' | 'httpPort'): number {
  if (loaded.sources.has(key)) return loaded.settings[key];
  try {
    const content = inspectDirectory(cluster.paths);
    return content.kind === 'ours' ? content.marker[key] : loaded.settings[key];
  } catch {
    return loaded.settings[key];
  }
}

export const psql: Check = () => {
  const found = ['/usr/bin/psql', ...(process.env['PATH'] ?? '').split(':').map(path => `${path}/psql`)].find(existsSync);
  return found
    ? ok('psql', found)
    : warn('psql', 'not found', 'Without it, `understudy psql` can only run -c STATEMENT. To install it: apt install postgresql-client.');
};
