// Reads and replaces the cluster's access rules, for `understudy config access`.

import {
  type AccessChange,
  type AccessRule,
  decideConfiguredAccess,
  findAccessRule,
  rejectsEverywhere,
  requireFeatures,
  type SoftwareList,
  UnderstudyError,
  updateRequiredFeatures,
} from '@understudy/core/cluster';
import { parseAccessRules } from '@understudy/postgres/config';
import type { AccessController, OperationResult } from '../api/facade.ts';
import type { OperationContext } from './context.ts';

interface ClusterAccessDeps {
  readonly software: () => SoftwareList;
  readonly superuserRole: () => string;
  /** True if the members can recognize a router without a password, by its certificate or by a private socket. */
  readonly canRoutersLogInWithoutPassword: boolean;
}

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

  /** Applies the `accessRules` of a member's configuration. Throws unless the cluster then has the wanted rules. */
  async applyConfigured(configured: string | false | null, timeoutMs: number): Promise<void> {
    const findChange = (): AccessChange | null => decideConfiguredAccess(this.#context.state.access, configured);
    const change = findChange();
    if (change === null) return;
    await this.#store(change, false, timeoutMs).catch((error: unknown) => {
      if (findChange() !== null) throw error;
    });
  }

  async #store(wanted: AccessChange, isDryRun: boolean, timeoutMs: number): Promise<OperationResult> {
    const context = this.#context;
    // A standby cluster returns to its source's rules in one step, because it would admit every role in between.
    const sourceRules = wanted.text === null && context.state.standby?.sourceConfiguration?.accessRules;
    const change = sourceRules ? { text: sourceRules } : wanted;
    const { text } = change;
    const warning = wanted.text === null ? '' : this.#check(parseAccessRules(wanted.text));
    if (text !== null) requireFeatures(['access-rules'], this.#deps.software());
    if (isDryRun) return context.buildResult(`The change is valid. Nothing was changed.${warning}`);
    await context.updateState(
      state => ({
        ...state,
        access: { ...state.access, textBeforeFile: undefined, version: (state.access?.version ?? 0) + 1, ...change },
        requiredFeatures: updateRequiredFeatures(state.requiredFeatures, 'access-rules', text !== null),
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

  /** Throws `bad-access-rules`. Returns a warning to append to the result, or an empty string. */
  #check(rules: readonly AccessRule[]): string {
    const cert = rules.find(({ method }) => method === 'cert');
    if (cert !== undefined && !this.#deps.canRoutersLogInWithoutPassword)
      throw new UnderstudyError('bad-access-rules', {
        why: `line ${cert.line}: with the method cert the router has no password, so the servers must recognize it by \`machineTls\`, or be created by \`understudy up\`. Use scram-sha-256 clientcert=verify-full instead`,
      });
    const decisive = rules.filter(rule => rule.method !== 'reject' || rejectsEverywhere(rule));
    const first = decisive.find(
      ({ method, databases, roles }) =>
        method !== 'reject' || [databases, roles].every(list => list.some(({ kind }) => kind === 'all')),
    );
    if (first === undefined || first.method === 'reject')
      throw new UnderstudyError('bad-access-rules', {
        why: "they would lock out every client, including Understudy's own commands",
      });
    const user = this.#deps.superuserRole();
    const login = { user, database: 'postgres', isPhysicalReplication: false, isFrom: () => true, groups: [user] };
    const admitsSuperuser = [true, false].some(
      isEncrypted => (findAccessRule(decisive, { ...login, isEncrypted })?.method ?? 'reject') !== 'reject',
    );
    return admitsSuperuser ? '' : ` No rule admits ${user}, which \`understudy psql\`, \`url\` and \`explain\` use.`;
  }
}
