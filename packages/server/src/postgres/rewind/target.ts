import { constants } from 'node:fs';
import { type FileHandle, open, readdir, rm, stat } from 'node:fs/promises';
import { join } from 'node:path';
import type { Account } from '../account.ts';
import { exists, makePrivateDirectory } from '../files.ts';
import { inBatches, type Listing, type Plan, type Range } from './plan.ts';

/** What is asked for at once, and so what is held in memory. */
export const BATCH_BYTES: number = 2 * 1024 * 1024;
const FILES_AT_ONCE = 64;

/** The data directory that is rewound, and whose files those in it are. */
export interface Target {
  readonly directory: string;
  readonly account: Account | null;
}

/** The content of each range: less where the file is shorter, null where there is none. */
export type Read = (ranges: readonly Range[]) => Promise<readonly (Buffer | null)[]>;

/** As listSource, of a directory here. A folder that is not there is left out. */
export async function listTarget(directory: string, folders: readonly string[]): Promise<Listing> {
  const listing = new Map<string, number | null>();
  const left = [...folders];
  for (const folder of left) {
    if (!(await exists(join(directory, folder)))) continue;
    listing.set(folder, null);
    await sideBySide(await readdir(join(directory, folder)), async name => {
      const found = await stat(join(directory, folder, name));
      if (found.isDirectory()) left.push(`${folder}/${name}`);
      else listing.set(`${folder}/${name}`, found.size);
    });
  }
  return listing;
}

/** Does what the plan says, and syncs nothing. Returns the number of bytes that were fetched. */
export async function applyPlan(target: Target, plan: Plan, read: Read): Promise<number> {
  const { account, directory } = target;
  for (const path of plan.remove) await rm(join(directory, path), { recursive: true, force: true });
  for (const path of plan.directories) await makePrivateDirectory(account, join(directory, path));
  await sideBySide([...plan.cut], ([path, bytes]) => withFile(target, path, file => file.truncate(bytes)));
  let fetchedBytes = 0;
  for (const batch of inBatches(plan.fetch, BATCH_BYTES)) {
    const contents = await read(batch);
    const byFile = new Map<string, Piece[]>(batch.map(({ path }) => [path, []]));
    for (const [i, { path, offset }] of batch.entries()) byFile.get(path)!.push({ offset, content: contents[i] ?? null });
    await sideBySide([...byFile], ([path, pieces]) => put(target, path, pieces));
    for (const content of contents) fetchedBytes += content?.length ?? 0;
  }
  return fetchedBytes;
}

interface Piece {
  readonly offset: number;
  readonly content: Buffer | null;
}

/** What the source has cut or removed meanwhile, replay cuts or removes here, too. */
async function put(target: Target, path: string, pieces: readonly Piece[]): Promise<void> {
  if (pieces.some(({ content }) => content === null)) return await rm(join(target.directory, path), { force: true });
  await withFile(target, path, file =>
    sideBySide(pieces, async ({ offset, content }) => {
      // A disk that is getting full takes a part.
      for (let done = 0; done < content!.length; )
        done += (await file.write(content!, done, content!.length - done, offset + done)).bytesWritten;
    }),
  );
}

/** The directory belongs to PostgreSQL's account, and we may be root: a link in the place of a file is not followed. */
async function withFile({ account, directory }: Target, path: string, use: (file: FileHandle) => Promise<void>): Promise<void> {
  const file = await open(join(directory, path), constants.O_WRONLY | constants.O_CREAT | constants.O_NOFOLLOW, 0o600);
  try {
    if (account) await file.chown(account.uid, account.gid);
    await use(file);
  } finally {
    await file.close();
  }
}

/** Nothing is under way any more when this rejects. */
async function sideBySide<T>(items: readonly T[], work: (item: T) => Promise<void>): Promise<void> {
  for (let i = 0; i < items.length; i += FILES_AT_ONCE) {
    for (const outcome of await Promise.allSettled(items.slice(i, i + FILES_AT_ONCE).map(work)))
      if (outcome.status === 'rejected') throw outcome.reason;
  }
}
