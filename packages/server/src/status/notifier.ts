// Sends alarms and changes of the primary to `notify.url`. Nothing waits for it.

import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import http, { type IncomingMessage } from 'node:http';
import { backoffMs, type MemberId, UnderstudyError } from '@understudy/core/cluster';
import { monotonicMs, WakeSignal } from '@understudy/os';
import { redactSecrets } from '../log/redact.ts';
import type { EventLog } from './event-log.ts';
import { type Notification, NotificationQueue } from './notification-queue.ts';

/** Each member waits this much longer than the one before it, which may need five seconds to notice an alarm. */
const TURN_MS = 10_000;
const REQUEST_TIMEOUT_MS = 10_000;
const [FIRST_RETRY_MS, MAX_RETRY_MS] = [1000, 60_000];
/** A message that the receiver refuses must not hold up the later ones for ever. */
const MAX_AGE_MS = 3_600_000;

export interface NotifierContext {
  readonly url: string | null;
  readonly cluster: string;
  /** Tells this cluster from others of its name. */
  readonly systemId: string | null;
  /** This member's place among the members, from 0. */
  readonly rank: number;
  readonly member: MemberId | null;
  readonly secrets: readonly string[];
}

interface Message {
  readonly id: string;
  readonly kind: Notification['kind'] | 'test';
  readonly code: string | null;
  readonly member: MemberId | null;
  readonly atMs: number;
  readonly message: string;
}

const TITLES: Readonly<Record<Message['kind'], string>> = {
  alarm: 'ALARM',
  'alarm-cleared': 'Alarm ended',
  'primary-changed': 'New primary',
  test: 'Test',
};

export class Notifier {
  readonly #log: Pick<EventLog, 'eventsAfter' | 'subscribe' | 'append' | 'appendWithoutBroadcast'>;
  readonly #readContext: () => NotifierContext;
  readonly #queue = new NotificationQueue();
  readonly #wake = new WakeSignal();
  readonly #stop = new AbortController();

  constructor(log: EventLog, readContext: () => NotifierContext) {
    this.#log = log;
    this.#readContext = readContext;
  }

  start(): void {
    this.#queue.resume(this.#log.eventsAfter(0, Number.POSITIVE_INFINITY), monotonicMs());
    const unsubscribe = this.#log.subscribe(event => {
      if (this.#readContext().url === null && event.kind !== 'notified') return;
      this.#queue.add(event, monotonicMs());
      this.#wake.notify();
    });
    void this.#run().finally(unsubscribe);
  }

  stop(): void {
    this.#stop.abort();
    this.#wake.notify();
  }

  /** Makes one attempt. Throws `notify-failed`. */
  async sendTest(): Promise<void> {
    const context = this.#readContext();
    if (context.url === null) throw new UnderstudyError('notify-failed', { why: 'notify.url is not set' });
    const message = 'Alarms and changes of the primary will arrive here.';
    const why = await this.#send(context, {
      id: randomUUID(),
      kind: 'test',
      code: null,
      member: context.member,
      atMs: Date.now(),
      message,
    });
    if (why !== null) throw new UnderstudyError('notify-failed', { why });
  }

  async #run(): Promise<void> {
    const { pending } = this.#queue;
    let [failures, retryAtMs] = [0, 0];
    while (!this.#stop.signal.aborted) {
      const context = this.#readContext();
      while (pending[0] && (context.url === null || monotonicMs() - pending[0].queuedAtMs > MAX_AGE_MS))
        pending.shift();
      const [next] = pending;
      const waitMs = next ? Math.max(next.queuedAtMs + context.rank * TURN_MS, retryAtMs) - monotonicMs() : MAX_AGE_MS;
      if (next === undefined || waitMs > 0) {
        await this.#wake.wait(waitMs);
        continue;
      }
      const { kind, subject, event } = next;
      const id = this.#queue.getId(next, `${context.cluster} ${context.systemId}`);
      const code = kind === 'primary-changed' ? null : String(event.inputs['code']);
      const why = await this.#send(context, {
        id,
        kind,
        code,
        member: event.member,
        atMs: event.atMs,
        message: event.message,
      });
      const base = { member: context.member, term: null, atMs: Date.now() };
      if (why === null)
        this.#log.append({
          ...base,
          kind: 'notified',
          message: `Sent to notify.url: ${TITLES[kind]}.`,
          inputs: { id, kind, subject },
        });
      else if (failures === 0 && !this.#stop.signal.aborted)
        this.#log.appendWithoutBroadcast({
          ...base,
          kind: 'action-failed',
          message: `A message to notify.url was not delivered, and is retried: ${why}.`,
          inputs: {},
        });
      retryAtMs = why === null ? 0 : monotonicMs() + backoffMs(failures, FIRST_RETRY_MS, MAX_RETRY_MS);
      failures = why === null ? 0 : failures + 1;
    }
  }

  /** Returns why the message was not delivered, or null. A webhook's URL is a secret, so no reason repeats it. */
  async #send({ url, cluster, secrets }: NotifierContext, { atMs, ...fields }: Message): Promise<string | null> {
    const message = redactSecrets(fields.message, secrets);
    // Chat programs read these three characters as markup, with which a table's name could call everybody.
    const text = `${TITLES[fields.kind]} (${cluster}): ${message}`
      .replaceAll('&', '&amp;')
      .replaceAll('<', '&lt;')
      .replaceAll('>', '&gt;');
    const timeout = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
    try {
      const { request, Agent } = new URL(url!).protocol === 'https:' ? await import('node:https') : http;
      const sent = request(url!, {
        method: 'POST',
        headers: { 'content-type': 'application/json', 'idempotency-key': fields.id, 'user-agent': 'understudy' },
        agent: new Agent({ proxyEnv: process.env }),
        signal: AbortSignal.any([timeout, this.#stop.signal]),
      }).end(JSON.stringify({ ...fields, cluster, at: new Date(atMs).toISOString(), message, text }));
      const [response] = (await once(sent, 'response')) as [IncomingMessage];
      sent.on('error', () => undefined).destroy();
      return Math.floor(response.statusCode! / 100) === 2
        ? null
        : `the receiver answered with the status ${response.statusCode}`;
    } catch (error) {
      return timeout.aborted
        ? `the receiver did not answer within ${REQUEST_TIMEOUT_MS / 1000} s`
        : `the connection failed (${(error as NodeJS.ErrnoException).code})`;
    }
  }
}
