// Manages the password file that a replica's walreceiver authenticates with. The file is named after the
// application_name, and is stored outside the data directory.
//
// Deleting the file guarantees that the replica cannot reconnect to its upstream. Clearing primary_conninfo is not
// enough, because a startup process that has not reloaded yet may launch one more walreceiver. Without the file, that
// walreceiver cannot authenticate. The replica connects to its next upstream under another application_name, so the
// deleted file never reappears.

import { join } from 'node:path';
import {
  chownToAccount,
  exists,
  nullIfMissing,
  type OsAccount,
  replaceFileWithoutFsync,
  SerialQueue,
} from '@understudy/os';
import { mkdir, readdir, readFile, rm } from '@understudy/os/fs';

/** Changes run one at a time, so that no deletion can happen between the check and the write of `updatePassfile`. */
const changes = new SerialQueue();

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
): Promise<void> {
  return changes.run(async () => {
    await mkdir(passfileDirectory, { recursive: true, mode: 0o700 });
    await chownToAccount(account, passfileDirectory);
    const path = passfilePath(passfileDirectory, applicationName);
    await removeExcept(passfileDirectory, path);
    await replaceFileWithoutFsync(account, path, formatPassfileLine(password));
  });
}

/** Updates the password if the file exists. This function must never recreate a deleted file. */
export function updatePassfile(account: OsAccount | null, path: string, password: string): Promise<void> {
  return changes.run(async () => {
    if ((await exists(path)) && (await readFile(path, 'utf8')) !== formatPassfileLine(password))
      await replaceFileWithoutFsync(account, path, formatPassfileLine(password));
  });
}

function formatPassfileLine(password: string): string {
  return `*:*:*:*:${password.replace(/[\\:]/g, '\\$&')}\n`;
}

/** Returns the password with which the member last streamed, or null. Throws file system errors. */
export async function readPassfile(passfileDirectory: string): Promise<string | null> {
  const name = (await readdir(passfileDirectory).catch(nullIfMissing))?.find(each => each.endsWith('.pgpass'));
  if (name === undefined) return null;
  return (await readFile(join(passfileDirectory, name), 'utf8')).slice('*:*:*:*:'.length, -1).replace(/\\(.)/g, '$1');
}

/** Deletes all password files, so that no walreceiver can authenticate from now on. */
export function removePassfiles(passfileDirectory: string): Promise<void> {
  return changes.run(() => removeExcept(passfileDirectory, null));
}

async function removeExcept(directory: string, exceptPath: string | null): Promise<void> {
  const names = (await readdir(directory).catch(nullIfMissing)) ?? [];
  for (const path of names.map(name => join(directory, name))) {
    if (path !== exceptPath) await rm(path, { force: true });
  }
}
