// Puts an archive through random events of shared, locked, tiered and expiring storage. After each of them, nothing
// foreign may have changed, and the moments that the status promises must restore with the right rows.

import { DIALECTS, ImitatedBucket } from '../../packages/archive/test/imitated-bucket.ts';
import { SeededRandom } from '../../packages/core/test/sim/random.ts';
import { type ArchiveCode, World } from './world.ts';

export const EVENTS = [
  'foreign',
  'cold',
  'lifecycle',
  'refusal',
  'lock',
  'loss',
  'interruption',
  'key',
  'failover',
] as const;
export type StorageEvent = (typeof EVENTS)[number];

export interface ScenarioOptions {
  readonly code: ArchiveCode;
  readonly seed: number;
  /** The events, or how many to draw from `choices`. */
  readonly steps: readonly StorageEvent[] | { readonly count: number; readonly choices: readonly StorageEvent[] };
  readonly log?: (line: string) => void;
}

const BACKUP_FOLDER = /^shop\/base\/\d{8}T\d{6}\.\d{3}Z\//;

const BARMAN_NAMES = [
  'base/20260105T020000/backup.info',
  'base/20260105T020000/data.tar.gz',
  'wals/0000000100000000/000000010000000000000003.gz',
];

/** Names that are close to ours. `ID/` stands for the folder of one of our backups. */
const SIMILAR_NAMES = [
  'base/20260106T020000/backup.json',
  'base/README',
  'ID/notes.txt',
  'ID/copy/backup.json',
  'ID/backup_manifest.old',
  'wal/00000001/000000010000000000000001',
  'wal/00000001/000000010000000000000001.partial.gz',
  'history/README',
  'set-back/notes.json',
  'configuration/notes.json',
  'periods/README',
];

/** Throws on the first difference. */
export async function runScenario({ code, seed, steps, log }: ScenarioOptions): Promise<void> {
  const random = new SeededRandom(seed, 0);
  const pick = <T>(values: readonly T[]): T => random.pick(values);
  const flip = (): boolean => random.chance(0.5);
  const events = 'count' in steps ? Array.from({ length: steps.count }, () => pick(steps.choices)) : steps;
  const bucket = await ImitatedBucket.start(pick(DIALECTS));
  bucket.pageSize = pick([7, 1000]);
  const world = new World(code, bucket);
  const foreign = new Map<string, unknown>();
  const listOwn = (): readonly string[] => [...bucket.objects.keys()].filter(key => !foreign.has(key)).sort();
  const listFolders = (): readonly string[] => [...new Set(listOwn().flatMap(key => BACKUP_FOLDER.exec(key) ?? []))];
  const backUp = async (retentionMs = pick([1, 4000, 86_400_000])): Promise<void> => {
    await world.write(flip());
    await world.runArchiver({ takesBackup: true, retentionMs });
  };

  const actions: Record<StorageEvent, () => unknown> = {
    foreign: () => {
      for (const name of [...BARMAN_NAMES, ...(flip() ? SIMILAR_NAMES : [])]) {
        const key = name.startsWith('ID/') ? pick(listFolders()) + name.slice(3) : `shop/${name}`;
        bucket.put(key, 'of somebody else');
        foreign.set(key, bucket.objects.get(key));
      }
    },
    // By default, Amazon leaves small objects in their class.
    cold: () => bucket.freeze(pick(listFolders()) + pick(['', 'base.tar'])),
    lifecycle: async () => {
      const writtenBefore = Math.max(...[...bucket.objects.values()].map(({ sequence }) => sequence));
      await backUp(86_400_000);
      const [limit, expires] = [pick([writtenBefore, writtenBefore * random.next()]), flip()];
      for (const key of listOwn().filter(each => bucket.objects.get(each)!.sequence <= limit))
        if (expires) bucket.objects.delete(key);
        else bucket.freeze(key);
      // No archiver has had the chance to repair anything.
      await world.assertRestores('newest');
    },
    refusal: () => {
      const part = pick(['', 'base.tar', 'backup.json', '/wal/']);
      bucket.refusesDeletion = key => key.includes(part);
    },
    lock: () => {
      bucket.hasObjectLock = true;
    },
    loss: () => bucket.objects.delete(pick(listOwn().filter(key => /\/(base|wal|history)\/|archive\.json/.test(key)))),
    interruption: () => bucket.put('shop/base/20200101T000000.000Z/base.tar.000000.zst', 'half a backup'),
    key: () => world.replaceKeyTooEarly(),
    failover: () => world.failOver(),
  };

  try {
    await world.start(flip());
    log?.(`${bucket.dialect}, ${world.keyFile ? 'encrypted' : 'plain'}`);
    await backUp();
    for (const [i, event] of events.entries()) {
      log?.(event);
      await actions[event]();
      await (flip() ? backUp() : world.write(flip()));
      const { oldestAtMs, newestAtMs } = (await world.runArchiver()).status;
      assertUntouched(bucket, foreign);
      const moments = [oldestAtMs!, Math.round(oldestAtMs! + random.next() * (newestAtMs! - oldestAtMs!)), newestAtMs!];
      for (const atMs of i === events.length - 1 ? moments : [pick(moments)]) await world.assertRestores(atMs);
    }

    log?.('a cleanup that may delete');
    bucket.refusesDeletion = false;
    for (let i = 0; i < 2; i++) await backUp(1);
    assertUntouched(bucket, foreign);
    if (listFolders().length > 2) throw new Error(`expired backups are left: ${listFolders()}`);
  } finally {
    await world.close();
  }
}

function assertUntouched(bucket: ImitatedBucket, foreign: ReadonlyMap<string, unknown>): void {
  for (const [key, object] of foreign)
    if (bucket.objects.get(key) !== object) throw new Error(`the foreign object ${key} was changed or deleted`);
  const attempt = bucket.requests.find(({ key }) => foreign.has(key));
  if (attempt) throw new Error(`the foreign object ${attempt.key} got a request: ${attempt.method}`);
}
