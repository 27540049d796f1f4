// Lists and modifies the files of the data directory that is being rewound.

import { constants } from 'node:fs';
import { type FileHandle, open, readdir, rm, stat } from 'node:fs/promises';
import { join } from 'node:path';
import type { Account } from '../account.ts';
import { exists, makePrivateDirectory } from '../files.ts';
import { inBatches, type Listing, type Plan, type Range } from './plan.ts';

/** The amount that is fetched at once, and therefore held in memory. */
export const BATCH_BYTES: number = 2 * 1024 * 1024;
const FILES_AT_ONCE = 64;

/** The data directory to rewind, and the account that owns its files. */
export interface Target {
  readonly directory: string;
  readonly account: Account | null;
}

/** Returns the content of each range. It is shorter if the file is, and null if the file does not exist. */
export type Read = (ranges: readonly Range[]) => Promise<readonly (Buffer | null)[]>;

/** Recursively lists these folders of a local directory, like listSourceFiles. Missing folders are skipped. */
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

/** Executes the plan without syncing anything. Returns the number of bytes fetched. */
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

/** Writes the chunks, or deletes the file if the source has removed it. Replay repeats any truncation or removal that happened on the source meanwhile. */
async function put(target: Target, path: string, pieces: readonly Piece[]): Promise<void> {
  if (pieces.some(({ content }) => content === null)) return await rm(join(target.directory, path), { force: true });
  await withFile(target, path, file =>
    sideBySide(pieces, async ({ offset, content }) => {
      // A nearly full disk may cause a short write.
      for (let done = 0; done < content!.length; )
        done += (await file.write(content!, done, content!.length - done, offset + done)).bytesWritten;
    }),
  );
}

/** Does not follow symbolic links, because this process may be root while PostgreSQL's account owns the directory. */
async function withFile({ account, directory }: Target, path: string, use: (file: FileHandle) => Promise<void>): Promise<void> {
  const file = await open(join(directory, path), constants.O_WRONLY | constants.O_CREAT | constants.O_NOFOLLOW, 0o600);
  try {
    if (account) await file.chown(account.uid, account.gid);
    await use(file);
  } finally {
    await file.close();
  }
}

/** Runs `work` in concurrent batches. No work is still in progress when this rejects. */
async function sideBySide<T>(items: readonly T[], work: (item: T) => Promise<void>): Promise<void> {
  for (let i = 0; i < items.length; i += FILES_AT_ONCE) {
    for (const outcome of await Promise.allSettled(items.slice(i, i + FILES_AT_ONCE).map(work)))
      if (outcome.status === 'rejected') throw outcome.reason;
  }
}
