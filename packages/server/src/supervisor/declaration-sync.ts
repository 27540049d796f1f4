// Applies what has changed in the declarations of a service's own file: when it starts, and for a member also later.
// A failure raises an alarm until an attempt succeeds, and never stops the service.

import { backoffMs, type UnsavedEvent } from '@understudy/core/cluster';
import { type Items, toPasswordItemId } from '@understudy/core/declarations';
import { pollUntil, sleep } from '@understudy/os';
import type { StatusDocument } from '../api/types.ts';
import { type DeclaredFile, toDeclarationsError } from '../declarations/file.ts';
import type { OperationRunner } from '../operations/operation-runner.ts';
import type { ApplicationSettings } from '../settings/service.ts';
import type { AlarmSetter } from '../status/alarms.ts';
import { createUnsavedEvent } from './processes/member-process.ts';

const CHECK_INTERVAL_MS = 5000;
const COMPLETE_TIMEOUT_MS = 30_000;
/** Adding an extension may restart the servers, so a lasting failure is retried seldom. */
const MAX_RETRY_MS = 600_000;
const TIMEOUT_MS = 1_800_000;
const MAX_SENTENCES = 20;

/** The name under which `understudy up` remembers its file. */
export const SOURCE_OF_UP = '(up)';

export interface DeclarationSyncDeps {
  /** The member whose file it is, or null for `understudy up`. */
  readonly member: string | null;
  readonly operator: OperationRunner;
  /** Resolves to the present declarations. */
  readonly read: () => Promise<DeclaredFile>;
  readonly application?: ApplicationSettings | null | undefined;
  /** See `StartHistory.onlyRecords`. */
  readonly onlyRecords?: boolean;
  readonly onEvent: (event: UnsavedEvent) => void;
  readonly setAlarm: AlarmSetter;
  /** Applies access rules that are still due. It is a part of each attempt with a file that has no mistakes. */
  readonly applyRules?: (declared: DeclaredFile) => Promise<void>;
  /** Called after each attempt, and whenever none can be made. */
  readonly onSettled?: () => void;
}

/** Runs until `signal` aborts. For `understudy up`, it ends with the first success. */
export async function runDeclarationSync(deps: DeclarationSyncDeps, signal: AbortSignal): Promise<void> {
  const { member, operator, read, onEvent, setAlarm, applyRules, onSettled } = deps;
  let attempt = { key: '', failures: 0, dueAtMs: 0, error: '' };
  let wasComplete = true;
  // An extension can be added only while all members run.
  const isComplete = ({ primary, members }: StatusDocument): boolean =>
    primary !== null && members.every(({ state }) => state === 'running');
  await pollUntil(async () => signal.aborted || isComplete(operator.status()) || null, {
    intervalMs: 50,
    timeoutMs: COMPLETE_TIMEOUT_MS,
  });
  for (; !signal.aborted; await sleep(CHECK_INTERVAL_MS, signal)) {
    const { standby, paused } = operator.state();
    const status = operator.status();
    if (isComplete(status) && !wasComplete && attempt.dueAtMs < Number.POSITIVE_INFINITY) attempt.dueAtMs = 0;
    wasComplete = isComplete(status);
    if (standby || paused !== null || status.primary === null) {
      onSettled?.();
      continue;
    }
    // The reload of the settings reports a configuration that cannot be read.
    const declared = await read().catch(() => null);
    const key = declared
      ? JSON.stringify(
          [declared.roles, declared.databases, declared.passwords, declared.problems, [declared.accessRules]].map(
            each => [...each],
          ),
        )
      : attempt.key;
    if (key !== attempt.key) attempt = { key, failures: 0, dueAtMs: 0, error: '' };
    if (declared && performance.now() >= attempt.dueAtMs)
      try {
        // Both parts can lock somebody out, so the failure of one must not hold up the other.
        await applyChanges(deps, declared, signal).finally(
          () => declared.problems.length === 0 && applyRules?.(declared),
        );
        attempt.dueAtMs = Number.POSITIVE_INFINITY;
        setAlarm('declarations-not-applied', member ?? '', null);
      } catch (error) {
        const why = (error as Error).message;
        // An attempt with an empty file only updates the records, so its failure leaves nothing unapplied.
        if (isEmpty(declared) && declared.problems.length === 0 && !(applyRules && declared.accessRules !== null))
          setAlarm('declarations-not-applied', member ?? '', null);
        else if (why !== attempt.error && !signal.aborted) {
          const event = createUnsavedEvent('action-failed', member, `The declarations are not applied yet. ${why}`);
          onEvent({ ...event, inputs: { namesObjects: true } });
          setAlarm('declarations-not-applied', member ?? '', { why });
        }
        attempt.error = why;
        attempt.dueAtMs = performance.now() + backoffMs(attempt.failures++, CHECK_INTERVAL_MS, MAX_RETRY_MS);
      }
    onSettled?.();
    if (member === null && attempt.dueAtMs === Number.POSITIVE_INFINITY) return;
  }
}

const isEmpty = ({ roles, databases }: DeclaredFile): boolean => roles.size + databases.size === 0;

async function applyChanges(
  { member, operator, application, onlyRecords, onEvent }: DeclarationSyncDeps,
  declared: DeclaredFile,
  signal: AbortSignal,
): Promise<void> {
  if (isEmpty(declared) && declared.problems.length > 0) throw toDeclarationsError(declared.file, declared.problems);
  // A cluster of format 1 has this record of the application's password in its state.
  const { applicationVerifier } = operator.state();
  const initialItems: Items | undefined =
    application && applicationVerifier
      ? new Map([[toPasswordItemId(application.user), applicationVerifier]])
      : undefined;
  const start = { source: member ?? SOURCE_OF_UP, initialItems, onlyRecords };
  const { notes, remaining } = await operator.declarations.reconcile(declared, { start }, TIMEOUT_MS, signal);
  const join = (all: readonly string[], separator: string): string =>
    [...all.slice(0, MAX_SENTENCES), ...(all.length > MAX_SENTENCES ? ['…'] : [])].join(separator);
  if (notes.length > 0)
    onEvent(
      createUnsavedEvent(
        'declarations-differ',
        member,
        `The cluster differs from ${declared.file.path}, and is left as it is. ${join(notes, ' ')}`,
      ),
    );
  if (remaining.length > 0) throw new Error(`These steps are left: ${join(remaining, '; ')}`);
}

/** Returns the event for a start that has kept the access rules of an operator. */
export const createRulesDifferEvent = (member: string | null, path: string): UnsavedEvent =>
  createUnsavedEvent(
    'declarations-differ',
    member,
    `The access rules were changed after those of ${path}, and are left as they are.`,
  );

/** Adds the password and the extensions of `application`. Its role and database come with the cluster's creation. */
export function withApplication(
  declared: DeclaredFile,
  application: ApplicationSettings | null | undefined,
): DeclaredFile {
  if (!application) return declared;
  const { user, password, database, extensions } = application;
  const [role = { isPartial: true }, own = { isPartial: true }] = [
    declared.roles.get(user),
    declared.databases.get(database),
  ];
  const isPasswordEmpty = password === '' && !declared.passwords.has(user);
  return {
    ...declared,
    roles: new Map(declared.roles).set(user, role),
    databases: new Map(declared.databases).set(database, {
      ...own,
      extensions: [...(own.extensions ?? []), ...extensions],
    }),
    passwords: new Map([[user, password], ...declared.passwords]),
    problems: [
      ...declared.problems,
      ...(isPasswordEmpty ? [{ path: ['application', 'passwordFile'], message: 'is empty' }] : []),
    ],
  };
}
