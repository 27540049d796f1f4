// Decides which events a member sends to `notify.url`, and under which IDs. It does no I/O.
//
// Every member sees the same alarms and queues the same messages. A delivery is an event that reaches all members, and
// removes the message from their queues. So no member has to be chosen as the sender, or to be alive.

import { hash } from 'node:crypto';
import type { ClusterEvent, UnsavedEvent } from '@understudy/core/cluster';
import { identifyAlarmEvent } from './alarm-events.ts';

export interface Notification {
  readonly kind: 'alarm' | 'alarm-cleared' | 'primary-changed';
  /** The alarm, or the change of primary, that the message is about. */
  readonly subject: string;
  readonly event: ClusterEvent;
  /** By this process's clock. */
  readonly queuedAtMs: number;
}

export const MAX_QUEUED = 100;
const MAX_SUBJECTS = 1000;

export class NotificationQueue {
  /** Oldest first. */
  readonly pending: Notification[] = [];
  /** The last delivery of each subject, the oldest subject first. */
  readonly #delivered = new Map<string, { readonly kind: string; readonly id: string }>();

  /** Queues what an earlier process may not have sent: the beginning of each open alarm, and each end that is owed. */
  resume(events: readonly ClusterEvent[], nowMs: number): void {
    for (const event of events) if (event.kind === 'notified') this.add(event, nowMs);
    const alarms = events.filter(({ kind }) => kind === 'alarm' || kind === 'alarm-cleared');
    for (const [subject, event] of new Map(alarms.map(each => [identifyAlarmEvent(each), each])))
      if (event.kind === 'alarm' || this.#delivered.has(subject)) this.add(event, nowMs);
  }

  /** Takes every event of the log. Beyond `MAX_QUEUED`, the oldest message is dropped. */
  add(event: ClusterEvent, nowMs: number): void {
    if (event.kind === 'notified') return this.#recordDelivery(event.inputs);
    const isAlarm = event.kind === 'alarm' || event.kind === 'alarm-cleared';
    if (!isAlarm && event.kind !== 'primary-established' && event.kind !== 'standby-leader-changed') return;
    const [kind, subject] = isAlarm
      ? [event.kind, identifyAlarmEvent(event)]
      : ['primary-changed' as const, `${event.term} ${event.member}`];
    const last = this.pending.findLast(each => each.subject === subject) ?? this.#delivered.get(subject);
    if (last?.kind === kind) return;
    if (this.pending.push({ kind, subject, event, queuedAtMs: nowMs }) > MAX_QUEUED) this.pending.shift();
  }

  /** The ID is the same on every member and for every attempt, and another one when the alarm returns. */
  getId({ kind, subject }: Notification, cluster: string): string {
    return hash('sha256', JSON.stringify([cluster, subject, kind, this.#delivered.get(subject)?.id])).slice(0, 32);
  }

  #recordDelivery(inputs: UnsavedEvent['inputs']): void {
    const [subject, kind, id] = [String(inputs['subject']), String(inputs['kind']), String(inputs['id'])];
    // Two members may both have sent it.
    if (this.#delivered.get(subject)?.id === id) return;
    this.#delivered.delete(subject);
    this.#delivered.set(subject, { kind, id });
    if (this.#delivered.size > MAX_SUBJECTS) this.#delivered.delete(this.#delivered.keys().next().value!);
    const index = this.pending.findIndex(each => each.subject === subject && each.kind === kind);
    if (index >= 0) this.pending.splice(index, 1);
  }
}
