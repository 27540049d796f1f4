// `understudy doctor --report`: writes a diagnostic file with status, events, state and logs, with secrets redacted.

import { join, resolve } from 'node:path';
import { EXIT_CODES, type ExitCode, formatBytes } from '@understudy/core/cluster';
import { readdirSync, readFileSync, statSync, writeFileSync } from '@understudy/os/fs';
import { readSecretGenerations } from '../../cluster-dir/secrets.ts';
import { createRedactingReplacer } from '../../log/redact.ts';
import { connectToApi, findLocalCluster, findRemoteUrl } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { errorMessage } from '../output/failure.ts';
import { packageVersion } from '../package-version.ts';

/** How much of the end of each log file is included. */
const LOG_TAIL_BYTES = 64 * 1024;
const EVENTS_LIMIT = 2000;

/**
 * Writes the report with whatever information is available, whether or not the cluster is running. An item that cannot
 * be read is replaced by its error message.
 */
export async function writeReport(
  context: CommandContext,
  options: CommonCliOptions,
  path?: string,
): Promise<ExitCode> {
  const replacer = createRedactingReplacer(await collectSecrets(context, options));
  const text = `${JSON.stringify(await collectReport(context, options), replacer, 2)}\n`;
  const file = resolve(
    context.cwd,
    path ?? `understudy-report-${new Date().toISOString().replaceAll(/[-:]|[.]\d+/g, '')}.json`,
  );
  writeFileSync(file, text, { mode: 0o600 });
  const message = `${file}\n${formatBytes(Buffer.byteLength(text))}. Passwords and tokens were removed. Read through the file before you share it.\n`;
  context.terminal.out(options.json ? `${JSON.stringify({ file, bytes: Buffer.byteLength(text) })}\n` : message);
  return EXIT_CODES.ok;
}

async function collectReport(context: CommandContext, options: CommonCliOptions): Promise<unknown> {
  const client = await connectToApi(context, options, 'doctor').catch((error: unknown) => errorMessage(error));
  const tryQuery = async (query: (api: Exclude<typeof client, string>) => Promise<unknown>): Promise<unknown> =>
    typeof client === 'string' ? client : await query(client).catch((error: unknown) => errorMessage(error));
  return {
    report: {
      version: packageVersion(),
      atMs: Date.now(),
      node: process.versions.node,
      platform: `${process.platform}-${process.arch}`,
    },
    status: await tryQuery(api => api.status()),
    events: await tryQuery(api => api.events(0, EVENTS_LIMIT)),
    ...(findRemoteUrl(context, options) === undefined ? await readLocalStateAndLogs(context, options) : {}),
  };
}

async function readLocalStateAndLogs(
  context: CommandContext,
  options: CommonCliOptions,
): Promise<Record<string, unknown>> {
  const { paths } = await findLocalCluster(context, options, 'doctor');
  return { state: readTextOrError(paths.state), marker: readTextOrError(paths.marker), logs: readLogs(paths.root) };
}

function readLogs(root: string): Record<string, string> {
  const names = listFiles(root).filter(name => name.endsWith('.log') || /[/\\]log[/\\]/.test(name));
  return Object.fromEntries(names.map(name => [name, readTail(join(root, name))]));
}

function listFiles(root: string): readonly string[] {
  try {
    return readdirSync(root, { recursive: true, encoding: 'utf8' }).filter(name =>
      statSync(join(root, name), { throwIfNoEntry: false })?.isFile(),
    );
  } catch {
    return [];
  }
}

/**
 * Returns the end of a log. A partial first entry is dropped, because it may hold a password without its keyword.
 */
function readTail(path: string): string {
  const text = readTextOrError(path);
  if (text.length <= LOG_TAIL_BYTES) return text;
  const tail = text.slice(-LOG_TAIL_BYTES);
  const lastOfPartialEntry = tail.search(/\n(?!\t)/);
  return lastOfPartialEntry < 0 ? '' : tail.slice(lastOfPartialEntry + 1);
}

function readTextOrError(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch (error) {
    return errorMessage(error);
  }
}

async function collectSecrets(context: CommandContext, options: CommonCliOptions): Promise<readonly string[]> {
  const environmentSecrets = context.env['UNDERSTUDY_TOKEN'] ? [context.env['UNDERSTUDY_TOKEN']] : [];
  if (findRemoteUrl(context, options) !== undefined) return environmentSecrets;
  try {
    const { paths } = await findLocalCluster(context, options, 'doctor');
    const { newest, earlier } = await readSecretGenerations(paths.secrets);
    return [
      ...environmentSecrets,
      ...[newest, ...earlier].flatMap(({ superuser, replication, router, token }) => [
        superuser,
        replication,
        router,
        token,
      ]),
    ];
  } catch {
    return environmentSecrets;
  }
}
