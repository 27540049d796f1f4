// Detects corrupt pages and missing relation files by reading a server's data directory directly. The agent runs the scan in small steps in the background.

import { stat } from 'node:fs/promises';
import { join } from 'node:path';
import { type Connection, type Endpoint, withConnection } from './connection.ts';
import { checkPages, checkRelation, type Corruption, findRelationPathsInLog, listRelationFiles } from './damage.ts';
import { readLog } from './log-file.ts';
import { PAGE_BYTES } from './page-checksum.ts';

const TIMEOUT_MS = 5000;
/** The maximum number of files from log messages that are checked in one step. */
const MAX_LOGGED_PATHS = 20;

export interface ChecksumScanOptions {
  readonly dataDirectory: string;
  readonly logFile: string;
  /** Returns an endpoint with superuser access. */
  readonly endpoint: () => Endpoint;
}

/** Scans a server's files for corruption. It first checks the files that PostgreSQL has logged errors about, and then works through all files incrementally. Once found, corruption is rechecked at every step until it disappears, for example after a new clone. */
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
      // The data directory is missing while a new clone is in progress.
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
      if (corruption !== null && (corruption.block === null ? await this.#isStillReferenced(corruption) : await this.#canCheckPages())) return corruption;
    }
    return null;
  }

  async #canCheckPages(): Promise<boolean> {
    const sql = "SELECT pg_catalog.current_setting('data_checksums') || pg_catalog.current_setting('block_size') AS name";
    this.#hasChecksums ??= await this.#queryValue(null, sql).then(
      result => result === `on${PAGE_BYTES}`,
      () => null,
    );
    return this.#hasChecksums === true;
  }

  /** Most files are small, so one step covers several of them. */
  async #continuePass(pages: number): Promise<Corruption | null> {
    for (let remaining = pages; remaining > 0 && this.#files.length > 0; ) {
      const from = this.#page;
      const { corruption, next, pagesChecked } = await checkPages(this.#options.dataDirectory, this.#files[0]!, from, remaining);
      if (corruption !== null) return corruption;
      this.#page = next ?? 0;
      remaining -= Math.max(1, pagesChecked);
      if (next === null) this.#files.shift();
    }
    return null;
  }

  /** A missing file is harmless if its relation was dropped, in which case PostgreSQL no longer knows the file node. */
  async #isStillReferenced({ path }: Corruption): Promise<boolean> {
    return path.endsWith('.map') ? true : (await this.#findRelationName(path)) !== null;
  }

  async #describe({ path, block }: Corruption): Promise<string> {
    const name = (await this.#findRelationName(path)) ?? path;
    return block === null ? `The file of ${name} (${path}) is missing` : `Block ${block} of ${name} (${path}) is damaged`;
  }

  /** Returns the name of a file's relation with its database, or null if PostgreSQL does not know it or cannot be queried. */
  async #findRelationName(path: string): Promise<string | null> {
    const [, space, database, node] = /^(?:pg_tblspc\/(\d+)\/[^/]+|base|global)\/(?:(\d+)\/)?(\d+)/.exec(path) ?? [];
    if (node === undefined) return null;
    const spaceOid = path.startsWith('global') ? '1664' : (space ?? '1663');
    try {
      const name =
        database === undefined ? null : await this.#queryValue(null, `SELECT datname AS name FROM pg_catalog.pg_database WHERE oid = ${database}`);
      const relation = await this.#queryValue(name, `SELECT pg_catalog.pg_filenode_relation(${spaceOid}, ${node})::pg_catalog.text AS name`);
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
