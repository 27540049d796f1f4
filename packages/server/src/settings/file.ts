// Reads YAML configuration files and the files that they refer to.

import { resolve } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { readFile, stat } from '@understudy/os/fs';
import { isMap, isNode, isScalar, isSeq, LineCounter, parseDocument, visit } from 'yaml';

/** The file to look for in the project's directory when none is specified. */
export const DEFAULT_CONFIG_FILE = 'understudy.yaml';

/** Far larger than any hand-written configuration. */
const MAX_FILE_BYTES = 1024 * 1024;
const MAX_SYNTAX_ERRORS = 10;

/** An alias repeats a value without copying it, and each role may have one. */
const MAX_ALIASES = 100_000;
/** Below these keys, values go to PostgreSQL, for which `0600` and `1.10` are not numbers. */
const VERBATIM_KEYS = ['postgres', 'roles', 'databases'];

export interface SettingsFile {
  readonly path: string;
  readonly content: Readonly<Record<string, unknown>>;
}

export interface ConfigFile extends SettingsFile {
  readonly text: string;
  /** `accessRules`, `roles` and `databases`. The last two are not in `content`, so their mistakes stop no service. */
  readonly declared: Readonly<Record<string, unknown>>;
  /** Returns the line of the value, or of the nearest one around it. `lineInText` counts within a block of text. */
  findLine(path: readonly (string | number)[], lineInText?: number): number;
}

/**
 * Reads the given file, or understudy.yaml if `fileName` is null. Returns null if that default file does not exist.
 * Throws `bad-config`.
 */
export async function readConfigFile(cwd: string, fileName: string | null): Promise<ConfigFile | null> {
  const path = resolve(cwd, fileName ?? DEFAULT_CONFIG_FILE);
  const text = await readText(path, fileName !== null);
  if (text === null) return null;
  // A member reads its file every few seconds.
  if (lastFile?.path !== path || lastFile.text !== text) lastFile = parseConfigText(path, text);
  return lastFile;
}

let lastFile: ConfigFile | undefined;

/** Throws `bad-config`. `path` is only named in errors. */
export function parseConfigText(path: string, text: string): ConfigFile {
  const refuse = (why: string): never => {
    throw new UnderstudyError('bad-config', { path, why });
  };
  if (text.length > MAX_FILE_BYTES) refuse(`it is larger than ${MAX_FILE_BYTES} bytes`);
  if (text.includes('\0')) refuse('it is not UTF-8 text; save it as UTF-8');
  const lineCounter = new LineCounter();
  const document = parseDocument(text, { lineCounter, stringKeys: true, merge: true });
  const errors = document.errors
    .slice(0, MAX_SYNTAX_ERRORS)
    .map(({ message }) => message.replace(/:?\n.*/s, '').replace(/; please use \S+/, ''));
  if (errors.length > 0) refuse(errors.join('; '));
  for (const key of VERBATIM_KEYS) keepTypedText(document.get(key, true));
  let all: unknown;
  try {
    all = document.toJS({ maxAliasCount: MAX_ALIASES }) ?? {};
  } catch (error) {
    refuse((error as Error).message);
  }
  if (typeof all !== 'object' || Array.isArray(all)) refuse('it must hold keys and values');
  const { roles, databases, ...content } = all as Record<string, unknown>;
  const findLine: ConfigFile['findLine'] = (keys, lineInText = 0) => {
    let [node, offset]: [unknown, number] = [document.contents, 0];
    for (const key of keys) {
      const pairs = isMap(node) ? node.items : [];
      // The names of settings have been converted to lower case.
      const pair =
        pairs.find(each => String(each.key) === key) ?? pairs.find(each => String(each.key).toLowerCase() === key);
      node = isSeq(node) ? node.items[Number(key)] : pair?.value;
      const place = pair?.key ?? node;
      if (isNode(place)) offset = place.range![0];
    }
    return lineCounter.linePos(offset).line + (isScalar(node) && node.type === 'BLOCK_LITERAL' ? lineInText : 0);
  };
  return { path, text, content, declared: { roles, databases, accessRules: content['accessRules'] }, findLine };
}

/** An empty value and `null` stay null, except in a list of names. */
function keepTypedText(section: unknown): void {
  if (isNode(section))
    visit(section, {
      Scalar(position, node) {
        const isConverted = node.value === null ? typeof position === 'number' : typeof node.value !== 'string';
        if (isConverted && position !== 'key') node.value = node.source;
      },
    });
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
    return await readFileOrPipe(path);
  } catch (error) {
    if (!mustExist && (error as NodeJS.ErrnoException).code === 'ENOENT') return null;
    throw new UnderstudyError('bad-config', { path, why: (error as Error).message }, { cause: error });
  }
}
