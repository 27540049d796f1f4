// Turns changes between two iterations of the agent's loop into cluster events.

import type { EventDraft, EventKind, MemberId, ServerReport } from '@understudy/core/cluster';
import type { Decision } from '@understudy/core/failover';

type Say = (kind: EventKind, message: string, inputs?: EventDraft['inputs']) => void;

/** Emits an event when the server's state, the disk state or the set of alarms differs from the previous iteration. */
export class Announcements {
  readonly #member: MemberId;
  readonly #say: Say;
  #serverKind: ServerReport['kind'] | null = null;
  #hasRoom = true;
  #alarms: readonly string[] = [];

  constructor(member: MemberId, say: Say) {
    this.#member = member;
    this.#say = say;
  }

  /** Codes of the alarms that are currently raised. */
  get alarms(): readonly string[] {
    return this.#alarms;
  }

  /** Emits the server state changes that no other component reports. `isObserved` is true once the server has responded to an observation. */
  noteServer(server: ServerReport, isObserved: boolean): void {
    const before = this.#serverKind;
    this.#serverKind = server.kind;
    if (before === server.kind) return;
    const member = this.#member;
    if (server.kind === 'failing')
      this.#say('server-failing', `The disk of ${member} cannot be written to (fsync fails).`, { fault: server.fault, was: server.was });
    if (server.kind === 'unresponsive')
      this.#say('server-unresponsive', `PostgreSQL on ${member} does not answer.`, { forMs: server.forMs, was: server.was });
    const isOpen = (server.kind === 'primary' || server.kind === 'replica') && isObserved;
    if (before === 'starting' && isOpen) this.#say('server-started', `PostgreSQL on ${member} accepts connections, as a ${server.kind}.`);
  }

  /** Emits an event when the disk becomes full. Returns true if it was full and now has free space again. */
  noteRoom(hasRoom: boolean): boolean {
    const isNews = hasRoom !== this.#hasRoom;
    this.#hasRoom = hasRoom;
    if (isNews && !hasRoom) this.#say('server-failing', `The disk of ${this.#member} is full.`, { fault: 'disk-full' });
    return isNews && hasRoom;
  }

  noteAlarms(decisions: readonly Decision[]): void {
    const alarms = decisions.flatMap(({ action }) => (action.kind === 'alarm' ? [action.code] : []));
    for (const { action, reason, inputs } of decisions) {
      if (action.kind === 'alarm' && !this.#alarms.includes(action.code)) this.#say('alarm', reason, { ...inputs, code: action.code });
    }
    for (const code of this.#alarms) if (!alarms.includes(code)) this.#say('alarm-cleared', `No longer: ${code}.`, { code });
    this.#alarms = alarms;
  }
}
