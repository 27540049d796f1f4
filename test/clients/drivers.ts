// Lists and installs the third-party drivers and ORMs that the client tests run.

import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { installFromLockFile } from '../support/install.ts';

export const CLIENTS_DIRECTORY: string = fileURLToPath(new URL('.', import.meta.url));
export const DRIVERS: readonly string[] = readdirSync(join(CLIENTS_DIRECTORY, 'drivers')).filter(name =>
  name.endsWith('.mjs'),
);

export const installDrivers = (): void => installFromLockFile(CLIENTS_DIRECTORY);
