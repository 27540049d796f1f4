// Detects corrupt pages and missing relation files by reading a server's data directory directly. The agent runs the scan in small steps in the background.

import { stat } from 'node:fs/promises';
import { join } from 'node:path';
import { type Connection, type Endpoint, withConnection } from './connection.ts';
import { checkPages, checkRelation, type Damage, pathsIn, relationFiles } from './damage.ts';
import { readLog } from './log-file.ts';
import { PAGE_BYTES } from './page-checksum.ts';

const DEADLINE_MS = 5000;
/** The maximum number of files from log messages that are checked in one step. */
const MOST_PATHS = 20;

export interface SearchPorts {
  readonly dataDirectory: string;
  readonly logFile: string;
  /** Returns an endpoint with superuser access. */
  readonly endpoint: () => Endpoint;
}

/** Scans a server's files for corruption. It first checks the files that PostgreSQL has logged errors about, and then works through all files incrementally. Once found, corruption is rechecked at every step until it disappears, for example after a new clone. */
export class DamageSearch {
  readonly #ports: SearchPorts;
  #logOffset: number | null = null;
  #files: string[] = [];
  #page = 0;
  /** Null until the server could be queried. */
  #hasChecksums: boolean | null = null;
  #found: { readonly damage: Damage; readonly words: string } | null = null;

  constructor(ports: SearchPorts) {
    this.#ports = ports;
  }

  /** True if the current pass has no files left. */
  get isThrough(): boolean {
    return this.#files.length === 0;
  }

  /** Starts a pass over all relation files. The pass is empty if data checksums are off. */
  async beginPass(): Promise<void> {
    this.#files = (await this.#canCheckPages()) ? [...(await relationFiles(this.#ports.dataDirectory))] : [];
    this.#page = 0;
  }

  /** Checks about `pages` more pages. Returns a message describing the corruption, or null if none is known. */
  async step(pages: number): Promise<string | null> {
    const { dataDirectory } = this.#ports;
    if (this.#found !== null) {
      const { damage, words } = this.#found;
      // The data directory is missing while a new clone is in progress.
      if (!(await stat(join(dataDirectory, 'PG_VERSION')).catch(() => null))) return words;
      const still = await checkRelation(dataDirectory, damage.path);
      if (still !== null && (still.block !== null || (await this.#isMissed(still)))) return words;
      this.#found = null;
      this.#files = [];
    }
    const damage = (await this.#checkComplaints()) ?? (await this.#goOn(pages));
    if (damage === null) return null;
    this.#found = { damage, words: await this.#describe(damage) };
    return this.#found.words;
  }

  async #checkComplaints(): Promise<Damage | null> {
    const { dataDirectory, logFile } = this.#ports;
    const { text, end } = await readLog(logFile, this.#logOffset);
    this.#logOffset = end;
    for (const path of pathsIn(text).slice(0, MOST_PATHS)) {
      const damage = await checkRelation(dataDirectory, path);
      if (damage !== null && (damage.block === null ? await this.#isMissed(damage) : await this.#canCheckPages())) return damage;
    }
    return null;
  }

  async #canCheckPages(): Promise<boolean> {
    const question = "SELECT pg_catalog.current_setting('data_checksums') || pg_catalog.current_setting('block_size') AS name";
    this.#hasChecksums ??= await this.#ask(null, question).then(
      answer => answer === `on${PAGE_BYTES}`,
      () => null,
    );
    return this.#hasChecksums === true;
  }

  /** Most files are small, so one step covers several of them. */
  async #goOn(pages: number): Promise<Damage | null> {
    for (let left = pages; left > 0 && this.#files.length > 0; ) {
      const from = this.#page;
      const { damage, next, looked } = await checkPages(this.#ports.dataDirectory, this.#files[0]!, from, left);
      if (damage !== null) return damage;
      this.#page = next ?? 0;
      left -= Math.max(1, looked);
      if (next === null) this.#files.shift();
    }
    return null;
  }

  /** A missing file is harmless if its relation was dropped, in which case PostgreSQL no longer knows the file node. */
  async #isMissed({ path }: Damage): Promise<boolean> {
    return path.endsWith('.map') ? true : (await this.#relationOf(path)) !== null;
  }

  async #describe({ path, block }: Damage): Promise<string> {
    const name = (await this.#relationOf(path)) ?? path;
    return block === null ? `The file of ${name} (${path}) is missing` : `Block ${block} of ${name} (${path}) is damaged`;
  }

  /** Returns the name of a file's relation with its database, or null if PostgreSQL does not know it or cannot be queried. */
  async #relationOf(path: string): Promise<string | null> {
    const [, space, database, node] = /^(?:pg_tblspc\/(\d+)\/[^/]+|base|global)\/(?:(\d+)\/)?(\d+)/.exec(path) ?? [];
    if (node === undefined) return null;
    const spaceOid = path.startsWith('global') ? '1664' : (space ?? '1663');
    try {
      const name =
        database === undefined ? null : await this.#ask(null, `SELECT datname AS name FROM pg_catalog.pg_database WHERE oid = ${database}`);
      const relation = await this.#ask(name, `SELECT pg_catalog.pg_filenode_relation(${spaceOid}, ${node})::pg_catalog.text AS name`);
      return relation === null ? null : name === null ? relation : `${relation} in database ${name}`;
    } catch {
      return null;
    }
  }

  async #ask(database: string | null, question: string): Promise<string | null> {
    const endpoint = { ...this.#ports.endpoint(), ...(database === null ? {} : { database }) };
    const use = (connection: Connection): ReturnType<Connection['query']> => connection.query(question);
    return (await withConnection(endpoint, { deadlineMs: DEADLINE_MS }, use))[0]?.[0]?.['name'] ?? null;
  }
}
