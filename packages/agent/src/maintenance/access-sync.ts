// Writes the cluster's access rules into the local pg_hba.conf, and notices edits of that file that do not hold for the
// whole cluster.

import type { ClusterState, MemberReport } from '@understudy/core/cluster';
import type { AgentView } from '@understudy/core/failover';
import { readIfExists } from '@understudy/os';
import {
  digestOtherLines,
  hasIgnoredEdits,
  rewriteFileAtomically,
  withAccessBlock,
  withManagedHbaRules,
} from '@understudy/postgres/config';
import type { PostgresServer } from '@understudy/postgres/instance';
import { PrivilegedRolesWatch } from './privileged-roles-watch.ts';

const RETRY_MS = 5000;

export class AccessRulesSync {
  readonly #server: PostgresServer;
  readonly #onChange: () => void;
  readonly #ignoresLocalRules: boolean;
  readonly #privileged: PrivilegedRolesWatch;
  /** The file's text, the version of the rules and the privileged roles when they last agreed. */
  #synced: {
    readonly text: string;
    readonly version: number;
    readonly roles: string | null;
    readonly digest: string;
  } | null = null;
  #hasIgnoredEdits = false;
  /** The version of the rules that the file is being compared with, or null. */
  #checkingVersion: number | null = null;
  /** The version of the last comparison, or null if the data directory has been replaced since. */
  #checkedVersion: number | null = null;
  #isWriting = false;
  #needsReload = false;
  #failure: { readonly message: string; readonly retryAtMs: number } | null = null;

  constructor(server: PostgresServer, onChange: () => void, ignoresLocalRules = false) {
    this.#ignoresLocalRules = ignoresLocalRules;
    this.#server = server;
    this.#onChange = onChange;
    this.#privileged = new PrivilegedRolesWatch(server);
  }

  /** True while the file of a stopped server is checked or written. The server must not start with the old rules. */
  get delaysStart(): boolean {
    const isUnchecked = this.#checkingVersion !== null && this.#checkingVersion !== this.#checkedVersion;
    return (isUnchecked || this.#isWriting) && this.#server.pid === null;
  }

  get reportFields(): Pick<MemberReport, 'accessVersion' | 'hbaDigest'> {
    if (this.#synced === null) return {};
    const { version, digest } = this.#synced;
    return { accessVersion: version, hbaDigest: digest };
  }

  /** Call this in every iteration of the agent's loop. */
  async sync(state: ClusterState, { server, operation }: MemberReport): Promise<void> {
    // A reload signal would end a postmaster that has not installed its signal handlers yet.
    if (this.#checkingVersion !== null || operation?.kind === 'starting') return;
    if (server.kind === 'absent' || ['initdb', 'cloning', 'rewinding'].includes(operation?.kind ?? '')) {
      this.#synced = null;
      this.#checkedVersion = null;
      return;
    }
    if (performance.now() < (this.#failure?.retryAtMs ?? 0)) return;
    const version = state.access?.version ?? 0;
    this.#checkingVersion = version;
    await this.#syncFile(state, server.kind === 'primary' || server.kind === 'replica').catch((error: Error) =>
      this.#recordFailure(error),
    );
    this.#checkingVersion = null;
    if (version !== this.#checkedVersion || this.#isWriting) this.#onChange();
    this.#checkedVersion = version;
    this.#isWriting = false;
  }

  /** Returns why this member's pg_hba.conf does not hold what an operator would expect, or null. */
  describeProblem({ state, members }: AgentView, { server, hbaDigest }: MemberReport): string | null {
    if (this.#failure !== null) return `pg_hba.conf could not be updated (${this.#failure.message})`;
    if (typeof state.access?.text === 'string')
      return this.#hasIgnoredEdits
        ? "pg_hba.conf was edited, but the cluster's access rules override it"
        : this.#privileged.problem;
    const onPrimary = state.rule === null ? undefined : members[state.rule.primary]?.report.hbaDigest;
    const differs = server.kind === 'replica' && onPrimary && hbaDigest && onPrimary !== hbaDigest;
    return differs ? 'The primary has other lines in pg_hba.conf' : null;
  }

  async #syncFile({ access }: ClusterState, isRunning: boolean): Promise<void> {
    const { spec } = this.#server;
    if (this.#needsReload && this.#server.pid !== null) this.#server.reload();
    this.#needsReload = false;
    await this.#privileged.update(access?.text ?? null, isRunning);
    const roles = this.#privileged.json;
    const text = await readIfExists(spec.paths.hbaFile);
    const version = access?.version ?? 0;
    // A missing file is restored with the rules of Understudy's own roles, before the server starts.
    if (text === '') return;
    if (
      this.#failure === null &&
      text === this.#synced?.text &&
      version === this.#synced.version &&
      roles === this.#synced.roles
    )
      return;
    const hasTls = spec.settings.tlsDirectory !== null;
    const wanted =
      access === undefined
        ? text
        : withManagedHbaRules(
            withAccessBlock(text, access, hasTls, this.#privileged.roles, this.#ignoresLocalRules),
            spec,
          );
    if (wanted !== text) return await this.#write(wanted);
    // The previous agent may have ended between writing the file and the reload.
    if (this.#synced === null && access !== undefined && this.#server.pid !== null) this.#server.reload();
    this.#failure = null;
    this.#synced = { text, version, roles, digest: digestOtherLines(text) };
    this.#hasIgnoredEdits = hasIgnoredEdits(text);
    this.#onChange();
  }

  async #write(text: string): Promise<void> {
    this.#isWriting = true;
    await rewriteFileAtomically(this.#server.spec.paths.hbaFile, text);
    this.#needsReload = true;
    this.#failure = null;
  }

  #recordFailure({ message }: Error): void {
    this.#failure = { message, retryAtMs: performance.now() + RETRY_MS };
  }
}
