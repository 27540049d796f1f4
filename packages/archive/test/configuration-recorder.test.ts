import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type ClusterConfiguration, getClusterConfiguration } from '@understudy/core/archive';
import { afterEach, beforeEach, expect, it } from 'vitest';
import { buildState } from '../../core/test/failover/view-builder.ts';
import { Archive } from '../src/archive.ts';
import { ConfigurationRecorder, MAX_PENDING_CHANGES } from '../src/configuration-recorder.ts';
import { openArchiveStorage } from '../src/storage/open.ts';

const OWNER = { schema: 1, id: 'a', cluster: 'main', systemId: '1', segmentBytes: 1024 * 1024 } as const;
const POSITION = { timeline: 1, lsn: 0n, history: [], atMs: 0, sinceLsn: 0n };

let directory: string;
let archive: Archive;

beforeEach(async () => {
  directory = mkdtempSync(join(tmpdir(), 'understudy-archive-'));
  archive = await Archive.openOrCreate(await openArchiveStorage(directory, null), OWNER, true);
});
afterEach(() => rmSync(directory, { recursive: true, force: true }));

const version = (n: number): ClusterConfiguration => ({
  ...getClusterConfiguration(buildState()),
  accessRules: `# ${n}`,
});

/** Returns the recorder after it has seen these versions. */
function observe(versions: readonly number[], recorder = new ConfigurationRecorder()): ConfigurationRecorder {
  for (const n of versions) recorder.observe(version(n), true);
  return recorder;
}

it.each([
  ['all are recorded', MAX_PENDING_CHANGES, 2, 1],
  ['the oldest leaves a gap in the numbers', MAX_PENDING_CHANGES + 1, 3, 2],
])('of the changes that wait for the storage, %s', async (_name, count, firstSequence, firstVersion) => {
  const recorder = observe([0]);
  await recorder.flush(archive, POSITION, undefined);
  const versions = Array.from({ length: count }, (_, i) => i + 1);
  const newest = await observe(versions, recorder).flush(archive, POSITION, undefined);
  const [, ...objects] = await archive.listConfigurations();
  expect([objects.length, objects[0]!.sequence, newest]).toEqual([MAX_PENDING_CHANGES, firstSequence, count + 1]);
  expect(await archive.readConfiguration(objects[0]!)).toEqual(version(firstVersion));
  expect(await archive.readConfiguration(objects.at(-1)!)).toEqual(version(count));
});

it('neither an idle archiver nor its successor adds a record', async () => {
  const recorder = observe([0]);
  for (const each of [recorder, recorder, observe([0])]) expect(await each.flush(archive, POSITION, undefined)).toBe(1);
});
