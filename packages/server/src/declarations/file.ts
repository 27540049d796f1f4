// Reads the declarations of a file, finds their passwords, and names the lines of their mistakes.

import { resolve } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import {
  type Declarations,
  type FilePath,
  PASSWORD_KEYS,
  type Problem,
  parseDeclarations,
  type RoleDeclaration,
  showName,
} from '@understudy/core/declarations';
import { errnoOf } from '@understudy/os';
import { listAccessRuleProblems } from '@understudy/postgres/config';
import type { DeclaredPassword } from '../api/facade.ts';
import { type ConfigFile, readReferencedFile } from '../settings/file.ts';
import { getBaseDirectory } from '../settings/file-entries.ts';

const MAX_PASSWORD_LENGTH = 1000;
const MAX_SHOWN_PROBLEMS = 100;

/** Everything that a file declares. */
export interface DeclaredFile extends Declarations {
  readonly file: ConfigFile;
  /** By role. */
  readonly passwords: ReadonlyMap<string, string>;
  /** Null if the file has none, or bad ones. An empty text removes the rules. */
  readonly accessRules: string | null;
  /** The mistakes that show without a server. The keys that have one are left out above. */
  readonly problems: readonly Problem[];
}

/** Where the passwords are. `readSecret` resolves to null if there is no such Secret or password. */
export interface PasswordSources {
  readonly cwd: string;
  readonly env: Readonly<Record<string, string | undefined>>;
  readonly readSecret?: (name: string) => Promise<string | null>;
}

const findPasswordKey = (role: RoleDeclaration): (typeof PASSWORD_KEYS)[number] | undefined =>
  role.absent ? undefined : PASSWORD_KEYS.find(key => role[key] !== undefined);

/** Returns the password of each role that names one, or why it cannot be read. Paths start at the file's directory. */
export async function readPasswords(file: ConfigFile, sources: PasswordSources): Promise<DeclaredPassword[]> {
  const passwords: DeclaredPassword[] = [];
  for (const [role, declared] of parseDeclarations(file.declared).declarations.roles) {
    const key = findPasswordKey(declared);
    if (key === undefined) continue;
    try {
      passwords.push({
        role,
        password: await readPassword(key, declared[key]!, getBaseDirectory(file.path, sources.cwd), sources),
      });
    } catch (error) {
      // The key's value is not shown, because people put the password itself there.
      const errno = key === 'passwordFile' ? errnoOf((error as Error).cause) : null;
      passwords.push({ role, failure: errno ? `the file cannot be read (${errno})` : (error as Error).message });
    }
  }
  return passwords;
}

async function readPassword(
  key: (typeof PASSWORD_KEYS)[number],
  name: string,
  directory: string,
  { env, readSecret }: PasswordSources,
): Promise<string> {
  if (key === 'passwordSecret' && readSecret === undefined)
    throw new Error('only a member on Kubernetes reads Secrets');
  const text =
    key === 'passwordFile'
      ? await readReferencedFile(resolve(directory, name))
      : key === 'passwordEnv'
        ? env[name]
        : await readSecret!(name);
  if (typeof text !== 'string')
    throw new Error(
      key === 'passwordEnv' ? 'the variable is not set' : 'there is no such Secret with a key `password`',
    );
  return text.replace(/^\uFEFF/, '').replace(/[\r\n]+$/, '');
}

/** Reads the passwords, and validates the declarations. */
export async function loadDeclaredFile(file: ConfigFile, sources: PasswordSources): Promise<DeclaredFile> {
  return parseDeclaredFile(file, await readPasswords(file, sources));
}

/** Validates the file's declarations, with the result of {@link readPasswords}. */
export function parseDeclaredFile(file: ConfigFile, given: readonly DeclaredPassword[]): DeclaredFile {
  const { declarations, problems: own } = parseDeclarations(file.declared);
  const ruleProblems = listRuleProblems(file.declared['accessRules']);
  const problems = [...own, ...ruleProblems];
  const passwords = new Map<string, string>();
  const givenByRole = new Map(given.map(each => [each.role, each]));
  for (const [role, declared] of declarations.roles) {
    const key = findPasswordKey(declared);
    if (key === undefined) continue;
    const { password = '', failure = describeBadPassword(password) } = givenByRole.get(role) ?? {};
    if (failure === null) passwords.set(role, password);
    else problems.push({ path: ['roles', role, key], message: `gives no password: ${failure}` });
  }
  const { accessRules } = file.declared;
  const hasRules = typeof accessRules === 'string' && ruleProblems.length === 0;
  return { ...declarations, file, passwords, problems, accessRules: hasRules ? accessRules : null };
}

function describeBadPassword(password: string): string | null {
  if (password === '') return 'it is empty';
  if (/[\0\uFFFD]/.test(password)) return 'it is not UTF-8 text';
  if (/\p{Cc}/u.test(password)) return 'it has several lines, or a control character';
  // Such a text would become the password, and whoever can read the hash could log in.
  if (/^(SCRAM-SHA-256\$\d+:|md5[0-9a-f]{32}$)/.test(password)) return 'it is the hash of a password';
  return password.length > MAX_PASSWORD_LENGTH ? `it is longer than ${MAX_PASSWORD_LENGTH} characters` : null;
}

function listRuleProblems(text: unknown): readonly Problem[] {
  const path = ['accessRules'];
  if (text === undefined || text === null || text === false || text === '') return [];
  if (typeof text !== 'string') return [{ path, message: 'must be a text in the syntax of pg_hba.conf' }];
  return listAccessRuleProblems(text).map(({ line, message }) =>
    line === null
      ? { path, message: `were refused: ${message}` }
      : { path, message: `has a bad rule: ${message}`, lineInText: line },
  );
}

const formatPath = (path: FilePath): string =>
  path.flatMap(key => (typeof key === 'string' ? showName(key) : [])).join('.');

/** Returns the error `bad-declarations`, which lists the problems by line. */
export function toDeclarationsError(file: ConfigFile, problems: readonly Problem[]): UnderstudyError {
  const sorted = problems
    .map(problem => ({ ...problem, line: file.findLine(problem.path, problem.lineInText) }))
    .sort((a, b) => a.line - b.line);
  const texts = new Set(
    sorted.map(
      ({ line, path, message }) => `line ${line}: ${formatPath(path)} ${message}${/[.?]$/.test(message) ? '' : '.'}`,
    ),
  );
  const shown = [...texts].slice(0, MAX_SHOWN_PROBLEMS);
  if (texts.size > shown.length) shown.push(`There are ${texts.size - shown.length} more.`);
  return new UnderstudyError('bad-declarations', { path: file.path, problems: `\n- ${shown.join('\n- ')}` });
}
