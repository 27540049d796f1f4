// `understudy report`: writes a diagnostic file with status, events, state and logs, with secrets redacted.

import { readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { EXIT_CODES, type ExitCode, formatBytes } from '@understudy/core/cluster';
import { clusterPaths } from '../../cluster-dir/paths.ts';
import { readSecrets } from '../../cluster-dir/secrets.ts';
import { connectToApi, findLocalCluster } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { errorMessage } from '../output/failure.ts';
import { packageVersion } from '../package-version.ts';

export interface ReportCommandOptions extends CommonCliOptions {
  readonly to?: string;
}

/** How much of the end of each log file is included. */
const LOG_TAIL_BYTES = 64 * 1024;
const EVENTS_LIMIT = 2000;

/**
 * Writes the report with whatever information is available, whether or not the cluster is running. An item that cannot
 * be read is replaced by its error message.
 */
export async function run(context: CommandContext, options: ReportCommandOptions): Promise<ExitCode> {
  const text = redactSecrets(
    `${JSON.stringify(await collectReport(context, options), null, 2)}\n`,
    await collectSecrets(context, options),
  );
  const file = resolve(
    context.cwd,
    options.to ?? `understudy-report-${new Date().toISOString().replaceAll(/[-:]|[.]\d+/g, '')}.json`,
  );
  writeFileSync(file, text, { mode: 0o600 });
  const message = `${file}\n${formatBytes(Buffer.byteLength(text))}. Passwords and tokens were removed. Read through the file before you share it.\n`;
  context.terminal.out(options.json ? `${JSON.stringify({ file, bytes: Buffer.byteLength(text) })}\n` : message);
  return EXIT_CODES.ok;
}

async function collectReport(context: CommandContext, options: ReportCommandOptions): Promise<unknown> {
  const client = await connectToApi(context, options, 'report').catch((error: unknown) => errorMessage(error));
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
    ...(options.url === undefined ? await readLocalStateAndLogs(context, options) : {}),
  };
}

async function readLocalStateAndLogs(
  context: CommandContext,
  options: ReportCommandOptions,
): Promise<Record<string, unknown>> {
  const { paths } = await findLocalCluster(context, options, 'report');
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

function readTail(path: string): string {
  return readTextOrError(path).slice(-LOG_TAIL_BYTES);
}

function readTextOrError(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch (error) {
    return errorMessage(error);
  }
}

async function collectSecrets(context: CommandContext, options: ReportCommandOptions): Promise<readonly string[]> {
  const environmentSecrets = context.env['UNDERSTUDY_TOKEN'] ? [context.env['UNDERSTUDY_TOKEN']] : [];
  if (options.url !== undefined) return environmentSecrets;
  try {
    const { paths } = await findLocalCluster(context, options, 'report');
    return [...environmentSecrets, ...Object.values(readSecrets(clusterPaths(paths.root).secrets))];
  } catch {
    return environmentSecrets;
  }
}

/**
 * Replaces every occurrence of the given `secrets` in the text. Also redacts any other password that appears in a URL
 * or an SQL statement, and any SCRAM verifier.
 */
export function redactSecrets(text: string, secrets: readonly string[]): string {
  let redacted = text;
  for (const secret of secrets)
    redacted = redacted
      .replaceAll(secret, REDACTED_PLACEHOLDER)
      .replaceAll(encodeURIComponent(secret), REDACTED_PLACEHOLDER);
  return redacted
    .replaceAll(/(postgres(?:ql)?:\/\/[^:@/\s"]+:)[^@\s"]+@/g, `$1${REDACTED_PLACEHOLDER}@`)
    .replaceAll(/(password\s*(?:=|:)?\s*(?:\\?['"]))[^'"\\]+/gi, `$1${REDACTED_PLACEHOLDER}`)
    .replaceAll(/SCRAM-SHA-256\$[^\s"'\\]+/g, REDACTED_PLACEHOLDER);
}

const REDACTED_PLACEHOLDER = '[removed]';
