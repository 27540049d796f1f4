// Reads YAML configuration files and the files that they refer to.

import { resolve } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { readFile, stat } from '@understudy/os/fs';
import { parseDocument } from 'yaml';

/** The file to look for in the project's directory when none is specified. */
export const DEFAULT_CONFIG_FILE = 'understudy.yaml';

/** Far larger than any hand-written configuration. */
const MAX_FILE_BYTES = 1024 * 1024;

export interface ConfigFile {
  readonly path: string;
  readonly content: Readonly<Record<string, unknown>>;
}

/**
 * Reads the given file, or understudy.yaml if `fileName` is null. Returns null if that default file does not exist.
 * Throws `bad-config`.
 */
export async function readConfigFile(cwd: string, fileName: string | null): Promise<ConfigFile | null> {
  const path = resolve(cwd, fileName ?? DEFAULT_CONFIG_FILE);
  const text = await readText(path, fileName !== null);
  if (text === null) return null;
  const document = parseDocument(text, { uniqueKeys: true });
  const problem = document.errors[0];
  if (problem) throw new UnderstudyError('bad-config', { path, why: problem.message.replace(/\n.*/s, '') });
  const content: unknown = document.toJS({ maxAliasCount: 100 });
  if (content === null) return { path, content: {} };
  if (typeof content !== 'object' || Array.isArray(content)) {
    throw new UnderstudyError('bad-config', { path, why: 'it must hold keys and values' });
  }
  return { path, content: content as Readonly<Record<string, unknown>> };
}

/** Reads a file that a configuration refers to, such as a certificate. Throws `bad-config`. */
export async function readReferencedFile(path: string): Promise<string> {
  try {
    return await readFileOrPipe(path);
  } catch (error) {
    throw new UnderstudyError('bad-config', { path, why: (error as Error).message }, { cause: error });
  }
}

const textsOfPipes = new Map<string, string>();

/** Remembers the text of a pipe, such as `<(command)`, because a reload would find it empty or wait for a writer. */
async function readFileOrPipe(path: string): Promise<string> {
  const known = textsOfPipes.get(path);
  if (known !== undefined) return known;
  const stats = await stat(path).catch(() => null);
  const text = await readFile(path, 'utf8');
  if (stats?.isFIFO()) textsOfPipes.set(path, text);
  return text;
}

async function readText(path: string, mustExist: boolean): Promise<string | null> {
  try {
    const text = await readFileOrPipe(path);
    if (text.length > MAX_FILE_BYTES) throw new Error(`it is larger than ${MAX_FILE_BYTES} bytes`);
    return text;
  } catch (error) {
    if (!mustExist && (error as NodeJS.ErrnoException).code === 'ENOENT') return null;
    throw new UnderstudyError('bad-config', { path, why: (error as Error).message }, { cause: error });
  }
}
