import { expect, test } from 'vitest';
import type { RouterFailure } from '../../src/errors.ts';
import {
  type ClientActivity,
  ClientTimeoutEnforcer,
  type ClientWithTimeouts,
} from '../../src/frontend/client-timeouts.ts';
import { DEFAULT_ROUTER_OPTIONS } from '../../src/options.ts';

class Client implements ClientWithTimeouts {
  activity: ClientActivity = 'idle';
  requestCount = 0;
  readonly events: string[] = [];
  fail(failure: RouterFailure): void {
    this.events.push(failure.fields.code);
  }
  async cancel(): Promise<void> {
    this.events.push('cancel');
  }
}

function clientWithTimeouts(change: object): { client: Client; sweep: (nowMs: number) => void } {
  const client = new Client();
  const options = { ...DEFAULT_ROUTER_OPTIONS, router: { user: '', password: '', database: '' }, ...change };
  const timeouts = new ClientTimeoutEnforcer(options, () => [client]);
  return { client, sweep: nowMs => timeouts.sweep(nowMs) };
}

test('no client is affected when no timeout is set', () => {
  const { client, sweep } = clientWithTimeouts({});
  for (const activity of ['idle', 'in-transaction', 'active'] as const) {
    client.activity = activity;
    for (const nowMs of [0, 1e6, 1e9]) sweep(nowMs);
  }
  expect(client.events).toEqual([]);
});

test('an idle client is disconnected after the timeout, and a request restarts it', () => {
  const { client, sweep } = clientWithTimeouts({ idleTimeoutMs: 1000 });
  sweep(0);
  sweep(900);
  client.requestCount += 1;
  sweep(1100);
  sweep(2000);
  expect(client.events).toEqual([]);
  sweep(2100);
  expect(client.events).toEqual(['57P05']);
});

test('an open transaction has its own idle timeout', () => {
  const { client, sweep } = clientWithTimeouts({ idleTimeoutMs: 100, idleInTransactionTimeoutMs: 1000 });
  client.activity = 'in-transaction';
  sweep(0);
  sweep(999);
  expect(client.events).toEqual([]);
  sweep(1000);
  expect(client.events).toEqual(['25P03']);
});

test('a statement is cancelled after the query timeout, and again while it keeps running', () => {
  const { client, sweep } = clientWithTimeouts({ queryTimeoutMs: 1000 });
  client.activity = 'active';
  client.requestCount = 1;
  for (const nowMs of [0, 999, 1000, 1500, 2000]) sweep(nowMs);
  expect(client.events).toEqual(['cancel', 'cancel']);
});
