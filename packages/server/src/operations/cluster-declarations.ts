// Applies a file's declarations to a running cluster, for `understudy apply` and for a start.

import { PostgresError, UnderstudyError } from '@understudy/core/cluster';
import type { Problem } from '@understudy/core/declarations';
import { parseSettings } from '@understudy/core/schemas';
import { AGENT_DATABASE } from '@understudy/postgres/client';
import type { ActivityController, ApplyRequest, DeclarationsController } from '../api/facade.ts';
import type { ApplyResult } from '../api/types.ts';
import { type DeclaredFile, parseDeclaredFile, toDeclarationsError } from '../declarations/file.ts';
import { Primary } from '../declarations/primary.ts';
import { type ReconcileOptions, type ReconcileTarget, reconcile } from '../declarations/reconcile.ts';
import { parseConfigText } from '../settings/file.ts';
import { suggestKey } from '../settings/load.ts';
import { type AddExtensionDeps, addExtension, planExtension } from './add-extension.ts';
import type { ClusterAccessController } from './cluster-access.ts';

/** A failover on several machines takes a few seconds. */
const PRIMARY_TIMEOUT_MS = 30_000;
const TERM_CHECK_INTERVAL_MS = 100;
const ACCESS_RULES_TIMEOUT_MS = 30_000;
const MAX_CHANGES_IN_EVENT = 20;

export interface ClusterDeclarationsDeps {
  /** The superuser and the installation can change while the service runs. */
  readonly parts: () => AddExtensionDeps;
  readonly access: ClusterAccessController;
  readonly activity: ActivityController;
  readonly onApplied: (message: string) => void;
}

export class ClusterDeclarations implements DeclarationsController {
  readonly #deps: ClusterDeclarationsDeps;

  constructor(deps: ClusterDeclarationsDeps) {
    this.#deps = deps;
  }

  async apply({ text, name, passwords, dryRun }: ApplyRequest, timeoutMs: number): Promise<ApplyResult> {
    const { access } = this.#deps;
    const file = parseConfigText(name, text);
    const parsed = parseDeclaredFile(file, passwords);
    const { accessRules } = parsed;
    const { accessRules: _, ...settings } = file.content;
    const problems = [...parsed.problems, ...listSettingProblems(settings)];
    const notes: string[] = [];
    try {
      if (accessRules !== null) notes.push(...access.check(accessRules || null));
    } catch (error) {
      if (!(error instanceof UnderstudyError && error.code === 'bad-access-rules')) throw error;
      problems.push({ path: ['accessRules'], message: `were refused: ${error.details['why']}` });
    }
    const declared = { ...parsed, problems };
    // The rules alone need no primary.
    const needsPrimary = declared.roles.size + declared.databases.size > 0;
    if (!needsPrimary && problems.length > 0) throw toDeclarationsError(file, problems);
    const result = needsPrimary
      ? await this.reconcile(declared, { dryRun }, timeoutMs)
      : { changes: [], notes: [], remaining: [] };
    const [changes, remaining] = [[...result.changes], [...result.remaining]];
    if (accessRules !== null) {
      const step = `${accessRules === '' ? 'remove' : 'replace'} the access rules`;
      try {
        if (await access.applyDeclared(accessRules, dryRun, ACCESS_RULES_TIMEOUT_MS)) changes.push(step);
      } catch (error) {
        remaining.push(`${step}: ${(error as Error).message}`);
      }
    }
    const others = Object.keys(settings);
    if (others.length > 0)
      notes.push(
        `These keys are for the processes that start with this file, and were only checked: ${others.join(', ')}.`,
      );
    return { changes, remaining, notes: [...result.notes, ...notes] };
  }

  /** Applies the roles and databases. Throws `bad-declarations`, `apply-refused` or `timed-out`, before any change. */
  async reconcile(
    declared: DeclaredFile,
    options: ReconcileOptions,
    timeoutMs: number,
    signal?: AbortSignal,
  ): Promise<ApplyResult> {
    const result = await reconcile(this.#createTarget(timeoutMs, signal), declared, options);
    const { changes } = result;
    const more = changes.length > MAX_CHANGES_IN_EVENT ? `; and ${changes.length - MAX_CHANGES_IN_EVENT} more` : '';
    if (changes.length > 0 && !options.dryRun)
      this.#deps.onApplied(
        `${declared.file.path} was applied: ${changes.slice(0, MAX_CHANGES_IN_EVENT).join('; ')}${more}.`,
      );
    return result;
  }

  #createTarget(timeoutMs: number, signal: AbortSignal | undefined): ReconcileTarget {
    const { activity } = this.#deps;
    const parts = this.#deps.parts();
    const { context, urls } = parts;
    const deadlineAtMs = performance.now() + timeoutMs;
    return {
      superuserRole: parts.owner,
      endSessions: role => activity.stop({ action: 'terminate', role }),
      addExtension: (name, database) => addExtension(parts, { name, database, dryRun: false }, timeoutMs),
      planExtension: name => planExtension(parts, name, AGENT_DATABASE),
      async findRolesWithSessions(roles) {
        const { sessions, missingMembers, missingProxies } = await activity.list({});
        return missingMembers.length + missingProxies.length > 0 ? roles : sessions.map(({ role }) => role);
      },
      async withPrimary(use) {
        if (context.state.standby)
          throw new UnderstudyError('apply-refused', {
            why: 'this is a standby cluster, which has the roles and databases of its source',
          });
        const isOpen = (): boolean => context.state.rule?.established === true && urls.primaryEndpoint() !== null;
        await context.waitUntil(() => signal?.aborted || isOpen(), 'The wait for a primary', PRIMARY_TIMEOUT_MS);
        signal?.throwIfAborted();
        const [ended, { term }] = [new AbortController(), context.state.rule!];
        // A primary that is frozen or cut off closes no connection.
        const timer = setInterval(() => {
          if (performance.now() > deadlineAtMs) ended.abort(context.createTimeoutError('The work', timeoutMs));
          if (context.state.rule?.term !== term)
            ended.abort(new PostgresError('server-not-accepting', 'the primary was replaced'));
        }, TERM_CHECK_INTERVAL_MS);
        const primary = new Primary(
          urls.primaryEndpoint()!,
          AbortSignal.any([ended.signal, ...(signal ? [signal] : [])]),
        );
        return await use(primary).finally(() => clearInterval(timer));
      },
    };
  }
}

/** The file may be a complete understudy.yaml, and a mistyped `role:` must not pass for an empty file. */
function listSettingProblems(settings: Readonly<Record<string, unknown>>): readonly Problem[] {
  const result = parseSettings(settings);
  return (result.ok ? [] : result.issues).map(issue => ({
    path: issue.key.split('.', 1).concat(issue.key.includes('.') ? issue.key.slice(issue.key.indexOf('.') + 1) : []),
    message: issue.kind === 'unknown-key' ? `is unknown.${suggestKey(issue.key)}` : issue.message,
  }));
}
