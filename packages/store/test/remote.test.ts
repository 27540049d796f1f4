import { fork } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, onTestFinished, test } from 'vitest';
import { until } from '../../../test/support/wait.ts';
import { EmbeddedStore } from '../src/embedded.ts';
import { type IpcLink, openChannel, type StoreRequest } from '../src/link.ts';
import { createLinkToChild } from '../src/process-link.ts';
import { RemoteStore } from '../src/remote.ts';
import { serveStore } from '../src/serve.ts';
import { RecordingListener, testStoreContract } from './contract.ts';
import { createLinkPair, makeReport, testDirectory, threeMembers } from './fixture.ts';

const embedded = (): Promise<EmbeddedStore> =>
  EmbeddedStore.create(join(testDirectory(), 'state.json'), threeMembers());

describe('the remote store', () => {
  testStoreContract(async () => {
    const [clientEnd, serverEnd] = createLinkPair();
    serveStore(await embedded(), serverEnd);
    return new RemoteStore(clientEnd);
  });

  test("two clients see each other's updates", async () => {
    const store = await embedded();
    const remotes = [1, 2].map(() => {
      const [clientEnd, serverEnd] = createLinkPair();
      serveStore(store, serverEnd);
      return new RemoteStore(clientEnd);
    });
    const recorder = new RecordingListener();
    remotes[1]!.watch(recorder);
    await remotes[0]!.publishReport(makeReport('n1'));
    await remotes[0]!.compareAndSwap(1, { ...threeMembers(), paused: { atMs: 1 } });
    await until(
      'an update from the other store',
      () => recorder.reports.length === 1 && recorder.states.at(-1)?.revision === 2,
    );
    expect((await remotes[1]!.compareAndSwap(1, threeMembers())).kind).toBe('conflict');
  });

  test('passes on errors from the served store', async () => {
    const store = await embedded();
    const [clientEnd, serverEnd] = createLinkPair();
    serveStore(store, serverEnd);
    const remote = new RemoteStore(clientEnd);
    await store.close();
    await expect(remote.compareAndSwap(1, threeMembers())).rejects.toThrow('the store is closed');
    expect((await remote.read()).revision).toBe(1);
  });

  test('rejects pending and later requests when the link closes', async () => {
    const ends = createLinkPair();
    const remote = new RemoteStore(ends[0]);
    const unanswered = [
      remote.read(),
      remote.compareAndSwap(1, threeMembers()),
      remote.publishReport(makeReport('n1')),
    ];
    const settled = Promise.allSettled(unanswered);
    ends.close();
    expect((await settled).map(({ status }) => status)).toEqual(['rejected', 'rejected', 'rejected']);
    await expect(remote.read()).rejects.toThrow('closed');
  });

  test('limits the number of pending requests', async () => {
    const sent: unknown[] = [];
    const silent: IpcLink = {
      send: message => sent.push(message),
      onMessage: () => undefined,
      onClose: () => undefined,
    };
    const remote = new RemoteStore(silent);
    const all = Array.from({ length: 300 }, () => remote.publishReport(makeReport('n1')));
    const refused = Promise.allSettled(all.slice(256));
    expect((await refused).every(({ status }) => status === 'rejected')).toBe(true);
    expect(sent).toHaveLength(256);
    const rest = Promise.allSettled(all.slice(0, 256));
    await remote.close();
    await rest;
  });
});

describe('serveStore', () => {
  test('stops forwarding updates when the link closes', async () => {
    const store = await embedded();
    const sent: unknown[] = [];
    let close = (): void => undefined;
    const serverEnd: IpcLink = {
      send: (message, onSent) => {
        sent.push(message);
        if (onSent) setImmediate(onSent);
      },
      onMessage: () => undefined,
      onClose: listener => {
        close = listener;
      },
    };
    serveStore(store, serverEnd);
    expect(sent).toHaveLength(1);
    close();
    await store.publishReport(makeReport('n1'));
    await new Promise(resolve => setImmediate(resolve));
    expect(sent).toHaveLength(1);
  });

  test('buffers only the latest updates for a process that does not read', async () => {
    const script = join(testDirectory(), 'deaf.cjs');
    writeFileSync(script, `process.send('up'); setInterval(() => undefined, 1000);`);
    const child = fork(script, { serialization: 'advanced', stdio: 'ignore', execArgv: [] });
    onTestFinished(() => void child.kill('SIGKILL'));
    await new Promise(resolve => child.once('message', resolve));
    child.kill('SIGSTOP');
    const wire = createLinkToChild(child);
    let unsent = 0;
    let maxUnsent = 0;
    const counted: IpcLink = {
      ...wire,
      send: (message, onSent) => {
        maxUnsent = Math.max(maxUnsent, ++unsent);
        wire.send(message, () => {
          unsent -= 1;
          onSent?.();
        });
      },
    };
    const store = await embedded();
    serveStore(store, openChannel(counted, 'store'));
    const alarms = ['x'.repeat(10_000)];
    for (let sequence = 1; sequence <= 2000; sequence++) {
      await store.publishReport(makeReport(`n${1 + (sequence % 3)}`, { sequence, alarms }));
      if (sequence % 50 === 0) await new Promise(resolve => setImmediate(resolve));
    }
    expect(maxUnsent).toBeLessThanOrEqual(4);
    expect(unsent).toBeGreaterThan(0);
  });

  test('sends the latest updates when the other end reads again', async () => {
    const sent: { kind: string; report?: { sequence: number } }[] = [];
    const pending: (() => void)[] = [];
    const slow: IpcLink = {
      send: (message, onSent) => {
        sent.push(message as (typeof sent)[number]);
        if (onSent) pending.push(onSent);
      },
      onMessage: () => undefined,
      onClose: () => undefined,
    };
    const store = await embedded();
    serveStore(store, slow);
    for (let sequence = 1; sequence <= 10; sequence++) await store.publishReport(makeReport('n1', { sequence }));
    for (let atMs = 1; atMs <= 10; atMs++) await store.compareAndSwap(atMs, { ...threeMembers(), paused: { atMs } });
    expect(sent).toHaveLength(1);
    pending.shift()?.();
    expect(sent.slice(1)).toMatchObject([
      { kind: 'state', now: { revision: 11 } },
      { kind: 'report', report: { sequence: 10 } },
    ]);
    while (pending.length > 0) pending.shift()?.();
    expect(sent).toHaveLength(3);
  });
});

test('channels on one link are isolated from each other', async () => {
  const [clientEnd, serverEnd] = createLinkPair();
  const received: unknown[] = [];
  openChannel(serverEnd, 'store').onMessage(message => received.push(message));
  openChannel(clientEnd, 'control').send({ kind: 'stop' });
  clientEnd.send('no envelope at all');
  openChannel(clientEnd, 'store').send({ kind: 'read', id: 1 } satisfies StoreRequest);
  await until('a message', () => received.length > 0);
  expect(received).toEqual([{ kind: 'read', id: 1 }]);
});
