// Lists and installs the third-party drivers and ORMs that the client tests run.

import { cpSync, mkdirSync, readdirSync, rmSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { installFromLockFile } from '../support/install.ts';

export const CLIENTS_DIRECTORY: string = fileURLToPath(new URL('.', import.meta.url));
const drivers = readdirSync(join(CLIENTS_DIRECTORY, 'drivers')).filter(name => name.endsWith('.mjs'));
/** The drivers that run on the in-process client. postgres.js does not use pg, so it can only go through the router. */
export const IN_PROCESS_DRIVERS: readonly string[] = drivers.filter(name => name !== 'postgres.mjs');
/**
 * The drivers that run through the router. Slonik always uses the pg that is installed for it, which here is the
 * in-process client.
 */
export const ROUTER_DRIVERS: readonly string[] = drivers.filter(name => name !== 'slonik.mjs');

/** Installs the drivers and ORMs, and the in-process client next to them. */
export function installDrivers(): void {
  installFromLockFile(CLIENTS_DIRECTORY);
  installClient();
}

/**
 * Copies the built in-process client into node_modules as an install would. For Slonik, which has no option to choose
 * its pg module, the client is also linked in place of pg.
 */
function installClient(): void {
  const from = join(CLIENTS_DIRECTORY, '..', '..', 'packages', 'client');
  const to = join(CLIENTS_DIRECTORY, 'node_modules', '@understudy', 'client');
  rmSync(to, { recursive: true, force: true });
  for (const part of ['package.json', 'dist/index.cjs', 'dist/index.mjs', 'dist/lib'])
    cpSync(join(from, part), join(to, part), { recursive: true });
  const slonik = join(CLIENTS_DIRECTORY, 'node_modules', '@slonik', 'pg-driver', 'node_modules');
  mkdirSync(slonik, { recursive: true });
  rmSync(join(slonik, 'pg'), { force: true });
  symlinkSync(to, join(slonik, 'pg'));
}
