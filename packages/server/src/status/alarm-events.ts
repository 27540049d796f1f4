// Makes all events of alarms, by comparing the alarms in the status with those that are open in the event log.
//
// On several machines, each member does so for its own status and its own log, and sends these events to nobody. Every
// log therefore has one beginning and one end, whichever member, proxy or etcd node is away.

import type { EventKind, UnsavedEvent } from '@understudy/core/cluster';
import { findAlarm } from '@understudy/core/failover';
import { monotonicMs } from '@understudy/os';
import type { StatusDocument } from '../api/types.ts';
import {
  type AlarmEnding,
  findAlarmEnding,
  formatAlarmEnding,
  isRouterAway,
  type LoggedAlarm,
} from './alarm-endings.ts';
import { describeAlarm, listOtherAlarms, listStorageAlarms } from './alarms.ts';
import type { EventLog } from './event-log.ts';
import { type OpenAlarm, OpenAlarms } from './open-alarms.ts';
import { buildStatusDocument } from './status.ts';
import type { StatusInputs } from './status-inputs.ts';

const CHECK_INTERVAL_MS = 1000;
/** The interval while no alarm is open. */
const IDLE_INTERVAL_MS = 5000;
/** How long an alarm that has left the status stays open while its outcome is not known. */
const MAX_DOUBT_MS = 30_000;
/** A restarted process has forgotten its alarms, and gets this long to find them again. */
const REDISCOVERY_MS = 15_000;
const LATE_REDISCOVERY_MS = 90_000;
/** The last report from before a restart can stay in the status for this long. */
const STALE_REPORT_MS = 5000;
const RESTARTS: ReadonlySet<EventKind> = new Set(['agent-started', 'server-started']);

type Log = Pick<EventLog, 'eventsAfter' | 'subscribe' | 'appendWithoutBroadcast'>;

export class AlarmEvents {
  readonly #log: Log;
  readonly #readInputs: () => StatusInputs;
  readonly #now: () => number;
  readonly #open = new OpenAlarms<LoggedAlarm>();
  /** The last restart on each member. Null stands for this process, which affects all members. */
  readonly #restartsAtMs = new Map<string | null, number>();
  #routerAwayAtMs = Number.NEGATIVE_INFINITY;
  #timer: NodeJS.Timeout | undefined;
  #unsubscribe: (() => void) | null = null;

  constructor(log: Log, readInputs: () => StatusInputs, now: () => number = monotonicMs) {
    this.#log = log;
    this.#readInputs = readInputs;
    this.#now = now;
  }

