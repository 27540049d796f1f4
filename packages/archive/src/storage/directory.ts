// Archive storage in a local or network file system.

import { randomBytes } from 'node:crypto';
import { dirname, join, relative } from 'node:path';
import {
  ensureIgnoredByGit,
  errnoOf,
  exists,
  GIT_IGNORE_FILE,
  isContainedPath,
  isDiskFullError,
  nullIfMissing,
  syncDirectory,
} from '@understudy/os';
import { link, lstat, mkdir, open, readdir, rename, rm, stat } from '@understudy/os/fs';
import { ArchiveError, type RawStorage, type StorageOptions, type StoredObject, sliceContent } from './storage.ts';
import { StallGuard } from './timeout.ts';

const TEMP_SUFFIX = '.unfinished';
/** A lock file is held for one rename. If it is older than this, its writer has crashed. */
const STALE_LOCK_MS = 60_000;
const SLICE_BYTES = 1024 * 1024;

/** Stores an archive in a directory, typically on another disk or on a share that other machines also use. */
export class DirectoryStorage implements RawStorage {
  readonly displayName: string;
  readonly flushIntervalMs = 2000;
  readonly #root: string;
  readonly #stallGuard: StallGuard;

  constructor(root: string, options: StorageOptions = {}) {
    this.#stallGuard = new StallGuard(root, options);
    this.displayName = root;
    this.#root = root;
  }

