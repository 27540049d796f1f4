import type { ClusterState, EventDraft, EventKind, Finding, MemberId, MemberReport } from '@understudy/core/cluster';
import type { View } from '@understudy/core/failover';
import type { PostgresServer } from '../postgres/index.ts';
import { CollationWatch } from './collation-watch.ts';
import { DamageWatch } from './damage-watch.ts';
import { Findings } from './findings.ts';
import { OwnGround } from './own-ground.ts';
import { TablespaceWatch } from './tablespace-watch.ts';

/** A login that is refused for so long is not let in by what is replayed meanwhile. */
const BLIND_MS = 10_000;
/** A new primary is open within this time, mostly. */
const OPENING_MS = 1000;

interface CarePorts {
  readonly server: PostgresServer;
  readonly now: () => number;
  /** The clock for what can wait while the cluster is at rest. */
  readonly choreTime: () => number;
  readonly say: (kind: EventKind, message: string, inputs?: EventDraft['inputs']) => void;
  readonly log: (line: string) => void;
}

/** What an agent sees to on its own server beside failover: that Understudy finds there what it needs, and that the data is whole and its own. What it cannot mend itself is told as findings. */
export class ServerCare {
  readonly #ports: CarePorts;
  readonly #findings: Findings;
  readonly #ground: OwnGround;
  readonly #damage: DamageWatch;
  readonly #collations: CollationWatch;
  readonly #tablespaces: TablespaceWatch;
  #isDamaged = false;
  /** It may have written files of another member. */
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

  /** Only a new copy of the data helps. */
  get isDamaged(): boolean {
    return this.#isDamaged;
  }

  /** The part of a member's report that tells of it; nothing where all is well. */
  get report(): Pick<MemberReport, 'findings' | 'isDamaged'> {
    const findings: readonly Finding[] = this.#findings.all;
    return { ...(findings.length === 0 ? {} : { findings }), ...(this.#isDamaged ? { isDamaged: true as const } : {}) };
  }

  /**
   * Why the server refuses to be looked at, in its own words; null: it does not. `isBlind`: it has done so since it was started. That of a replica is no use then: what would let its agent in is on
   * the primary, and reaches it only by a stream that nobody can order it to begin.
   */
  noteRefusal(words: string | null, isBlind: boolean): void {
    this.#findings.note('login-refused', words);
    if (words === null || !isBlind) this.#blindSinceMs = null;
    else this.#blindSinceMs ??= this.#ports.now();
  }

  /** What Understudy needs there has changed: it is seen to in the next round. */
  hasten(): void {
    this.#ground.hasten();
  }

  /** To be called before the server is stopped in good order. */
  async settle(): Promise<void> {
    if (this.#isOpen) await this.#ground.settle();
  }

  /** To be called at each round of the agent; nothing here is waited for. `isOpen`: this member leads, and its writes are acknowledged. */
  round(view: View, report: MemberReport, isOpen: boolean): void {
    this.#isOpen = isOpen;
    const leads = view.state.rule?.primary === view.self && report.server.kind === 'primary' && !view.state.standby;
    this.#leadsSinceMs = leads ? (this.#leadsSinceMs ?? this.#ports.now()) : null;
    // A new primary is left alone while it opens; when that takes long, its replicas may be refused by what somebody did to their role.
    const mayWrite = isOpen || (this.#leadsSinceMs !== null && this.#ports.now() - this.#leadsSinceMs > OPENING_MS);
    if (!view.local.busy && view.state.paused === null && view.state.released === undefined) this.#keepGround(mayWrite);
    this.#lookAtData(view, report);
  }

  #keepGround(mayWrite: boolean): void {
    void this.#ground.round(mayWrite).then(words => {
      if (words !== undefined) this.#findings.note('own-objects-lost', words);
    });
  }

  /** What is damaged on a replica is replaced; on the primary, or where nobody leads, a person decides. */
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
        // What was seen before a new copy was begun tells nothing of that.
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

/** No other member is on this machine. */
export function isAlone({ members }: Pick<ClusterState, 'members'>, self: MemberId): boolean {
  return Object.values(members).every(({ id, host }) => id === self || host !== members[self]?.host);
}
