// Manages the password file that a replica's walreceiver authenticates with. The file is named after the
// application_name, and is stored outside the data directory.
//
// Deleting the file guarantees that the replica cannot reconnect to its upstream. Clearing primary_conninfo is not
// enough, because a startup process that has not reloaded yet may launch one more walreceiver. Without the file, that
// walreceiver cannot authenticate. The replica connects to its next upstream under another application_name, so the
// deleted file never reappears.

import { existsSync, lchownSync, mkdirSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import type { OsAccount } from '../os/account.ts';
import { errnoOf } from '../os/errors.ts';
import { replaceFileWithoutFsync } from '../os/files.ts';

/** Returns the path of the password file for this application_name. */
export function passfilePath(passfileDirectory: string, applicationName: string): string {
  return join(passfileDirectory, `${applicationName}.pgpass`);
}

/**
 * Writes the password file for one application_name, and deletes all others. The file is not synced to disk, because it
 * is written again at every server start.
 */
export function writePassfile(
  account: OsAccount | null,
  passfileDirectory: string,
  applicationName: string,
  password: string,
): void {
  mkdirSync(passfileDirectory, { recursive: true, mode: 0o700 });
  if (account) lchownSync(passfileDirectory, account.uid, account.gid);
  const path = passfilePath(passfileDirectory, applicationName);
  removeExcept(passfileDirectory, path);
  replaceFileWithoutFsync(account, path, formatPassfileLine(password));
}

/**
 * Updates the password if the file exists. This function must never recreate a deleted file. It is synchronous, as is
 * removePassfiles, so no deletion can happen between the check and the write.
 */
export function updatePassfile(account: OsAccount | null, path: string, password: string): void {
  if (existsSync(path) && readFileSync(path, 'utf8') !== formatPassfileLine(password))
    replaceFileWithoutFsync(account, path, formatPassfileLine(password));
}

function formatPassfileLine(password: string): string {
  return `*:*:*:*:${password.replace(/[\\:]/g, '\\$&')}\n`;
}

/** Deletes all password files, so that no walreceiver can authenticate from now on. */
export function removePassfiles(passfileDirectory: string): void {
  removeExcept(passfileDirectory, null);
}

function removeExcept(directory: string, exceptPath: string | null): void {
  let names: readonly string[];
  try {
    names = readdirSync(directory);
  } catch (error) {
    if (errnoOf(error) === 'ENOENT') return;
    throw error;
  }
  for (const path of names.map(name => join(directory, name))) {
    if (path !== exceptPath) rmSync(path, { force: true });
  }
}
