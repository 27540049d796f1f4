// `understudy backup extract`: takes one database, or some of its tables, from an earlier moment.

import { dirname, resolve } from 'node:path';
import { formatRecoveryTarget, parseObjectName } from '@understudy/core/archive';
import {
  EXIT_CODES,
  type ExitCode,
  formatErrorWithDetail,
  MAX_NAME_BYTES,
  PostgresError,
  UnderstudyError,
} from '@understudy/core/cluster';
import { access, existsSync, readFile } from '@understudy/os/fs';
import type { ProgressListener } from '../../../cluster-dir/progress.ts';
import { readSecrets } from '../../../cluster-dir/secrets.ts';
import {
  bringsTablesBack,
  checkExtraction,
  type ExtractOutcome,
  type ExtractRequest,
  runExtraction,
} from '../../../provision/extract.ts';
import { describeRemoval } from '../../../provision/find-removal.ts';
import { describeRecoveryTarget } from '../../../provision/origin.ts';
import { loadCommandSettings } from '../../../settings/load.ts';
import {
  type BeforeOptions,
  findArchivedCluster,
  findPrimaryLogin,
  planEarlierMoment,
} from '../../client/earlier-moment.ts';
import { printPlan } from '../../client/run-operation.ts';
import type { CommandContext } from '../../context/command-context.ts';
import type { ServiceOptions } from '../../options/service.ts';
import { createProgressView } from '../../output/progress-view.ts';

export interface ExtractOptions extends ServiceOptions, BeforeOptions {
  readonly at?: string;
  readonly table?: readonly string[];
  readonly as?: string;
  readonly run?: string;
  readonly dump?: string;
  readonly trustOwners?: boolean;
  readonly publish?: boolean;
  readonly dryRun?: boolean;
}

const COMMAND = 'backup extract';
const WRITABLE = 2;

const badOption = (option: string, why: string): UnderstudyError =>
  new UnderstudyError('bad-option', { option, why, command: COMMAND });

export async function run(context: CommandContext, options: ExtractOptions): Promise<ExitCode> {
  const wanted = await parseOptions(options, context.cwd);
  const cluster = await findArchivedCluster(context, options, COMMAND);
  const signal = context.trapInterrupts();
  const view = createProgressView(context.terminal);
  const progress: ProgressListener = event => (options.json ? undefined : view.show(event));
  try {
    const { plan, before } = await planEarlierMoment(cluster, options, COMMAND, { progress, signal });
    const request = { ...wanted, plan, before };
    const change = before && describeRemoval(before.statement, before.removal);
    if (change !== null) progress({ kind: 'step', step: 'search', state: 'done', message: change });
    const environment = {
      primary: await findPrimaryLogin(cluster, plan),
      credentials: await readSecrets(cluster.member?.secretsPath ?? cluster.paths.secrets),
      postgresSettings: (cluster.member ?? (await loadCommandSettings(context, COMMAND))).settings.postgres,
      progress,
      signal,
    };
    if (options.dryRun) {
      await checkExtraction(request, environment);
      return printPlan(context, options, {
        allowed: true,
        member: null,
        steps: [change ?? [], describeSteps(request)].flat(),
        refusal: null,
      });
    }
    const outcome = await runExtraction(request, environment);
    view.end();
    const document = {
      at: formatRecoveryTarget(plan.origin.target),
      change,
      dump: wanted.dumpPath ?? null,
      ...outcome,
    };
    context.terminal.out(`${options.json ? JSON.stringify(document) : describeOutcome(outcome, wanted.dumpPath)}\n`);
    return EXIT_CODES.ok;
  } catch (error) {
    if (error instanceof UnderstudyError && error.code === 'extract-failed') throw error;
    if (signal.aborted)
      throw new UnderstudyError('interrupted', { what: `\`understudy ${COMMAND}\`` }, { cause: error });
    if (!(error instanceof PostgresError)) throw error;
    const outcome = 'The cluster is unchanged. A script of --run can remove an object that is in the way.';
    throw new UnderstudyError('extract-failed', { why: formatErrorWithDetail(error), outcome }, { cause: error });
  } finally {
    view.end();
  }
}

