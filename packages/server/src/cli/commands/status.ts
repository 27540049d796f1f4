// `understudy status`: prints the state of the cluster, once or continuously.

import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { sleep } from '@understudy/os';
import type { ExternalProxyStatus } from '../../api/external-proxy-status.ts';
import type { ResourceWarning, StatusDocument } from '../../api/types.ts';
import { findResourceWarnings } from '../../api/warnings.ts';
import type { ApiClient } from '../client/api-client.ts';
import {
  connectToClusterOrProxy,
  createLocalClient,
  findUnfinishedImport,
  inspectLocalCluster,
} from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { rewriteCommandHints } from '../context/command-hints.ts';
import { type ImportStatusDocument, renderImportStatus, toImportStatusDocument } from '../output/import-view.ts';
import { renderProxyStatus } from '../output/proxy-status-view.ts';
import { exitCodeForHealth, renderStatus } from '../output/status-view.ts';

export interface StatusOptions extends CommonCliOptions {
  readonly watch?: boolean;
}

const WATCH_INTERVAL_MS = 1000;

export async function run(context: CommandContext, options: StatusOptions): Promise<ExitCode> {
  const read = await openStatusReader(context, options);
  if (options.watch) return await watch(read, context, options.json ?? false);
  const status = await read();
  context.terminal.out(options.json ? `${JSON.stringify(status, null, 2)}\n` : render(status, context));
  return exitCodeForHealth(status.verdict);
}

interface StatusWithWarnings extends StatusDocument {
  readonly warnings: readonly ResourceWarning[];
  /** Present if the warnings about disks, connections, certificates and etcd are missing. */
  readonly isUsageUnknown?: true;
}

type AnyStatus = StatusWithWarnings | ExternalProxyStatus | ImportStatusDocument;
type StatusReader = () => Promise<AnyStatus>;

/** Reads from the API or, until the cluster has one, from the file of its import. */
async function openStatusReader(context: CommandContext, options: StatusOptions): Promise<StatusReader> {
  try {
    const client = await connectToClusterOrProxy(context, options, 'status');
    return () => fetchStatus(client);
  } catch (error) {
    if (!(error instanceof UnderstudyError && ['still-following', 'not-running'].includes(error.code))) throw error;
    const directory = String(error.details['path']);
    if (findUnfinishedImport(inspectLocalCluster(directory)) === null) throw error;
    return async () => {
      const cluster = inspectLocalCluster(directory);
      const status = findUnfinishedImport(cluster);
      return status ? toImportStatusDocument(status) : await fetchStatus(createLocalClient(cluster));
    };
  }
}

async function fetchStatus(client: ApiClient): Promise<StatusWithWarnings | ExternalProxyStatus> {
  const [status, resourceUsage] = await Promise.all([client.clusterOrProxyStatus(), client.resourceUsage()]);
  if ('kind' in status) return status;
  if (resourceUsage !== null) return { ...status, warnings: resourceUsage.warnings };
  const noUsage = { members: new Map(), disk: null, certificates: [], etcd: [] };
  return { ...status, warnings: findResourceWarnings(noUsage, status, Date.now()), isUsageUnknown: true };
}

function render(status: AnyStatus, { terminal, invocation }: CommandContext): string {
  if ('import' in status) return rewriteCommandHints(invocation, renderImportStatus(status));
  if ('kind' in status) return renderProxyStatus(status, terminal.columns(), terminal.outColors);
  const text = renderStatus(status, {
    warnings: status.warnings,
    columns: terminal.columns(),
    colors: terminal.outColors,
    zoneOffsetMinutes: new Date().getTimezoneOffset(),
  });
  const note = status.isUsageUnknown
    ? 'Some warnings may be missing: the check of disks and connections did not finish in time.\n'
    : '';
  return rewriteCommandHints(invocation, text) + note;
}

/**
 * On a terminal, redraws the status in place. In a pipe or with --json, prints a new document whenever the status
 * changes.
 */
async function watch(read: StatusReader, context: CommandContext, json: boolean): Promise<ExitCode> {
  const { terminal } = context;
  const interruptSignal = context.trapInterrupts();
  const redrawsInPlace = terminal.outIsTty && !json;
  let previousText = '';
  if (redrawsInPlace) terminal.out(ENTER_ALTERNATE_SCREEN);
  try {
    while (!interruptSignal.aborted) {
      const text = await fetchStatusText(read, context, json);
      if (redrawsInPlace)
        terminal.out(
          `${CURSOR_HOME}${text.replaceAll('\n', `${CLEAR_LINE_END}\n`)}\n${terminal.outColors.dim('Ctrl-C ends')}${CLEAR_BELOW}`,
        );
      else if (text !== previousText) terminal.out(text);
      previousText = text;
      await sleep(WATCH_INTERVAL_MS, interruptSignal);
    }
  } finally {
    if (redrawsInPlace) terminal.out(LEAVE_ALTERNATE_SCREEN);
  }
  return EXIT_CODES.ok;
}

/**
 * Fetches the status and returns it as text. If the API request fails, returns the error as text, so that --watch
 * continues while the cluster is down.
 */
async function fetchStatusText(read: StatusReader, context: CommandContext, json: boolean): Promise<string> {
  try {
    const status = await read();
    return json ? `${JSON.stringify(status)}\n` : render(status, context);
  } catch (error) {
    if (!(error instanceof UnderstudyError)) throw error;
    return json ? `${JSON.stringify({ error: { code: error.code, message: error.message } })}\n` : `${error.message}\n`;
  }
}

// Use the alternate screen so that the terminal's content is restored afterwards, and hide the cursor meanwhile.
const ENTER_ALTERNATE_SCREEN = '\u001b[?1049h\u001b[?25l\u001b[2J';
const LEAVE_ALTERNATE_SCREEN = '\u001b[?25h\u001b[?1049l';
const CURSOR_HOME = '\u001b[H';
const CLEAR_LINE_END = '\u001b[K';
const CLEAR_BELOW = '\u001b[J';
