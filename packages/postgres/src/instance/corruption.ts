// Detects corrupt pages and missing relation files by reading a server's data directory directly. The agent runs the
// scan in small steps in the background.

import { dirname, join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { succeeds } from '@understudy/os';
import { type FileHandle, open, readdir, stat } from '@understudy/os/fs';
import { type Endpoint, queryOnce } from '../client/connection.ts';
import { isValidPage, PAGE_BYTES } from '../formats/page-checksum.ts';
import { readLogFromOffset } from './log-file.ts';

/** A corrupt page or a missing file in a data directory. */
export interface DataCorruption {
  /** The path relative to the data directory, without the segment number. */
  readonly path: string;
  /** The number of the corrupt block, or null if the whole file is missing. */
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

/**
 * Returns the relation files that are mentioned in error lines of a server log. Any client can make such a line appear,
 * for example with RAISE, so a mention alone does not mean that the file is corrupt.
 */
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
  const listChildren = async (path: string): Promise<readonly string[]> =>
    (await readdir(join(dataDirectory, path)).catch(() => [])).map(name => `${path}/${name}`);
  const tablespaceDirectories = (await Promise.all((await listChildren('pg_tblspc')).map(listChildren)))
    .flat()
    .filter(path => /\/PG_[^/.]+$/.test(path));
  const databases = (await Promise.all(['base', ...tablespaceDirectories].map(listChildren))).flat();
  const files = (await Promise.all(['global', ...databases].map(listChildren))).flat();
  return files.filter(path => /\/\d+(?:_\w+)?(?:\.\d+)?$/.test(path));
}

interface PageCheckResult {
  readonly corruption: DataCorruption | null;
  /** The page to continue from, or null at the end of the file. */
  readonly nextPage: number | null;
  readonly pagesChecked: number;
}

/**
 * Verifies the checksums of about `maxPages` pages of one file, starting at `firstPage`. A missing file is not reported
 * as corrupt.
 */
export async function verifyPageChecksums(
  dataDirectory: string,
  path: string,
  firstPage: number,
  maxPages: number,
): Promise<PageCheckResult> {
  const file = await open(join(dataDirectory, path), 'r').catch(() => null);
  if (file === null) return { corruption: null, nextPage: null, pagesChecked: 0 };
  const segment = Number(/\.(\d+)$/.exec(path)?.[1] ?? 0);
  try {
    for (let pageIndex = firstPage; pageIndex < firstPage + maxPages; pageIndex += CHUNK_PAGES) {
      const words = await readPagesAsWords(file, pageIndex, CHUNK_PAGES);
      const pages = Math.floor(words.length / (PAGE_BYTES / 4));
      for (let i = 0; i < pages; i++) {
        const block = segment * SEGMENT_PAGES + pageIndex + i;
        if (isValidPage(slicePage(words, i), block) || !(await isStillCorrupt(file, pageIndex + i, block))) continue;
        return {
          corruption: { path: path.replace(/\.\d+$/, ''), block },
          nextPage: null,
          pagesChecked: pageIndex + i - firstPage,
        };
      }
      if (pages < CHUNK_PAGES) return { corruption: null, nextPage: null, pagesChecked: pageIndex + pages - firstPage };
    }
    const nextPage = firstPage + Math.ceil(maxPages / CHUNK_PAGES) * CHUNK_PAGES;
    return { corruption: null, nextPage, pagesChecked: nextPage - firstPage };
  } finally {
    await file.close();
  }
}

/** Checks that a relation's file exists, and verifies all its segments. Returns the first corruption found, or null. */
export async function verifyRelationFiles(dataDirectory: string, path: string): Promise<DataCorruption | null> {
  if (!(await fileExists(dataDirectory, path))) return { path, block: null };
  if (path.endsWith('.map')) return null;
  for (let segment = 0; ; segment++) {
    const name = segment === 0 ? path : `${path}.${segment}`;
    if (segment > 0 && !(await fileExists(dataDirectory, name))) return null;
    const { corruption } = await verifyPageChecksums(dataDirectory, name, 0, SEGMENT_PAGES);
    if (corruption) return corruption;
  }
}

async function fileExists(dataDirectory: string, path: string): Promise<boolean> {
  return await succeeds(stat(join(dataDirectory, path)));
}

async function isStillCorrupt(file: FileHandle, pageIndex: number, block: number): Promise<boolean> {
  for (let attempt = 1; attempt < READ_ATTEMPTS; attempt++) {
    await delay(REREAD_DELAY_MS);
    const words = await readPagesAsWords(file, pageIndex, 1);
    if (words.length < PAGE_BYTES / 4 || isValidPage(slicePage(words, 0), block)) return false;
  }
  return true;
}

async function readPagesAsWords(file: FileHandle, pageIndex: number, pages: number): Promise<Uint32Array> {
  const bytes = new Uint8Array(pages * PAGE_BYTES);
  const { bytesRead } = await file.read(bytes, 0, bytes.length, pageIndex * PAGE_BYTES);
  return new Uint32Array(bytes.buffer, 0, Math.floor(bytesRead / 4));
}

function slicePage(words: Uint32Array, index: number): Uint32Array {
  return words.subarray((index * PAGE_BYTES) / 4, ((index + 1) * PAGE_BYTES) / 4);
}

const QUERY_TIMEOUT_MS = 5000;
/** The maximum number of files from log messages that are checked in one step. */
const MAX_LOGGED_PATHS = 20;

export interface CorruptionScanOptions {
  readonly dataDirectory: string;
  readonly logFile: string;
  /** Returns an endpoint with superuser access. */
  readonly endpoint: () => Endpoint;
}

/**
 * Scans a server's files for corruption. Each step first checks the files that PostgreSQL has logged errors about, and
 * then continues a pass over all files. Once the scan has found corruption, each step only rechecks that relation,
 * until the corruption disappears (for example, after the member is cloned again).
 */
export class CorruptionScan {
  readonly #options: CorruptionScanOptions;
  #logOffset: number | null = null;
  #remainingFiles: string[] = [];
  #nextPage = 0;
  /**
   * True if data checksums are on and the block size is `PAGE_BYTES`. Null until a query for these settings has
   * succeeded.
   */
  #hasChecksums: boolean | null = null;
  #knownCorruption: { readonly corruption: DataCorruption; readonly message: string } | null = null;

  constructor(options: CorruptionScanOptions) {
    this.#options = options;
  }

  /** True if the current pass has no files left. */
  get isPassComplete(): boolean {
    return this.#remainingFiles.length === 0;
  }

  /** Starts a pass over all relation files. The pass is empty if data checksums are off. */
  async beginPass(): Promise<void> {
    this.#remainingFiles = (await this.#canCheckPages())
      ? [...(await listRelationFiles(this.#options.dataDirectory))]
      : [];
    this.#nextPage = 0;
  }

  /** Checks about `pages` more pages. Returns a message describing the corruption, or null if none is known. */
  async step(pages: number): Promise<string | null> {
    const { dataDirectory } = this.#options;
    if (this.#knownCorruption !== null) {
      const { corruption, message } = this.#knownCorruption;
      // The data directory is missing while the member is being cloned again. Keep reporting the corruption until the
      // clone is done.
      if (!(await stat(join(dataDirectory, 'PG_VERSION')).catch(() => null))) return message;
      const recheck = await verifyRelationFiles(dataDirectory, corruption.path);
      if (recheck !== null && (recheck.block !== null || (await this.#isStillReferenced(recheck)))) return message;
      this.#knownCorruption = null;
      this.#remainingFiles = [];
    }
    const corruption = (await this.#checkLoggedPaths()) ?? (await this.#continuePass(pages));
    if (corruption === null) return null;
    this.#knownCorruption = { corruption, message: await this.#describe(corruption) };
    return this.#knownCorruption.message;
  }

  async #checkLoggedPaths(): Promise<DataCorruption | null> {
    const { dataDirectory, logFile } = this.#options;
    const { text, endOffset } = await readLogFromOffset(logFile, this.#logOffset);
    this.#logOffset = endOffset;
    for (const path of findRelationPathsInLog(text).slice(0, MAX_LOGGED_PATHS)) {
      const corruption = await verifyRelationFiles(dataDirectory, path);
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

  /**
   * Checks about `pages` more pages of the current pass. Most files are small, so this usually covers several files.
   */
  async #continuePass(pages: number): Promise<DataCorruption | null> {
    for (let remaining = pages; remaining > 0 && this.#remainingFiles.length > 0;) {
      const from = this.#nextPage;
      const { corruption, nextPage, pagesChecked } = await verifyPageChecksums(
        this.#options.dataDirectory,
        this.#remainingFiles[0]!,
        from,
        remaining,
      );
      if (corruption !== null) return corruption;
      this.#nextPage = nextPage ?? 0;
      remaining -= Math.max(1, pagesChecked);
      if (nextPage === null) this.#remainingFiles.shift();
    }
    return null;
  }

  /**
   * Returns true if the server needs the missing file. The path may be a client's invention, the file of a dropped
   * relation, or a file that is absent by design, such as a free space map or an unlogged table on a replica.
   */
  async #isStillReferenced({ path }: DataCorruption): Promise<boolean> {
    if (!path.endsWith('.map')) return (await this.#findRelationName(path, true)) !== null;
    if (path.startsWith('global')) return true;
    // Only the directory in a database's default tablespace has a map. A limit of -2 marks a database being dropped.
    const [, tablespace = '1663', database] = /^(?:pg_tblspc\/(\d+)\/[^/]+|base)\/(\d+)/.exec(path) ?? [];
    const sql = `SELECT datname AS name FROM pg_catalog.pg_database
      WHERE oid = ${database} AND dattablespace = ${tablespace} AND datconnlimit <> -2`;
    return (
      (await fileExists(this.#options.dataDirectory, dirname(path))) &&
      (await this.#queryValue(null, sql).catch(() => null)) !== null
    );
  }

  async #describe({ path, block }: DataCorruption): Promise<string> {
    const name = (await this.#findRelationName(path, false)) ?? path;
    return block === null
      ? `The file of ${name} (${path}) is missing`
      : `Block ${block} of ${name} (${path}) is damaged`;
  }

  /**
   * Returns the name of a file's relation with its database, or null if there is no such relation or the server cannot
   * be queried. With `mustBeRequired`, only the main fork of a permanent relation counts.
   */
  async #findRelationName(path: string, mustBeRequired: boolean): Promise<string | null> {
    const [, tablespace, database, filenode] =
      /^(?:pg_tblspc\/(\d+)\/[^/]+|base|global)\/(?:(\d+)\/)?(\d+)/.exec(path) ?? [];
    if (filenode === undefined) return null;
    const tablespaceOid = path.startsWith('global') ? '1664' : (tablespace ?? '1663');
    try {
      const name =
        database === undefined
          ? null
          : await this.#queryValue(null, `SELECT datname AS name FROM pg_catalog.pg_database WHERE oid = ${database}`);
      const relation = await this.#queryValue(
        name,
        `SELECT oid::pg_catalog.regclass::pg_catalog.text AS name FROM pg_catalog.pg_class
          WHERE oid = pg_catalog.pg_filenode_relation(${tablespaceOid}, ${filenode})
          ${mustBeRequired ? `AND relpersistence = 'p' AND pg_catalog.pg_relation_filepath(oid) = '${path}'` : ''}`,
      );
      return relation === null ? null : name === null ? relation : `${relation} in database ${name}`;
    } catch {
      return null;
    }
  }

  async #queryValue(database: string | null, sql: string): Promise<string | null> {
    const endpoint = { ...this.#options.endpoint(), ...(database === null ? {} : { database }) };
    return (await queryOnce(endpoint, { timeoutMs: QUERY_TIMEOUT_MS }, sql))[0]?.[0]?.['name'] ?? null;
  }
}
