// The contract tests that every `Store` implementation must pass.

import type { ClusterState, MemberReport, Store, VersionedState } from '@understudy/core/cluster';
import { expect, test } from 'vitest';
import { until } from '../../../test/support/wait.ts';
import { makeReport } from './fixture.ts';

/** A store listener that records everything that it receives. */
export class RecordingListener {
  readonly states: VersionedState[] = [];
  readonly reports: MemberReport[] = [];

  onState(now: VersionedState): void {
    this.states.push(now);
  }

  onReport(report: MemberReport): void {
    this.reports.push(report);
  }

  get revisions(): readonly number[] {
    return this.states.map(({ revision }) => revision);
  }
}

const paused = (state: ClusterState, atMs: number): ClusterState => ({ ...state, paused: { atMs } });

/** Registers the contract tests. `makeStore` must return a new store with three members and no rule. */
export function testStoreContract(makeStore: () => Promise<Store> | Store): void {
  test('a change is read back, with a higher revision', async () => {
    const store = await makeStore();
    const { revision, state } = await store.read();
    const next = paused(state, 7);
    const result = await store.compareAndSwap(revision, next);
    expect(result).toEqual({ kind: 'done', current: { revision: expect.any(Number) as number, state: next } });
    expect(result.current.revision).toBeGreaterThan(revision);
    expect(await store.read()).toEqual(result.current);
  });

  test('unknown keys from a later release survive other changes', async () => {
    const store = await makeStore();
    const { revision, state } = await store.read();
    const { n1, ...others } = state.members;
    const later = { ...state, quota: { bytes: 5 }, members: { ...others, n1: { ...n1!, colour: 'blue' } } };
    const { current } = await store.compareAndSwap(revision, later);
    await store.compareAndSwap(current.revision, paused((await store.read()).state, 7));
    expect((await store.read()).state).toEqual(paused(later, 7));
  });

  test('a change based on another revision conflicts and returns the current state', async () => {
    const store = await makeStore();
    const { revision, state } = await store.read();
    const { current } = await store.compareAndSwap(revision, paused(state, 7));
    expect(await store.compareAndSwap(revision, paused(state, 8))).toEqual({ kind: 'conflict', current });
    expect(await store.compareAndSwap(current.revision + 1, paused(state, 8))).toEqual({ kind: 'conflict', current });
    expect(await store.read()).toEqual(current);
  });

  test('of many changes at once exactly one wins, and the others see it', async () => {
    const store = await makeStore();
    const { revision, state } = await store.read();
    const results = await Promise.all([1, 2, 3, 4, 5].map(atMs => store.compareAndSwap(revision, paused(state, atMs))));
    const won = results.filter(({ kind }) => kind === 'done');
    expect(won).toHaveLength(1);
    expect(new Set(results.map(({ current }) => JSON.stringify(current))).size).toBe(1);
    expect(await store.read()).toEqual(won[0]!.current);
  });

  test('concurrent increments lose no update', async () => {
    const store = await makeStore();
    const countUp = async (): Promise<void> => {
      for (;;) {
        const { revision, state } = await store.read();
        const result = await store.compareAndSwap(revision, paused(state, (state.paused?.atMs ?? 0) + 1));
        if (result.kind === 'done') return;
      }
    };
    await Promise.all(Array.from({ length: 8 }, countUp));
    expect((await store.read()).state.paused).toEqual({ atMs: 8 });
  });

  test('a watcher receives the current state and all later ones in order', async () => {
    const store = await makeStore();
    const listener = new RecordingListener();
    store.watch(listener);
    const { revision: first, state } = await store.read();
    let last = first;
    for (let i = 0; i < 5; i++) last = (await store.compareAndSwap(last, paused(state, i))).current.revision;
    await until('the last state', () => listener.states.at(-1)?.revision === last);
    expect(listener.revisions).toEqual(listener.revisions.toSorted((a, b) => a - b));
    expect(listener.states[0]?.revision).toBe(first);
    expect(listener.states.at(-1)?.state.paused).toEqual({ atMs: 4 });
  });

  test('a watcher receives reports with their LSNs, and a late watcher receives the latest', async () => {
    const store = await makeStore();
    const early = new RecordingListener();
    store.watch(early);
    await store.publishReport(makeReport('n1'));
    await store.publishReport(makeReport('n1', { sequence: 2 }));
    await until('the second report', () => early.reports.at(-1)?.sequence === 2);
    expect(early.reports.at(-1)).toEqual(makeReport('n1', { sequence: 2 }));
    const late = new RecordingListener();
    store.watch(late);
    await until('a report for a late subscriber', () => late.reports.length > 0);
    expect(late.reports).toEqual([makeReport('n1', { sequence: 2 })]);
    expect(late.states).toHaveLength(1);
  });

  test('unsubscribing stops one listener and not the others', async () => {
    const store = await makeStore();
    const [unsubscribed, subscribed] = [new RecordingListener(), new RecordingListener()];
    const stop = store.watch(unsubscribed);
    store.watch(subscribed);
    const { revision, state } = await store.read();
    stop();
    const receivedCount = unsubscribed.states.length;
    const { current } = await store.compareAndSwap(revision, paused(state, 1));
    await store.publishReport(makeReport('n1'));
    await until(
      'an update for the remaining subscriber',
      () => subscribed.reports.length === 1 && subscribed.states.at(-1)?.revision === current.revision,
    );
    expect(unsubscribed.states).toHaveLength(receivedCount);
    expect(unsubscribed.reports).toHaveLength(0);
  });

  test('a listener that throws affects neither other listeners nor the change', async () => {
    const store = await makeStore();
    let thrown = 0;
    let armed = false;
    const fail = (): void => {
      if (!armed) return;
      thrown += 1;
      throw new Error('a listener of this test fails');
    };
    const listener = new RecordingListener();
    store.watch({ onState: fail, onReport: fail });
    store.watch(listener);
    const { revision, state } = await store.read();
    armed = true;
    const { kind, current } = await store.compareAndSwap(revision, paused(state, 1));
    expect(kind).toBe('done');
    await store.publishReport(makeReport('n1'));
    await until(
      'an update for the other subscriber',
      () => listener.reports.length === 1 && listener.states.at(-1)?.revision === current.revision,
    );
    expect(thrown).toBeGreaterThanOrEqual(2);
  });

  test('a closed store rejects changes and notifies no listener', async () => {
    const store = await makeStore();
    const listener = new RecordingListener();
    store.watch(listener);
    const { revision, state } = await store.read();
    const receivedCount = listener.states.length;
    await store.close();
    await expect(store.compareAndSwap(revision, paused(state, 1))).rejects.toThrow('closed');
    await expect(store.publishReport(makeReport('n1'))).rejects.toThrow('closed');
    expect(listener.states).toHaveLength(receivedCount);
  });
}
