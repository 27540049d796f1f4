// Coordinates the agent's background work apart from failover: restoring managed objects, and checking for corruption, collation changes and shared tablespaces.

import type { ClusterState, EventDraft, EventKind, Finding, MemberId, MemberReport } from '@understudy/core/cluster';
import type { View } from '@understudy/core/failover';
import type { PostgresServer } from '../postgres/index.ts';
import { CollationWatch } from './collation-watch.ts';
import { DamageWatch } from './damage-watch.ts';
import { Findings } from './findings.ts';
import { OwnGround } from './own-ground.ts';
import { TablespaceWatch } from './tablespace-watch.ts';

/** If the agent's login has been refused for this long, further WAL replay is not expected to fix it. */
const BLIND_MS = 10_000;
/** A new primary usually opens within this time. */
const OPENING_MS = 1000;

interface CarePorts {
  readonly server: PostgresServer;
  readonly now: () => number;
  /** Clock for tasks that can be postponed while the cluster is idle. */
  readonly choreTime: () => number;
  readonly say: (kind: EventKind, message: string, inputs?: EventDraft['inputs']) => void;
  readonly log: (line: string) => void;
}

/** Keeps the managed objects on the local server in place, and checks that its data is intact and not shared with another member. Problems that it cannot repair go into the member's report. */
export class ServerCare {
  readonly #ports: CarePorts;
  readonly #findings: Findings;
  readonly #ground: OwnGround;
  readonly #damage: DamageWatch;
  readonly #collations: CollationWatch;
  readonly #tablespaces: TablespaceWatch;
  #isDamaged = false;
  /** True if this server may have written to another member's tablespace files. */
  #isShared = false;
  #blindSinceMs: number | null = null;
  #leadsSinceMs: number | null = null;
  #isOpen = false;
  #isCopied = false;

  constructor(ports: CarePorts) {
    const { server, now, choreTime, say } = ports;
    this.#ports = ports;
    this.#findings = new Findings(now, say);
    this.#ground = new OwnGround(server, choreTime, what => say('objects-restored', `Restored what Understudy needs: ${what.join('; ')}.`));
    this.#damage = new DamageWatch(server, now, choreTime);
    this.#collations = new CollationWatch(server, choreTime);
    this.#tablespaces = new TablespaceWatch(server, ({ location }, outcome) => {
      this.#isShared ||= outcome === 'shared-files';
      say('decision', `The tablespace in ${location} has its own directory here, because another member runs on the same machine.`);
    });
  }

  /** True if only a new clone can repair this member. */
  get isDamaged(): boolean {
    return this.#isDamaged;
  }

  /** The fields for the member's report. Empty if there are no problems. */
  get report(): Pick<MemberReport, 'findings' | 'isDamaged'> {
    const findings: readonly Finding[] = this.#findings.all;
    return { ...(findings.length === 0 ? {} : { findings }), ...(this.#isDamaged ? { isDamaged: true as const } : {}) };
  }

  /**
   * Records the server's error message for a refused login, or null if the agent can log in.
   *
   * `isLockedOut` means that the login has been refused since the server started. Such a replica cannot recover: the fix is on the primary and could only arrive by streaming, which the agent cannot start without logging in.
   */
  noteRefusal(words: string | null, isBlind: boolean): void {
    this.#findings.note('login-refused', words);
    if (words === null || !isBlind) this.#blindSinceMs = null;
    else this.#blindSinceMs ??= this.#ports.now();
  }

  /** Makes the next iteration reconcile the managed objects, because their desired state has changed. */
  hasten(): void {
    this.#ground.hasten();
  }

  /** Must be called before a clean shutdown of the server. */
  async settle(): Promise<void> {
    if (this.#isOpen) await this.#ground.settle();
  }

  /** Must be called in every iteration of the agent's loop. All work runs in the background. `isOpen` is true if this member is the primary and can acknowledge writes. */
  round(view: View, report: MemberReport, isOpen: boolean): void {
    this.#isOpen = isOpen;
    const leads = view.state.rule?.primary === view.self && report.server.kind === 'primary' && !view.state.standby;
    this.#leadsSinceMs = leads ? (this.#leadsSinceMs ?? this.#ports.now()) : null;
    // Leave a new primary alone while it opens. If that takes long, a change to the replication role may be locking its replicas out, so reconcile anyway.
    const mayWrite = isOpen || (this.#leadsSinceMs !== null && this.#ports.now() - this.#leadsSinceMs > OPENING_MS);
    if (!view.local.busy && view.state.paused === null && view.state.released === undefined) this.#keepGround(mayWrite);
    this.#lookAtData(view, report);
  }

  #keepGround(mayWrite: boolean): void {
    void this.#ground.round(mayWrite).then(words => {
      if (words !== undefined) this.#findings.note('own-objects-lost', words);
    });
  }

  /** Runs the data checks. A corrupt replica is cloned again. On the primary, or while there is no primary, an operator must decide. */
  #lookAtData({ state, self }: View, { server, operation }: MemberReport): void {
    this.#isCopied = operation?.kind === 'cloning' || operation?.kind === 'rewinding';
    if (this.#isCopied) {
      this.#isShared = false;
      this.#isDamaged = false;
      this.#blindSinceMs = null;
      this.#tablespaces.keep(false);
      return;
    }
    this.#tablespaces.keep(server.kind === 'replica' && !isAlone(state, self));
    const leads = state.rule?.primary === self;
    void this.#collations.round().then(words => {
      if (words !== undefined) this.#findings.note('collation-changed', words);
    });
    void this.#damage.round(leads ? 'primary' : 'replica').then(
      words => {
        // A result from before a clone or rewind began does not apply to the new data.
        if (words !== undefined && !this.#isCopied) this.#noteDamage(words, leads);
      },
      (error: Error) => this.#ports.log(`looking for damage: ${error.message}`),
    );
  }

  #noteDamage(words: string | null, leads: boolean): void {
    this.#findings.note('primary-damaged', leads ? words : null);
    this.#findings.note('replica-damaged', leads ? null : words);
    this.#findings.note('tablespace-shared', this.#isShared && !leads ? 'Its tablespace was that of another member' : null);
    const isBlind = this.#blindSinceMs !== null && this.#ports.now() - this.#blindSinceMs > BLIND_MS;
    this.#isDamaged = !leads && (words !== null || this.#isShared || isBlind);
  }
}

/** True if no other member runs on this member's host. */
export function isAlone({ members }: Pick<ClusterState, 'members'>, self: MemberId): boolean {
  return Object.values(members).every(({ id, host }) => id === self || host !== members[self]?.host);
}
