import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { stringifyWithLsns, UnderstudyError } from '@understudy/core/cluster';
import { describe, expect, test } from 'vitest';
import { EmbeddedStore } from '../src/embedded.ts';
import { RecordingListener, testStoreContract } from './contract.ts';
import { makeReport, testDirectory, threeMembers } from './fixture.ts';

const newStore = async (): Promise<{ readonly store: EmbeddedStore; readonly path: string }> => {
  const path = join(testDirectory(), 'state.json');
  return { store: await EmbeddedStore.create(path, threeMembers()), path };
};

const pausedAt = (atMs: number) => ({ ...threeMembers(), paused: { atMs } });

describe('the embedded store', () => {
  testStoreContract(async () => (await newStore()).store);

  test('accepts only one of two changes of the same revision in one tick', async () => {
    const { store, path } = await newStore();
    const [first, second] = [store.compareAndSwap(1, pausedAt(1)), store.compareAndSwap(1, pausedAt(2))];
    expect((await first).kind).toBe('done');
    expect(await second).toEqual({ kind: 'conflict', current: { revision: 2, state: pausedAt(1) } });
    expect((await EmbeddedStore.open(path)).current).toEqual({ revision: 2, state: pausedAt(1) });
  });

  test('never delivers an older state after a newer one when a listener changes the state', async () => {
    const { store } = await newStore();
    const [before, after] = [new RecordingListener(), new RecordingListener()];
    store.watch(before);
    store.watch({
      onState: now => {
        if (now.revision === 2) void store.compareAndSwap(2, pausedAt(2));
      },
      onReport: () => undefined,
    });
    store.watch(after);
    await store.compareAndSwap(1, pausedAt(1));
    await expect.poll(() => store.current.revision).toBe(3);
    expect(before.revisions).toEqual([1, 2, 3]);
    expect(after.revisions).toEqual([1, 2, 3]);
  });

  test('does not deliver the report of a removed member', async () => {
    const { store } = await newStore();
    await store.publishReport(makeReport('n3'));
    const { n3: _gone, ...members } = threeMembers().members;
    await store.compareAndSwap(1, { ...threeMembers(), members });
    const listener = new RecordingListener();
    store.watch(listener);
    expect(listener.reports).toEqual([]);
  });
});

