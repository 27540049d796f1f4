import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import { EmbeddedStore } from '../../../store/src/embedded.ts';
import { threeMembers } from '../../../store/test/fixture.ts';
import { clusterPaths } from '../../src/cluster-dir/paths.ts';
import { mirrorStateToDisk, readPersistedMemberState, readStateCopy } from '../../src/cluster-dir/state-copy.ts';

test('the copy of the state keeps its revision, which does not become a part of the state', async () => {
  const paths = clusterPaths(mkdtempSync(join(tmpdir(), 'understudy-copy-')));
  onTestFinished(() => rmSync(paths.root, { recursive: true }));
  const store = await EmbeddedStore.create(paths.state, threeMembers());
  onTestFinished(mirrorStateToDisk(paths, store, console));
  await vi.waitUntil(() => readStateCopy(paths), 30_000);
  expect(readPersistedMemberState(paths, 'n1')).toEqual({
    savedState: store.current.state,
    savedRevision: 1,
    promisedTerm: 0,
  });
});
