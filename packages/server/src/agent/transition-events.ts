// Emits cluster events for whatever has changed from one iteration of the agent's loop to the next.

import type { EventKind, MemberId, ServerReport, UnsavedEvent } from '@understudy/core/cluster';
import type { AgentDecision } from '@understudy/core/failover';

type EmitEvent = (kind: EventKind, message: string, inputs?: UnsavedEvent['inputs']) => void;

/** Emits an event when the server's state, the disk state or the set of alarms differs from the previous iteration. */
export class TransitionEventEmitter {
  readonly #member: MemberId;
  readonly #emit: EmitEvent;
  #serverKind: ServerReport['kind'] | null = null;
  #hasDiskSpace = true;
  #alarms: readonly string[] = [];

  constructor(member: MemberId, emit: EmitEvent) {
    this.#member = member;
    this.#emit = emit;
  }

  /** Codes of the alarms that are currently raised. */
  get alarms(): readonly string[] {
    return this.#alarms;
  }

  /**
   * Emits an event when the server's disk starts to fail, when the server stops responding, or when it has finished
   * starting. This method ignores all other changes of the server's state. `hasResponded` is true once PostgreSQL has
   * answered the agent's status query.
   */
  updateServerState(server: ServerReport, hasResponded: boolean): void {
    const previousKind = this.#serverKind;
    this.#serverKind = server.kind;
    if (previousKind === server.kind) return;
    const member = this.#member;
    if (server.kind === 'failing')
      this.#emit('server-failing', `The disk of ${member} cannot be written to (fsync fails).`, {
        fault: server.fault,
        was: server.was,
      });
    if (server.kind === 'unresponsive')
      this.#emit('server-unresponsive', `PostgreSQL on ${member} does not answer.`, {
        forMs: server.forMs,
        was: server.was,
      });
    const acceptsConnections = (server.kind === 'primary' || server.kind === 'replica') && hasResponded;
    if (previousKind === 'starting' && acceptsConnections)
      this.#emit('server-started', `PostgreSQL on ${member} accepts connections, as a ${server.kind}.`);
  }

  /** Emits an event when the disk becomes full. Returns true if the disk was full and now has free space again. */
  updateDiskSpace(hasDiskSpace: boolean): boolean {
    const hasChanged = hasDiskSpace !== this.#hasDiskSpace;
    this.#hasDiskSpace = hasDiskSpace;
    if (hasChanged && !hasDiskSpace)
      this.#emit('server-failing', `The disk of ${this.#member} is full.`, { fault: 'disk-full' });
    return hasChanged && hasDiskSpace;
  }

  updateAlarms(decisions: readonly AgentDecision[]): void {
    const alarms = decisions.flatMap(({ action }) => (action.kind === 'alarm' ? [action.code] : []));
    for (const { action, reason, inputs } of decisions) {
      if (action.kind === 'alarm' && !this.#alarms.includes(action.code))
        this.#emit('alarm', reason, { ...inputs, code: action.code });
    }
    for (const code of this.#alarms)
      if (!alarms.includes(code)) this.#emit('alarm-cleared', `No longer: ${code}.`, { code });
    this.#alarms = alarms;
  }
}
