// Sets up the stacks whose packages come from npm.

import { cpSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { nodeModules, stackFile } from '../software.ts';
import type { Site } from '../stack.ts';

/** Copies a folder of this directory to the site, and links its installed packages. */
export function copyNodeProject(folder: string, { directory }: Site): void {
  cpSync(stackFile(folder), directory, { recursive: true });
  symlinkSync(nodeModules(folder), join(directory, 'node_modules'));
}
