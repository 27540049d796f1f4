// Sends an operation, such as a switchover or a restart, to a cluster's API. Handles the dry run, the confirmation
// prompt and the output, which are the same for all operations.

import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import type { OperationPlanResponse } from '../../api/types.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { type ApiClient } from './api-client.ts';
import { connectToApi } from './target.ts';
import { reportWhileWaiting } from './wait-report.ts';

export interface CliOperation {
  /** The command's name, for messages. */
  readonly command: string;
  /** The HTTP method. Defaults to POST. */
  readonly method?: 'DELETE';
  /** The API path. Defaults to the last word of the command. */
  readonly path?: string;
  readonly body?: Readonly<Record<string, unknown>>;
  /** Printed to stderr while the command waits for the result. */
  readonly progressText: string;
  /** Defaults to {@link DEFAULT_TIMEOUT_MS}. */
  readonly timeoutMs?: number;
  /** The question that an interactive user must confirm first; null for a harmless operation. */
  readonly confirmationPrompt: string | null;
  /** The member whose directory the operation deletes. */
  readonly removedMember?: string;
  /**
   * The query parameters of GET /plan. The plan is fetched for --dry-run, and for the warnings before a change of
   * primary.
   */
  readonly planQuery: Readonly<Record<string, string | undefined>>;
}

const DEFAULT_TIMEOUT_MS = 60_000;

export interface OperationCliOptions extends CommonCliOptions {
  readonly yes?: boolean;
  readonly dryRun?: boolean;
}

/**
 * Operations that can change the primary. Before running one, the CLI warns about data that is not replicated and would
 * therefore be lost.
 */
const PRIMARY_CHANGING_OPERATIONS: ReadonlySet<string> = new Set([
  'switchover',
  'failover',
  'restart',
  'upgrade',
  'move',
]);

/** Requests the operation, waits for its result and prints it. With --dry-run it only prints the plan. */
export async function runOperation(
  context: CommandContext,
  options: OperationCliOptions,
  operation: CliOperation,
): Promise<ExitCode> {
  const {
    command,
    method = 'POST',
    path = `/${command.split(' ').at(-1)}`,
    body = {},
    timeoutMs = DEFAULT_TIMEOUT_MS,
  } = operation;
  const client = await connectToApi(context, options, command);
  // If the operation would be refused, `printPlan` reports the same error, so a dry run exits with the same code as the
  // operation would.
  if (options.dryRun) return printPlan(context, options, await client.plan(operation.planQuery));
  const { terminal } = context;
  const { losses = [] } = PRIMARY_CHANGING_OPERATIONS.has(operation.planQuery['kind'] ?? '')
    ? await client.plan(operation.planQuery)
    : {};
  if (!options.json) for (const warning of losses) terminal.err(`${warning}\n`);
  if (operation.planQuery['kind'] === 'promote') await warnOfUncheckedSource(context, options, client, operation);
  if (operation.removedMember !== undefined && !(await client.plan(operation.planQuery)).refusal)
    await warnOfLastOldData(context, options, client, { command, member: operation.removedMember });
  if (operation.confirmationPrompt !== null)
    await requireConfirmation(context, options, `\`understudy ${command}\``, operation.confirmationPrompt);
  if (!options.json) terminal.err(`${operation.progressText}…\n`);
  const outcome = client.performOperation(method, path, body, timeoutMs);
  const result = await (options.json ? outcome : reportWhileWaiting(terminal, client, outcome));
  terminal.out(
    options.json
      ? `${JSON.stringify({ ...result, ...(losses.length > 0 ? { losses } : {}) })}\n`
      : `${result.message}\n`,
  );
  return EXIT_CODES.ok;
}

/**
 * Says, ahead of the question of a promotion, which servers of the source could not be checked. Throws `needs-yes` if
 * that question cannot be asked, and the error of a refused promotion.
 */
async function warnOfUncheckedSource(
  context: CommandContext,
  options: OperationCliOptions,
  client: ApiClient,
  { command, planQuery }: CliOperation,
): Promise<void> {
  // The result has the same warning.
  if (options.yes) return;
  const { refusal, losses = [] } = await client.plan(planQuery);
  if (refusal) throw new UnderstudyError(refusal.code, refusal.details);
  if (losses.length === 0) return;
  if (!options.json) context.terminal.err(`${losses.join('\n')}\n`);
  if (options.json || context.confirm === null)
    throw new UnderstudyError('needs-yes', {
      what: `\`understudy ${command}\``,
      effect: 'cannot rule out that later writes of the source are missing',
      path: client.url,
    });
}

/**
 * Warns, ahead of the command's question, if the member has the last data from before an unconfirmed major upgrade.
 * Throws `needs-yes` if that question cannot be asked.
 */
export async function warnOfLastOldData(
  context: CommandContext,
  options: OperationCliOptions,
  client: ApiClient,
  { command, member }: { readonly command: string; readonly member: string },
): Promise<void> {
  const { majorUpgrade } = await client.status();
  if (majorUpgrade?.fallbacks?.join() !== member) return;
  const what = `\`understudy ${command}\``;
  const effect = `makes a rollback of the upgrade impossible: ${member} has the last data of PostgreSQL ${majorUpgrade.from}`;
  if (!options.yes && !options.dryRun && (options.json || context.confirm === null))
    throw new UnderstudyError('needs-yes', { what, effect, path: client.url });
  if (!options.json) context.terminal.err(`${what} ${effect}.\n`);
}

/** Asks an interactive user to confirm, unless --yes, --dry-run or --json was given. Throws `not-confirmed`. */
export async function requireConfirmation(
  context: CommandContext,
  options: OperationCliOptions,
  what: string,
  question: string,
): Promise<void> {
  if (options.yes || options.dryRun || options.json || context.confirm === null) return;
  if (!(await context.confirm(question))) throw new UnderstudyError('not-confirmed', { what });
}

/**
 * Prints the steps of a dry run. If the operation would be refused, throws that error; with --json, prints the plan and
 * returns the error's exit code instead.
 */
export function printPlan(context: CommandContext, options: CommonCliOptions, plan: OperationPlanResponse): ExitCode {
  if (plan.refusal && !options.json) throw new UnderstudyError(plan.refusal.code, plan.refusal.details);
  if (options.json) {
    context.terminal.out(`${JSON.stringify(plan)}\n`);
    return plan.refusal ? new UnderstudyError(plan.refusal.code, plan.refusal.details).exitCode : EXIT_CODES.ok;
  }
  context.terminal.out(`${plan.steps.map((step, i) => `${i + 1}. ${step}`).join('\n')}\n`);
  context.terminal.err('nothing was done (--dry-run)\n');
  return EXIT_CODES.ok;
}