describe('the state file', () => {
  test('is up to date when a change resolves, and is readable only by its owner', async () => {
    const { store, path } = await newStore();
    await store.compareAndSwap(1, pausedAt(1));
    expect((await EmbeddedStore.open(path)).current).toEqual({ revision: 2, state: pausedAt(1) });
    expect(statSync(path).mode & 0o777).toBe(0o600);
  });

  test('has the previous state beside it', async () => {
    const { store, path } = await newStore();
    await store.compareAndSwap(1, pausedAt(1));
    await store.compareAndSwap(2, pausedAt(2));
    expect((await EmbeddedStore.open(`${path}.previous`)).current).toEqual({ revision: 2, state: pausedAt(1) });
    expect(readdirSync(join(path, '..')).sort()).toEqual(['state.json', 'state.json.previous']);
  });

  test('is not created over an existing file', async () => {
    const { path } = await newStore();
    const before = readFileSync(path, 'utf8');
    await expect(EmbeddedStore.create(path, pausedAt(1))).rejects.toThrow(UnderstudyError);
    expect(readFileSync(path, 'utf8')).toBe(before);
  });

  test('keeps its state if a change cannot be written', async () => {
    const directory = join(testDirectory(), 'inner');
    mkdirSync(directory);
    const path = join(directory, 'state.json');
    const store = await EmbeddedStore.create(path, threeMembers());
    await store.compareAndSwap(1, pausedAt(1));
    const listener = new RecordingListener();
    store.watch(listener);
    rmSync(directory, { recursive: true });
    await expect(store.compareAndSwap(2, pausedAt(2))).rejects.toThrow('ENOENT');
    expect(await store.read()).toEqual({ revision: 2, state: pausedAt(1) });
    expect(listener.revisions).toEqual([2]);
    mkdirSync(directory);
    expect((await store.compareAndSwap(2, pausedAt(3))).kind).toBe('done');
    expect((await EmbeddedStore.open(path)).current).toEqual({ revision: 3, state: pausedAt(3) });
  });

  test('is recreated from memory if it was deleted', async () => {
    const { store, path } = await newStore();
    rmSync(path);
    expect((await store.compareAndSwap(1, pausedAt(1))).kind).toBe('done');
    expect((await EmbeddedStore.open(path)).current.revision).toBe(2);
  });

  test('is changed even if the previous state cannot be saved', async () => {
    const { store, path } = await newStore();
    mkdirSync(join(`${path}.previous`, 'in-the-way'), { recursive: true });
    expect((await store.compareAndSwap(1, pausedAt(1))).kind).toBe('done');
    expect(readdirSync(join(path, '..')).sort()).toEqual(['state.json', 'state.json.previous']);
  });

  test('is not written through a planted symbolic link', async () => {
    const { store, path } = await newStore();
    const target = join(path, '..', 'precious');
    writeFileSync(target, 'precious');
    symlinkSync(target, `${path}.new`);
    await store.compareAndSwap(1, pausedAt(1));
    expect(readFileSync(target, 'utf8')).toBe('precious');
    expect(existsSync(`${path}.new`)).toBe(false);
  });

  const good = stringifyWithLsns({ revision: 3, state: pausedAt(1) });
  const thrownBy = async (content: string | Buffer | null): Promise<UnderstudyError> => {
    const path = join(testDirectory(), 'state.json');
    if (content !== null) writeFileSync(path, content);
    try {
      await EmbeddedStore.open(path);
    } catch (error) {
      if (content !== null) expect(readFileSync(path)).toEqual(Buffer.from(content));
      return error as UnderstudyError;
    }
    throw new Error('it was opened');
  };

  test('is opened if it is well formed', async () => {
    const path = join(testDirectory(), 'state.json');
    writeFileSync(path, good);
    expect((await EmbeddedStore.open(path)).current).toEqual({ revision: 3, state: pausedAt(1) });
  });

  test.each<[string, string | Buffer | null]>([
    ['missing', null],
    ['empty', ''],
    ['truncated', good.slice(0, good.length / 2)],
    ['not JSON', 'hello'],
    ['null', 'null'],
    ['a list', '[]'],
    ['binary', Buffer.from([0, 255, 1, 254])],
    ['zeros', Buffer.alloc(4096)],
    ['without a revision', stringifyWithLsns({ state: pausedAt(1) })],
    ['with revision 0', stringifyWithLsns({ revision: 0, state: pausedAt(1) })],
    ['with a fractional revision', stringifyWithLsns({ revision: 1.5, state: pausedAt(1) })],
    ['without a state', stringifyWithLsns({ revision: 1 })],
    [
      'with a position that is none',
      stringifyWithLsns({ revision: 1, state: pausedAt(1) }).replace('"main"', '"lsn:zz"'),
    ],
  ])('that is %s is rejected with a reason and left unchanged', async (_what, content) => {
    const error = await thrownBy(content);
    expect(error).toBeInstanceOf(UnderstudyError);
    expect(error.code).toBe('state-corrupt');
    expect(error.message).not.toContain('{');
  });

  test('with a newer schema is rejected as state-newer', async () => {
    expect((await thrownBy(stringifyWithLsns({ revision: 1, state: { ...pausedAt(1), schema: 2 } }))).code).toBe(
      'state-newer',
    );
  });

  test('with unknown keys from a later release is read with those keys', async () => {
    const later = { ...pausedAt(1), extra: 1 };
    const path = join(testDirectory(), 'state.json');
    writeFileSync(path, stringifyWithLsns({ revision: 1, state: later }));
    expect((await EmbeddedStore.open(path)).current.state).toEqual(later);
  });

  test('with an invalid field is rejected with the path of that field', async () => {
    expect((await thrownBy(stringifyWithLsns({ revision: 1, state: { ...pausedAt(1), name: 7 } }))).message).toContain(
      'name:',
    );
  });
});
