// Emits cluster events for whatever has changed from one iteration of the agent's loop to the next.

import {
  type EventKind,
  getElapsedMs,
  type MemberId,
  type MemberReport,
  type ServerReport,
  type UnsavedEvent,
} from '@understudy/core/cluster';
import { AGENT_ALARMS, type AgentAlarmCode, type AgentDecision, type AlarmDetails } from '@understudy/core/failover';

type EmitEvent = (kind: EventKind, message: string, inputs?: UnsavedEvent['inputs']) => void;

/** Emits an event when the state of the server or its disk has changed, and keeps the alarms for the report. */
export class TransitionEventEmitter {
  readonly #member: MemberId;
  readonly #emit: EmitEvent;
  #serverKind: ServerReport['kind'] | null = null;
  #wasDown = false;
  #hasDiskSpace = true;
  #alarms: ReadonlyMap<AgentAlarmCode, AlarmDetails> = new Map();

  constructor(member: MemberId, emit: EmitEvent) {
    this.#member = member;
    this.#emit = emit;
  }

  /** The alarms that are currently raised, for the member's report. */
  get reportFields(): Pick<MemberReport, 'alarms' | 'alarmDetails'> {
    const alarms = [...this.#alarms.keys()];
    return alarms.length === 0 ? { alarms } : { alarms, alarmDetails: Object.fromEntries(this.#alarms) };
  }

  /**
   * Emits an event when the server's disk starts to fail or the server stops responding, when that ends, and when the
   * server has finished starting. `hasResponded` is true once PostgreSQL has answered the agent's status query.
   */
  updateServerState(server: ServerReport, hasResponded: boolean): void {
    const previousKind = this.#serverKind;
    this.#serverKind = server.kind;
    const member = this.#member;
    if (server.kind === 'starting' || server.kind === 'stopped') this.#wasDown = true;
    const isRunning = server.kind === 'primary' || server.kind === 'replica';
    if (isRunning && !this.#wasDown && (previousKind === 'unresponsive' || previousKind === 'failing')) {
      const news = previousKind === 'failing' ? 'can write to its disk' : 'answers';
      this.#emit('server-recovered', `PostgreSQL on ${member} ${news} again.`);
    }
    if (this.#wasDown && hasResponded && isRunning) {
      this.#wasDown = false;
      this.#emit(
        'server-started',
        `PostgreSQL on ${member} has started, as ${server.kind === 'primary' ? 'the primary' : 'a replica'}.`,
      );
    }
    if (previousKind === server.kind) return;
    if (server.kind === 'failing')
      this.#emit('server-failing', `The ${server.was} ${member} cannot write to its disk: fsync fails or hangs.`, {
        fault: server.fault,
        was: server.was,
      });
    // A server that refuses logins has an alarm instead.
    if (server.kind === 'unresponsive' && !server.refusal)
      this.#emit('server-unresponsive', `PostgreSQL on the ${server.was} ${member} is running, but does not answer.`, {
        forMs: getElapsedMs(server),
        was: server.was,
      });
  }

  /** Emits an event when the disk becomes full or has free space again. Returns true in the latter case. */
  updateDiskSpace(hasDiskSpace: boolean): boolean {
    const hasChanged = hasDiskSpace !== this.#hasDiskSpace;
    this.#hasDiskSpace = hasDiskSpace;
    if (hasChanged && !hasDiskSpace)
      this.#emit('server-failing', `The disk of ${this.#member} is full.`, { fault: 'disk-full' });
    if (hasChanged && hasDiskSpace) this.#emit('server-recovered', `The disk of ${this.#member} has free space again.`);
    return hasChanged && hasDiskSpace;
  }

  /** Takes the alarms from the decisions. `failure` is why the last start or rebuild failed. */
  updateAlarms(decisions: readonly AgentDecision[], failure: string | null): void {
    const alarms = new Map<AgentAlarmCode, AlarmDetails>();
    for (const { action, inputs } of decisions) {
      if (action.kind !== 'alarm') continue;
      const { code } = action;
      alarms.set(code, { ...inputs, member: this.#member, ...(AGENT_ALARMS[code].isRetried && { why: failure }) });
    }
    // An attempt that has only just begun has not solved the problem.
    if (this.#serverKind === 'starting')
      for (const [code, details] of this.#alarms) if (AGENT_ALARMS[code].isRetried) alarms.set(code, details);
    this.#alarms = alarms;
  }
}