  async list(prefix: string): Promise<readonly StoredObject[]> {
    return await this.#withArchiveErrors(`${this.#root}/${prefix}`, async () => {
      const folder = await this.#resolve(prefix);
      if (!(await exists(folder))) return [];
      const entries = await readdir(folder, { recursive: true, withFileTypes: true });
      return entries
        .filter(entry => entry.isFile() && entry.name !== GIT_IGNORE_FILE && !entry.name.endsWith(TEMP_SUFFIX))
        .map(entry => ({ name: relative(this.#root, join(entry.parentPath, entry.name)), isCold: false }));
    });
  }

  async listChildren(prefix: string): Promise<readonly string[]> {
    return await this.#withArchiveErrors(`${this.#root}/${prefix}`, async () => {
      const entries = await readdir(await this.#resolve(prefix), { withFileTypes: true }).catch(nullIfMissing);
      return entries?.map(entry => (entry.isDirectory() ? `${entry.name}/` : entry.name)) ?? [];
    });
  }

  async readStart(name: string, maxBytes: number): Promise<Buffer | null> {
    return await this.#withArchiveErrors(name, async onProgress =>
      readInSlices(await this.#resolve(name), onProgress, maxBytes).catch(nullIfMissing),
    );
  }

  async read(name: string): Promise<Buffer | null> {
    return await this.#withArchiveErrors(name, async onProgress =>
      readInSlices(await this.#resolve(name), onProgress).catch(nullIfMissing),
    );
  }

  /**
   * Writes a temporary file and hard-links it to the final name. `link` fails if the name exists, so only one of
   * several concurrent writers succeeds. On file systems without hard links, a lock file excludes other writers
   * instead.
   */
  async create(name: string, content: Buffer): Promise<boolean> {
    return await this.#withArchiveErrors(name, async onProgress => {
      const path = await this.#resolve(name);
      const tempPath = await this.#writeTempFile(path, content, onProgress);
      try {
        const isCreated = await linkOrRename(tempPath, path);
        if (isCreated) await syncDirectory(dirname(path));
        return isCreated;
      } finally {
        await rm(tempPath, { force: true });
      }
    });
  }

  async replace(name: string, content: Buffer): Promise<void> {
    await this.#withArchiveErrors(name, async onProgress => {
      const path = await this.#resolve(name);
      await rename(await this.#writeTempFile(path, content, onProgress), path);
      await syncDirectory(dirname(path));
    });
  }

  async remove(name: string): Promise<void> {
    await this.#withArchiveErrors(name, async () => rm(await this.#resolve(name), { force: true }));
  }

  /** Returns an object's path. Throws if the name or a link in the archive could lead out of the archive. */
  async #resolve(name: string): Promise<string> {
    if (!isContainedPath(name)) throw new ArchiveError('archive-damaged', `${name} is outside of ${this.#root}`);
    let path = this.#root;
    for (const part of name.split('/').filter(Boolean)) {
      path = join(path, part);
      if ((await lstat(path).catch(nullIfMissing))?.isSymbolicLink())
        throw new Error(`${path} is a symbolic link, which an archive must not contain`);
    }
    return path;
  }

  /**
   * Writes `content` to a temporary file next to `path`, syncs the file, and verifies it by reading it back. Returns
   * the temporary file's path.
   */
  async #writeTempFile(path: string, content: Buffer, onProgress: () => void): Promise<string> {
    const tempPath = `${path}.${randomBytes(4).toString('hex')}${TEMP_SUFFIX}`;
    await mkdir(dirname(path), { recursive: true, mode: 0o700 });
    // An archive's first object is at its top. A directory that already has files may be the user's project.
    if (dirname(relative(this.#root, path)) === '.' && (await readdir(this.#root)).length === 0)
      await ensureIgnoredByGit(this.#root);
    try {
      const file = await open(tempPath, 'wx', 0o600);
      try {
        for (const slice of sliceContent(content, SLICE_BYTES)) {
          await file.writeFile(slice);
          onProgress();
        }
        await file.sync();
      } finally {
        await file.close();
      }
      if (!content.equals(await readInSlices(tempPath, onProgress)))
        throw new ArchiveError('archive-damaged', `${tempPath} does not hold what was written to it`);
      return tempPath;
    } catch (error) {
      await rm(tempPath, { force: true }).catch(() => undefined);
      throw error;
    }
  }

  async #withArchiveErrors<T>(name: string, work: (onProgress: () => void) => Promise<T>): Promise<T> {
    try {
      return await this.#stallGuard.run(work);
    } catch (error) {
      if (error instanceof ArchiveError) throw error;
      const code = isDiskFullError(error) ? 'archive-full' : 'archive-unreachable';
      throw new ArchiveError(code, `${name}: ${(error as Error).message}`, { cause: error });
    }
  }
}

async function readInSlices(path: string, onProgress: () => void, maxBytes = Infinity): Promise<Buffer> {
  const slices: Buffer[] = [];
  for await (const slice of (await open(path)).createReadStream({ highWaterMark: SLICE_BYTES, end: maxBytes - 1 })) {
    slices.push(slice as Buffer);
    onProgress();
  }
  return Buffer.concat(slices);
}

/** Gives the temporary file the name `path`. Returns false if that name exists. */
async function linkOrRename(tempPath: string, path: string): Promise<boolean> {
  try {
    await link(tempPath, path);
    return true;
  } catch (error) {
    if (errnoOf(error) === 'EEXIST') return false;
    // exFAT and some network shares have no hard links.
    if (!['EPERM', 'ENOTSUP', 'EOPNOTSUPP', 'ENOSYS'].includes(errnoOf(error) ?? '')) throw error;
    return await renameUnlessExists(tempPath, path);
  }
}

/**
 * Renames under a lock file, and throws EEXIST while another writer holds the lock. Reserving `path` itself would leave
 * an empty object after a crash, which could never be written again.
 */
async function renameUnlessExists(tempPath: string, path: string): Promise<boolean> {
  const lockPath = `${path}.lock${TEMP_SUFFIX}`;
  const lock = await stat(lockPath).catch(nullIfMissing);
  if (lock !== null && Math.abs(Date.now() - lock.mtimeMs) > STALE_LOCK_MS) await rm(lockPath, { force: true });
  await (await open(lockPath, 'wx', 0o600)).close();
  try {
    if (await exists(path)) return false;
    await rename(tempPath, path);
    return true;
  } finally {
    await rm(lockPath, { force: true });
  }
}
