// Runs a bundled program with V8's code cache, which saves parsing and compiling it again at every start. build.mjs
// writes a small entry point for each program, which calls this module.

import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { dirname } from 'node:path';
import { Script } from 'node:vm';
import { Worker, workerData } from 'node:worker_threads';
import { readCacheEntry, writeCacheEntry } from './cache.ts';

/** A program has usually started by then. The cache gets the functions that have run so far. */
const STARTED_AFTER_MS = 3000;

export interface BundledProgram {
  /** The absolute path of an ASCII file with one function of CommonJS's arguments. It must not use `import()`. */
  readonly file: string;
  /** A hash of that file. V8 checks only that cached code belongs to a source of the same length. */
  readonly digest: string;
}

/** Runs the program and returns its exports. `variant` distinguishes runs that use different parts of the program. */
export function launch({ file, digest }: BundledProgram, variant = ''): unknown {
  const { version, arch, execArgv, env } = process;
  const key = JSON.stringify(['code', file, digest, variant, version, arch, execArgv, env['NODE_OPTIONS']]);
  const cachedData = readCacheEntry(key) ?? undefined;
  const script = new Script(readFileSync(file, 'latin1'), { filename: file, ...(cachedData && { cachedData }) });
  let needsSaving = cachedData === undefined || script.cachedDataRejected;
  // A program that has failed may have compiled little.
  process.on(
    'exit',
    exitCode => exitCode === 0 && needsSaving && writeCacheEntry(key, () => script.createCachedData()),
  );
  setTimeout(() => {
    if (needsSaving) saveInThread(key, script.createCachedData());
    needsSaving = false;
  }, STARTED_AFTER_MS).unref();
  const module = { exports: {} };
  script.runInThisContext()(module, createRequire(file), file, dirname(file));
  return module.exports;
}

/** A running program must not wait for a disk, so this module runs again in a thread that writes the entry. */
function saveInThread(key: string, code: Buffer): void {
  // Without the entry, the next start is only slower.
  new Worker(new URL(import.meta.url), { workerData: { cacheEntry: { key, code } } }).on('error', () => undefined);
}

if (workerData?.cacheEntry) writeCacheEntry(workerData.cacheEntry.key, () => Buffer.from(workerData.cacheEntry.code));
