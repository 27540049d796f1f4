// Detects corrupt pages and missing relation files by reading a server's data directory directly. The agent runs the
// scan in small steps in the background.

import { type FileHandle, open, readdir, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { type Connection, type Endpoint, withConnection } from '../client/connection.ts';
import { isValidPage, PAGE_BYTES } from '../formats/page-checksum.ts';
import { readLog } from './log-file.ts';

/** A corrupt page or a missing file in a data directory. */
export interface Corruption {
  /** The path relative to the data directory, without the segment number. */
  readonly path: string;
  /** Null if the file is missing. */
  readonly block: number | null;
}

/**
 * Matches the paths of relation files, such as `base/DATABASE/NUMBER`, with an optional fork name and without the
 * number of the 1 GiB segment.
 */
const RELATION_PATH = /(?:global|base\/\d+|pg_tblspc\/\d+\/PG_\w+\/\d+)\/\d+(?:_(?:fsm|vm|init))?(?=[.\s",]|$)/g;
const FILENODE_MAP_PATH = /(?:global|base\/\d+|pg_tblspc\/\d+\/PG_\w+\/\d+)\/pg_filenode\.map/g;
const SEGMENT_PAGES = 131_072;
const CHUNK_PAGES = 32;
/** A read that races with a write may see a torn page, so a page counts as corrupt only if repeated reads fail. */
const READ_ATTEMPTS = 4;
const REREAD_DELAY_MS = 100;

/** Returns the relation files that are mentioned in error lines of a server log. Any client can make such a line appear, for example with RAISE, so a mention alone does not mean that the file is corrupt. */
export function findRelationPathsInLog(log: string): readonly string[] {
  const lines = log.split('\n').filter(line => /\b(?:ERROR|FATAL|PANIC|WARNING|CONTEXT|DETAIL):/.test(line));
  return [
    ...new Set(
      lines.flatMap(line =>
        [...line.matchAll(RELATION_PATH), ...line.matchAll(FILENODE_MAP_PATH)].map(match => match[0]),
      ),
    ),
  ];
}

/** Lists all relation files in a data directory, except those of temporary relations. */
export async function listRelationFiles(dataDirectory: string): Promise<readonly string[]> {
  const children = async (path: string): Promise<readonly string[]> =>
    (await readdir(join(dataDirectory, path)).catch(() => [])).map(name => `${path}/${name}`);
  const spaces = (await Promise.all((await children('pg_tblspc')).map(children)))
    .flat()
    .filter(path => /\/PG_[^/.]+$/.test(path));
  const databases = (await Promise.all(['base', ...spaces].map(children))).flat();
  const files = (await Promise.all(['global', ...databases].map(children))).flat();
  return files.filter(path => /\/\d+(?:_\w+)?(?:\.\d+)?$/.test(path));
}

interface PageCheckResult {
  readonly corruption: Corruption | null;
  /** The page to continue from, or null at the end of the file. */
  readonly next: number | null;
  readonly pagesChecked: number;
}

/** Verifies the checksums of about `maxPages` pages of one file, starting at `firstPage`. A missing file is not reported as corrupt. */
export async function checkPages(
  dataDirectory: string,
  path: string,
  from: number,
  limit: number,
): Promise<PageCheckResult> {
  const file = await open(join(dataDirectory, path), 'r').catch(() => null);
  if (file === null) return { corruption: null, next: null, pagesChecked: 0 };
  const segment = Number(/\.(\d+)$/.exec(path)?.[1] ?? 0);
  try {
    for (let at = from; at < from + limit; at += CHUNK_PAGES) {
      const words = await readWords(file, at, CHUNK_PAGES);
      const pages = Math.floor(words.length / (PAGE_BYTES / 4));
      for (let i = 0; i < pages; i++) {
        const block = segment * SEGMENT_PAGES + at + i;
        if (isValidPage(slicePage(words, i), block) || !(await isStillCorrupt(file, at + i, block))) continue;
        return { corruption: { path: path.replace(/\.\d+$/, ''), block }, next: null, pagesChecked: at + i - from };
      }
      if (pages < CHUNK_PAGES) return { corruption: null, next: null, pagesChecked: at + pages - from };
    }
    const next = from + Math.ceil(limit / CHUNK_PAGES) * CHUNK_PAGES;
    return { corruption: null, next, pagesChecked: next - from };
  } finally {
    await file.close();
  }
}

/** Checks that a relation's file exists, and verifies all its segments. Returns the first corruption found, or null. */
export async function checkRelation(dataDirectory: string, path: string): Promise<Corruption | null> {
  if (!(await fileExists(dataDirectory, path))) return { path, block: null };
  if (path.endsWith('.map')) return null;
  for (let segment = 0; ; segment++) {
    const name = segment === 0 ? path : `${path}.${segment}`;
    if (segment > 0 && !(await fileExists(dataDirectory, name))) return null;
    const { corruption } = await checkPages(dataDirectory, name, 0, SEGMENT_PAGES);
    if (corruption) return corruption;
  }
}

async function fileExists(dataDirectory: string, path: string): Promise<boolean> {
  return await stat(join(dataDirectory, path)).then(
    () => true,
    () => false,
  );
}

async function isStillCorrupt(file: FileHandle, at: number, block: number): Promise<boolean> {
  for (let attempt = 1; attempt < READ_ATTEMPTS; attempt++) {
    await delay(REREAD_DELAY_MS);
    const words = await readWords(file, at, 1);
    if (words.length < PAGE_BYTES / 4 || isValidPage(slicePage(words, 0), block)) return false;
  }
  return true;
}

async function readWords(file: FileHandle, at: number, pages: number): Promise<Uint32Array> {
  const bytes = new Uint8Array(pages * PAGE_BYTES);
  const { bytesRead } = await file.read(bytes, 0, bytes.length, at * PAGE_BYTES);
  return new Uint32Array(bytes.buffer, 0, Math.floor(bytesRead / 4));
}

function slicePage(words: Uint32Array, index: number): Uint32Array {
  return words.subarray((index * PAGE_BYTES) / 4, ((index + 1) * PAGE_BYTES) / 4);
}

const TIMEOUT_MS = 5000;
/** The maximum number of files from log messages that are checked in one step. */
const MAX_LOGGED_PATHS = 20;

export interface ChecksumScanOptions {
  readonly dataDirectory: string;
  readonly logFile: string;
  /** Returns an endpoint with superuser access. */
  readonly endpoint: () => Endpoint;
}

/**
 * Scans a server's files for corruption. It first checks the files that PostgreSQL has logged errors about, and then
 * works through all files incrementally. Once found, corruption is rechecked at every step until it disappears, for
 * example after a new clone.
 */
export class ChecksumScan {
  readonly #options: ChecksumScanOptions;
  #logOffset: number | null = null;
  #files: string[] = [];
  #page = 0;
  /** Null until the server could be queried. */
  #hasChecksums: boolean | null = null;
  #found: { readonly corruption: Corruption; readonly message: string } | null = null;

  constructor(options: ChecksumScanOptions) {
    this.#options = options;
  }

  /** True if the current pass has no files left. */
  get isPassComplete(): boolean {
    return this.#files.length === 0;
  }

  /** Starts a pass over all relation files. The pass is empty if data checksums are off. */
  async beginPass(): Promise<void> {
    this.#files = (await this.#canCheckPages()) ? [...(await listRelationFiles(this.#options.dataDirectory))] : [];
    this.#page = 0;
  }

  /** Checks about `pages` more pages. Returns a message describing the corruption, or null if none is known. */
  async step(pages: number): Promise<string | null> {
    const { dataDirectory } = this.#options;
    if (this.#found !== null) {
      const { corruption, message } = this.#found;
      // The data directory is missing while the member is being cloned again. Keep reporting the corruption until the clone is done.
      if (!(await stat(join(dataDirectory, 'PG_VERSION')).catch(() => null))) return message;
      const recheck = await checkRelation(dataDirectory, corruption.path);
      if (recheck !== null && (recheck.block !== null || (await this.#isStillReferenced(recheck)))) return message;
      this.#found = null;
      this.#files = [];
    }
    const corruption = (await this.#checkLoggedPaths()) ?? (await this.#continuePass(pages));
    if (corruption === null) return null;
    this.#found = { corruption, message: await this.#describe(corruption) };
    return this.#found.message;
  }

  async #checkLoggedPaths(): Promise<Corruption | null> {
    const { dataDirectory, logFile } = this.#options;
    const { text, end } = await readLog(logFile, this.#logOffset);
    this.#logOffset = end;
    for (const path of findRelationPathsInLog(text).slice(0, MAX_LOGGED_PATHS)) {
      const corruption = await checkRelation(dataDirectory, path);
      if (
        corruption !== null &&
        (corruption.block === null ? await this.#isStillReferenced(corruption) : await this.#canCheckPages())
      )
        return corruption;
    }
    return null;
  }

  async #canCheckPages(): Promise<boolean> {
    const sql =
      "SELECT pg_catalog.current_setting('data_checksums') || pg_catalog.current_setting('block_size') AS name";
    this.#hasChecksums ??= await this.#queryValue(null, sql).then(
      result => result === `on${PAGE_BYTES}`,
      () => null,
    );
    return this.#hasChecksums === true;
  }

  /** Checks about `pages` more pages of the current pass. Most files are small, so this usually covers several files. */
  async #continuePass(pages: number): Promise<Corruption | null> {
    for (let remaining = pages; remaining > 0 && this.#files.length > 0; ) {
      const from = this.#page;
      const { corruption, next, pagesChecked } = await checkPages(
        this.#options.dataDirectory,
        this.#files[0]!,
        from,
        remaining,
      );
      if (corruption !== null) return corruption;
      this.#page = next ?? 0;
      remaining -= Math.max(1, pagesChecked);
      if (next === null) this.#files.shift();
    }
    return null;
  }

  /** True if a missing file still belongs to a relation. A missing file is harmless if its relation was dropped, in which case pg_filenode_relation finds nothing. */
  async #isStillReferenced({ path }: Corruption): Promise<boolean> {
    return path.endsWith('.map') ? true : (await this.#findRelationName(path)) !== null;
  }

  async #describe({ path, block }: Corruption): Promise<string> {
    const name = (await this.#findRelationName(path)) ?? path;
    return block === null
      ? `The file of ${name} (${path}) is missing`
      : `Block ${block} of ${name} (${path}) is damaged`;
  }

  /** Returns the name of a file's relation with its database, or null if there is no such relation or the server cannot be queried. */
  async #findRelationName(path: string): Promise<string | null> {
    const [, space, database, node] = /^(?:pg_tblspc\/(\d+)\/[^/]+|base|global)\/(?:(\d+)\/)?(\d+)/.exec(path) ?? [];
    if (node === undefined) return null;
    const spaceOid = path.startsWith('global') ? '1664' : (space ?? '1663');
    try {
      const name =
        database === undefined
          ? null
          : await this.#queryValue(null, `SELECT datname AS name FROM pg_catalog.pg_database WHERE oid = ${database}`);
      const relation = await this.#queryValue(
        name,
        `SELECT pg_catalog.pg_filenode_relation(${spaceOid}, ${node})::pg_catalog.text AS name`,
      );
      return relation === null ? null : name === null ? relation : `${relation} in database ${name}`;
    } catch {
      return null;
    }
  }

  async #queryValue(database: string | null, sql: string): Promise<string | null> {
    const endpoint = { ...this.#options.endpoint(), ...(database === null ? {} : { database }) };
    const use = (connection: Connection): ReturnType<Connection['query']> => connection.query(sql);
    return (await withConnection(endpoint, { timeoutMs: TIMEOUT_MS }, use))[0]?.[0]?.['name'] ?? null;
  }
}
