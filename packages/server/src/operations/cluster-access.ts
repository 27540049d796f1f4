// Reads and replaces the cluster's access rules, for `understudy config access`.

import { hash } from 'node:crypto';
import {
  type AccessChange,
  type ClusterState,
  decideConfiguredAccess,
  decideStartAccess,
  listAccessFeatures,
  recordAppliedAccess,
  requireFeatures,
  type SoftwareList,
  withAccessFeatures,
} from '@understudy/core/cluster';
import { checkAccessRules } from '@understudy/postgres/config';
import type { AccessController, OperationResult } from '../api/facade.ts';
import type { Start } from '../declarations/records.ts';
import type { OperationContext } from './context.ts';

interface ClusterAccessDeps {
  readonly software: () => SoftwareList;
  readonly superuserRole: () => string;
  /** True if the members can recognize a router without a password, by its certificate or by a private socket. */
  readonly canRoutersLogInWithoutPassword: boolean;
  readonly hasUnixSocket: boolean;
}

const toDigest = (text: string): string => hash('sha256', text, 'base64url');

export class ClusterAccessController implements AccessController {
  readonly #context: OperationContext;
  readonly #deps: ClusterAccessDeps;

  constructor(context: OperationContext, deps: ClusterAccessDeps) {
    this.#context = context;
    this.#deps = deps;
  }

  read(): string | null {
    return this.#context.state.access?.text ?? null;
  }

  replace(text: string | null, isDryRun: boolean, timeoutMs: number): Promise<OperationResult> {
    return this.#store({ text }, isDryRun, timeoutMs);
  }

  /**
   * Applies the `accessRules` of a starting service if they are new. Resolves to true if the cluster keeps other rules,
   * and throws if it should have these but does not.
   */
  async applyConfigured(
    { source, onlyRecords }: Start,
    configured: string | false | null,
    timeoutMs: number,
  ): Promise<boolean> {
    const context = this.#context;
    const decide = ({ declaredAccess }: ClusterState) =>
      decideStartAccess(declaredAccess, source, typeof configured === 'string' ? toDigest(configured) : configured);
    const findChange = (): AccessChange | null => decideConfiguredAccess(context.state.access, configured);
    const change = decide(context.state).applies && !onlyRecords ? findChange() : null;
    if (change !== null)
      await this.#store(change, false, timeoutMs).catch((error: unknown) => {
        if (findChange() !== null) throw error;
      });
    // The next start repeats this if it fails.
    await this.#record(state => decide(state).record).catch(() => undefined);
    return change === null && findChange() !== null;
  }

  /** Applies the `accessRules` of `understudy apply`. Resolves to true if they differ from the present ones. */
  async applyDeclared(text: string, isDryRun: boolean, timeoutMs: number): Promise<boolean> {
    const differs = text !== (this.read() ?? '');
    if (differs) await this.replace(text || null, isDryRun, timeoutMs);
    if (!isDryRun) await this.#record(({ declaredAccess }) => recordAppliedAccess(declaredAccess, toDigest(text)));
    return differs;
  }

  #record(update: (state: ClusterState) => ClusterState['declaredAccess']): Promise<void> {
    return this.#context.updateState(state => {
      const declaredAccess = update(state);
      return declaredAccess === state.declaredAccess ? state : { ...state, declaredAccess };
    }, "The cluster remembers a file's access rules.");
  }

  async #store(wanted: AccessChange, isDryRun: boolean, timeoutMs: number): Promise<OperationResult> {
    const context = this.#context;
    // A standby cluster returns to its source's rules in one step, because it would admit every role in between.
    const sourceRules = wanted.text === null && context.state.standby?.sourceConfiguration?.accessRules;
    const change = sourceRules ? { text: sourceRules } : wanted;
    const { text } = change;
    const warning = ['', ...this.check(wanted.text)].join(' ');
    requireFeatures(listAccessFeatures(text), this.#deps.software());
    if (isDryRun) return context.buildResult(`The change is valid. Nothing was changed.${warning}`);
    await context.updateState(
      state => ({
        ...state,
        access: { ...state.access, textBeforeFile: undefined, version: (state.access?.version ?? 0) + 1, ...change },
        requiredFeatures: withAccessFeatures(state.requiredFeatures, text),
      }),
      `An operator ${text === null ? 'removed' : 'replaced'} the access rules (pg_hba.conf) of the cluster.`,
    );
    const version = context.state.access?.version ?? 0;
    const running = () =>
      [...context.reports.values()].filter(({ server }) => server.kind === 'primary' || server.kind === 'replica');
    await context.waitUntil(
      () => running().every(({ accessVersion = -1 }) => accessVersion >= version),
      'The access rules are stored, but their reload on all members',
      timeoutMs,
    );
    const absent = Object.keys(context.state.members).filter(id => !running().some(report => report.id === id));
    const subject = sourceRules ? "The source's access rules" : 'The access rules';
    const outcome = `${subject} ${text === null ? 'were removed' : 'apply to new connections'}.`;
    const later = absent.length > 0 ? ` ${absent.join(', ')} will get the change at the next start.` : '';
    return context.buildResult(`${outcome}${later}${warning}`);
  }

  /** Throws `bad-access-rules`. Returns warnings, as sentences. */
  check(text: string | null): readonly string[] {
    return text === null ? [] : checkAccessRules(text, { ...this.#deps, superuserRole: this.#deps.superuserRole() });
  }
}
