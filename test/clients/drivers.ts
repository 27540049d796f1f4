// Lists and installs the third-party drivers and ORMs that the client tests run.

import { basename } from 'node:path';
import { fileURLToPath } from 'node:url';
import { listProjectFiles } from '../../scripts/project-files.ts';
import { installFromLockFile } from '../support/install.ts';

export const CLIENTS_DIRECTORY: string = fileURLToPath(new URL('.', import.meta.url));
export const DRIVERS: readonly string[] = listProjectFiles('test/clients/drivers', /\.mjs$/).map(path =>
  basename(path),
);

export const installDrivers = (): void => installFromLockFile(CLIENTS_DIRECTORY);