/** Throws `bad-option`. */
async function parseOptions(options: ExtractOptions, cwd: string): Promise<Omit<ExtractRequest, 'plan' | 'before'>> {
  const { database, table = [], as: name } = options;
  if (database === undefined && options.before === undefined) throw badOption('--database', 'is missing');
  const tables = table.map(text => {
    const parsed = parseObjectName(text);
    if (parsed === null)
      throw badOption('--table', `${JSON.stringify(text)} is not one name, such as orders or shop."Orders"`);
    return parsed;
  });
  if (name !== undefined && (tables.length > 1 || options.dump !== undefined))
    throw badOption('--as', 'names one table or the database, and cannot be combined with --dump');
  if (name !== undefined && (!/^\P{Cc}+$/u.test(name) || Buffer.byteLength(name) > MAX_NAME_BYTES))
    throw badOption('--as', `needs a name of 1 to ${MAX_NAME_BYTES} bytes`);
  const dumpPath = options.dump === undefined ? undefined : resolve(cwd, options.dump);
  const refuseAs = (option: string) => (error: Error) => Promise.reject(badOption(option, error.message));
  if (dumpPath !== undefined && existsSync(dumpPath)) throw badOption('--dump', `${dumpPath} exists`);
  if (dumpPath !== undefined) await access(dirname(dumpPath), WRITABLE).catch(refuseAs('--dump'));
  const script =
    options.run === undefined ? undefined : await readFile(resolve(cwd, options.run)).catch(refuseAs('--run'));
  // psql would skip the rest of each line, so a script in UTF-16 would mask nothing.
  if (script?.includes(0)) throw badOption('--run', `${options.run} is not saved as UTF-8 text`);
  return {
    database,
    tables,
    name,
    dumpPath,
    script,
    trustsOwners: options.trustOwners ?? false,
    mayPublish: options.publish ?? false,
  };
}

function describeSteps(request: ExtractRequest): readonly string[] {
  const { plan, script, dumpPath } = request;
  const destination = bringsTablesBack(request)
    ? 'The tables are loaded into their database in one transaction.'
    : 'A new database is loaded.';
  return [
    `The data of ${describeRecoveryTarget(plan.origin.target)} is restored into a temporary copy in ${plan.paths.root}. The cluster keeps running.`,
    ...(script === undefined ? [] : ['The script runs on that copy.']),
    dumpPath === undefined ? `${destination} Nothing is overwritten.` : `The dump is written to ${dumpPath}.`,
    'The temporary copy is deleted.',
  ];
}

function describeOutcome(outcome: ExtractOutcome, dumpPath: string | undefined): string {
  const { database, restoredAs, tables, alsoRestored, createdRoles, emptyTables, omitted } = outcome;
  const list = (label: string, names: readonly string[]): readonly string[] =>
    names.length > 0 ? [`${label}: ${names.join(', ')}.`] : [];
  const describeName = (name: string, newName: string): string => (name === newName ? '' : ` as ${newName}`);
  return [
    ...(dumpPath === undefined ? [] : [`${dumpPath} has the dump from ${database}. Load it with pg_restore.`]),
    ...(restoredAs === null ? [] : [`The database ${database} is back${describeName(database, restoredAs)}.`]),
    ...tables.map(
      table => `The table ${table.name} is back in ${database}${describeName(table.name, table.restoredAs)}.`,
    ),
    ...list('These were gone too, and are back', alsoRestored),
    ...list('These roles had been dropped, and were created without LOGIN', createdRoles),
    ...list('THESE TABLES ARE EMPTY, because they are unlogged', emptyTables),
    ...omitted.map(
      ({ objects, why, sql }) => `\nNOT BROUGHT BACK: ${objects.join(', ')} (${why}). The SQL is:\n\n${sql}`,
    ),
  ].join('\n');
}
