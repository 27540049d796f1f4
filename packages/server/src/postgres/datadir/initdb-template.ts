// Keeps the output of initdb in the startup cache, because writing it again takes a fraction of initdb's time. A
// template holds no password, and each directory that is made from it gets an identity of its own.

import { createHash, randomBytes } from 'node:crypto';
import {
  closeSync,
  constants,
  existsSync,
  fchownSync,
  lchownSync,
  lstatSync,
  mkdirSync,
  openSync,
  readdirSync,
  readSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { delimiter, join, relative } from 'node:path';
import { deserialize, serialize } from 'node:v8';
import { readCacheEntry, writeCacheEntry } from '../../startup/cache.ts';
import { parseControlFile, withNewIdentity } from '../formats/control-file.ts';
import type { PostgresProvider } from '../install/provider.ts';
import type { OsAccount } from '../os/account.ts';
import { postgresEnvironment } from '../os/command.ts';

/** Relative paths, with parents before their children. The content of a directory is null. */
type Template = Map<string, Buffer | null>;

const CONTROL_FILE = 'global/pg_control';
const WAL_SEGMENT = /^pg_wal\/[0-9A-F]{24}$/;
/** The offsets of xlp_pageaddr and xlp_sysid in a segment's first page (XLogLongPageHeaderData in xlog_internal.h). */
const PAGE_ADDRESS_OFFSET = 8;
const SYSTEM_ID_OFFSET = 24;

/** initdb records the time zone, the installed locales and the versions of the libraries that sort text. */
const SYSTEM_INPUTS = ['/etc/localtime', '/usr/lib/locale', '/usr/lib/locale/locale-archive', '/etc/ld.so.cache'];

/**
 * Returns a key that changes with the inputs of initdb. `recipe` holds its arguments and the statements that follow.
 * The key also changes every day, which limits the effect of any other change of the system.
 */
export function computeTemplateKey({ postgres, initdb, version }: PostgresProvider, recipe: unknown): string {
  const { PATH = '', TZ } = postgresEnvironment();
  const files = [postgres, initdb, ...SYSTEM_INPUTS].map(path => {
    const info = statSync(path, { throwIfNoEntry: false });
    return [path, info?.ino, info?.size, info?.mtimeMs];
  });
  const listsLocales = PATH.split(delimiter).some(directory => existsSync(join(directory, 'locale')));
  return JSON.stringify(['initdb', version.text, recipe, files, listsLocales, TZ, new Date().toDateString()]);
}

/** Stores a data directory that was shut down cleanly, unless the layout of its control file is unknown. */
export function saveTemplate(key: string, directory: string): void {
  writeCacheEntry(key, () => {
    const files = readTree(directory);
    const control = files.get(CONTROL_FILE)!;
    // This throws for a control file that could not be changed later.
    withNewIdentity(control, 0n);
    const { redoLsn } = parseControlFile(control);
    const template: Template = new Map();
    // The four databases have nearly the same files, and `serialize` stores a repeated object once.
    const contentsByDigest = new Map<string, Buffer>();
    const share = (content: Buffer): Buffer => {
      const digest = createHash('sha256').update(content).digest('hex');
      return contentsByDigest.get(digest) ?? contentsByDigest.set(digest, content).get(digest)!;
    };
    for (const [name, content] of files) {
      // Segments that end before the last checkpoint are not needed. That includes the recycled ones.
      const isOldWal =
        WAL_SEGMENT.test(name) && content!.readBigUInt64LE(PAGE_ADDRESS_OFFSET) + BigInt(content!.length) <= redoLsn;
      if (!isOldWal) template.set(name, content && share(content));
    }
    return serialize(template);
  });
}

/**
 * Creates `directory` from the template, with a new system identifier and without fsync. Returns false, having written
 * nothing, if there is no template.
 */
export function writeFromTemplate(key: string, account: OsAccount | null, directory: string): boolean {
  const entry = readCacheEntry(key);
  if (entry === null) return false;
  const template = deserialize(entry) as Template;
  // As in BootStrapXLOG (xlog.c), the upper half is the time of creation.
  const systemId = (BigInt(Math.floor(Date.now() / 1000)) << 32n) | BigInt(randomBytes(4).readUInt32LE());
  template.set(CONTROL_FILE, withNewIdentity(template.get(CONTROL_FILE)!, systemId));
  for (const [name, content] of [['', null] as const, ...template]) {
    const path = join(directory, name);
    if (content === null) {
      mkdirSync(path, { mode: 0o700 });
      if (account) lchownSync(path, account.uid, account.gid);
      continue;
    }
    if (WAL_SEGMENT.test(name)) content.writeBigUInt64LE(systemId, SYSTEM_ID_OFFSET);
    const fd = openSync(path, 'wx', 0o600);
    try {
      if (account) fchownSync(fd, account.uid, account.gid);
      writeFileSync(fd, content);
    } finally {
      closeSync(fd);
    }
  }
  return true;
}

/**
 * Reads all files into one block of memory. The C library returns such a block to the system, whereas a thousand small
 * ones would leave 15 MB in the heap of the supervisor.
 */
function readTree(directory: string): Template {
  const entries = readdirSync(directory, { recursive: true, withFileTypes: true }).map(entry => {
    const path = join(entry.parentPath, entry.name);
    return { path, size: entry.isDirectory() ? null : lstatSync(path).size };
  });
  let unused = Buffer.allocUnsafeSlow(entries.reduce((sum, { size }) => sum + (size ?? 0), 0));
  const tree: Template = new Map();
  for (const { path, size } of entries) {
    tree.set(relative(directory, path), size === null ? null : readWithoutFollowing(path, unused.subarray(0, size)));
    unused = unused.subarray(size ?? 0);
  }
  return tree;
}

/** Fills and returns `content`. This process may be root, while PostgreSQL's account owns the directory. */
function readWithoutFollowing(path: string, content: Buffer): Buffer {
  const fd = openSync(path, constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK);
  try {
    if (readSync(fd, content) !== content.length) throw new Error(`${path} has changed while it was read`);
    return content;
  } finally {
    closeSync(fd);
  }
}
