// Archive storage in a local or network file system.

import { randomBytes } from 'node:crypto';
import { link, mkdir, open, readdir, readFile, rename, rm } from 'node:fs/promises';
import { dirname, join, relative, sep } from 'node:path';
import { errnoOf } from '../postgres/errors.ts';
import { exists, syncDirectory } from '../postgres/files.ts';
import { ArchiveError, type ArchivePlace } from './place.ts';

const UNFINISHED = '.unfinished';

/** Stores an archive in a directory, typically on another disk or on a share that other machines also use. */
export class DirectoryPlace implements ArchivePlace {
  readonly title: string;
  readonly gatherMs = 2000;
  readonly #root: string;

  constructor(root: string) {
    this.title = root;
    this.#root = root;
  }

  async list(prefix: string): Promise<readonly string[]> {
    return await this.#guarded(`${this.#root}/${prefix}`, async () => {
      const folder = join(this.#root, prefix);
      if (!(await exists(folder))) return [];
      const entries = await readdir(folder, { recursive: true, withFileTypes: true });
      return entries
        .filter(entry => entry.isFile() && !entry.name.endsWith(UNFINISHED))
        .map(entry => relative(this.#root, join(entry.parentPath, entry.name)).replaceAll(sep, '/'));
    });
  }

  async read(name: string): Promise<Buffer | null> {
    return await this.#guarded(name, () => readFile(join(this.#root, name)).catch(absent));
  }

  /** Uses a hard link, which only one of several concurrent writers can create. Without hard links, the name is claimed by an exclusive open instead. */
  async create(name: string, content: Buffer): Promise<boolean> {
    return await this.#guarded(name, async () => {
      const path = join(this.#root, name);
      const side = await this.#writeAside(path, content);
      try {
        await link(side, path).catch((error: unknown) => takeName(error, side, path));
        await syncDirectory(dirname(path));
        return true;
      } catch (error) {
        if (errnoOf(error) === 'EEXIST') return false;
        throw error;
      } finally {
        await rm(side, { force: true });
      }
    });
  }

  async replace(name: string, content: Buffer): Promise<void> {
    await this.#guarded(name, async () => {
      const path = join(this.#root, name);
      await rename(await this.#writeAside(path, content), path);
      await syncDirectory(dirname(path));
    });
  }

  async remove(name: string): Promise<void> {
    await this.#guarded(name, () => rm(join(this.#root, name), { force: true }));
  }

  /** Writes a temporary file, syncs it, and reads it back to verify it. Returns its path. */
  async #writeAside(path: string, content: Buffer): Promise<string> {
    const side = `${path}.${randomBytes(4).toString('hex')}${UNFINISHED}`;
    await mkdir(dirname(path), { recursive: true, mode: 0o700 });
    try {
      const file = await open(side, 'wx', 0o600);
      try {
        await file.writeFile(content);
        await file.sync();
      } finally {
        await file.close();
      }
      if (!content.equals(await readFile(side))) throw new ArchiveError('archive-damaged', `${side} does not hold what was written to it`);
      return side;
    } catch (error) {
      await rm(side, { force: true }).catch(() => undefined);
      throw error;
    }
  }

  async #guarded<T>(name: string, work: () => Promise<T>): Promise<T> {
    try {
      return await work();
    } catch (error) {
      if (error instanceof ArchiveError) throw error;
      const isFull = errnoOf(error) === 'ENOSPC' || errnoOf(error) === 'EDQUOT';
      throw new ArchiveError(isFull ? 'archive-full' : 'archive-unreachable', `${name}: ${(error as Error).message}`, { cause: error });
    }
  }
}

function absent(error: unknown): null {
  if (errnoOf(error) === 'ENOENT') return null;
  throw error;
}

/** Fallback for file systems without hard links, such as exFAT and some network shares. */
async function takeName(error: unknown, side: string, path: string): Promise<void> {
  if (!['EPERM', 'ENOTSUP', 'EOPNOTSUPP', 'ENOSYS'].includes(errnoOf(error) ?? '')) throw error;
  await (await open(path, 'wx', 0o600)).close();
  await rename(side, path);
}