  /** Takes over the alarms that an earlier process has left open, and checks regularly until `stop`. */
  start(): void {
    const nowMs = this.#now();
    const left = new Map<string, LoggedAlarm>();
    for (const event of this.#log.eventsAfter(0, Number.POSITIVE_INFINITY)) {
      if (event.kind === 'alarm') left.set(identify(toLoggedAlarm(event)), toLoggedAlarm(event));
      if (event.kind === 'alarm-cleared') left.delete(identify(toLoggedAlarm(event)));
    }
    for (const [key, alarm] of left) this.#open.see(key, alarm, nowMs);
    this.#restartsAtMs.set(null, nowMs);
    this.#unsubscribe = this.#log.subscribe(({ kind, member }) => {
      if (RESTARTS.has(kind)) this.#restartsAtMs.set(member, this.#now());
    });
    this.#schedule();
  }

  stop(): void {
    clearTimeout(this.#timer);
    this.#unsubscribe?.();
    this.#unsubscribe = null;
  }

  #schedule(): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(
      () => this.check(),
      this.#open.all.length > 0 ? CHECK_INTERVAL_MS : IDLE_INTERVAL_MS,
    ).unref();
  }

  /** Appends the events that are due. Does nothing before `start` and after `stop`. */
  check(): void {
    if (this.#unsubscribe === null) return;
    const inputs = this.#readInputs();
    const status = buildStatusDocument(inputs);
    const { members, rule } = inputs.state;
    const nowMs = this.#now();
    if (isRouterAway(inputs)) this.#routerAwayAtMs = nowMs;
    const raised = [...listStorageAlarms(inputs), ...listOtherAlarms(inputs, status.members)];
    for (const each of raised) {
      const { code, member } = each;
      const details = { ...each.details, member, wasLeader: member === rule?.primary };
      const alarm = { code, member: members[member] ? member : null, term: rule?.term ?? null, details };
      if (this.#open.see(identify(alarm), alarm, nowMs))
        this.#append('alarm', alarm, describeAlarm(inputs, each, raised));
    }
    for (const gone of this.#open.listGone(nowMs)) {
      const ending = this.#findEnding(gone, inputs, status, nowMs);
      if (ending === null) continue;
      this.#open.end(gone.key, nowMs);
      const alarm = {
        ...gone.alarm,
        term: rule?.term ?? null,
        details: { ...gone.alarm.details, ending: ending.kind },
      };
      this.#append('alarm-cleared', alarm, formatAlarmEnding(gone.alarm, ending));
    }
    this.#schedule();
  }

  /** Returns null while the alarm may still return, or its outcome may still become known. */
  #findEnding(
    { alarm, seenAtMs }: OpenAlarm<LoggedAlarm>,
    inputs: StatusInputs,
    status: StatusDocument,
    nowMs: number,
  ): AlarmEnding | null {
    const { source, isFoundLate } = findAlarm(alarm.code);
    const restartAtMs = Math.max(
      ...[null, alarm.member].flatMap(id => this.#restartsAtMs.get(id) ?? []),
      ...(source === 'router' ? [this.#routerAwayAtMs] : []),
    );
    const mayBeForgotten = seenAtMs < restartAtMs + STALE_REPORT_MS;
    const successor = this.#open.all.find(
      other => other.beganAtMs > seenAtMs && other.seenAtMs === nowMs && haveSameSubject(alarm, other.alarm),
    );
    const ending = findAlarmEnding(alarm, inputs, status);
    if (ending.kind === 'unchecked') {
      if (successor && findAlarm(successor.alarm.code).source === source)
        return { kind: 'superseded', by: successor.alarm };
      return nowMs - seenAtMs < MAX_DOUBT_MS ? null : ending;
    }
    if (mayBeForgotten && nowMs - restartAtMs < (isFoundLate ? LATE_REDISCOVERY_MS : REDISCOVERY_MS)) return null;
    if (successor) return { kind: 'superseded', by: successor.alarm };
    return mayBeForgotten && isFoundLate && ending.kind === 'cleared'
      ? { kind: 'unchecked', because: 'a restart has reset its check' }
      : ending;
  }

  #append(kind: EventKind, { code, member, term, details }: LoggedAlarm, message: string): void {
    this.#log.appendWithoutBroadcast({ kind, member, term, message, atMs: Date.now(), inputs: { ...details, code } });
  }
}

function toLoggedAlarm({ member, term, inputs }: UnsavedEvent): LoggedAlarm {
  return { code: String(inputs['code']), member, term, details: { member, ...inputs } };
}

/**
 * Returns the same key for two alarms if their problem is about the same servers and routers. Several agents may raise
 * an alarm about the primary, and the archive's alarm moves with the primary.
 */
function identify({ code, details }: LoggedAlarm): string {
  const { problem } = findAlarm(code);
  return [code, ...['member', 'router'].map(name => (problem.includes(`{${name}}`) ? details[name] : ''))].join(' ');
}

/** Returns the key that an alarm's beginning and its end share. */
export const identifyAlarmEvent = (event: UnsavedEvent): string => identify(toLoggedAlarm(event));

function haveSameSubject(first: LoggedAlarm, second: LoggedAlarm): boolean {
  const isAboutLeader = ({ code }: LoggedAlarm): boolean => findAlarm(code).subject === 'leader';
  return (isAboutLeader(first) && isAboutLeader(second)) || first.details['member'] === second.details['member'];
}
