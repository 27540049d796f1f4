// Reads the `--users` file, which a proxy uses when it runs in front of servers that Understudy does not manage. The
// file has the format of PgBouncer's auth_file, as has the file of `proxy.ldapPasswordFile`.

import { UnderstudyError } from '@understudy/core/cluster';
import { parseScramVerifier } from '@understudy/wire';
import { readReferencedFile } from './file.ts';

const MAX_FILE_BYTES = 4 * 1024 * 1024;

/** What the first field of a line names. */
type Subject = 'role' | 'DN';

/** Reads roles and passwords from a file with one `"name" "password"` pair per line. Throws `bad-config`. */
export async function readUsersFile(
  path: string,
  subject: Subject = 'role',
): Promise<Readonly<Record<string, string>>> {
  const text = await readReferencedFile(path);
  if (text.length > MAX_FILE_BYTES)
    throw new UnderstudyError('bad-config', { path, why: `it is larger than ${MAX_FILE_BYTES} bytes` });
  const users = parseUsersFile(text, subject);
  if (typeof users === 'string') throw new UnderstudyError('bad-config', { path, why: users });
  return users;
}

const USER_LINE_PATTERN = /^"((?:[^"]|"")+)"\s+"((?:[^"]|"")*)"(?:\s.*)?$/;

/** Returns the passwords by role, or an error message. Empty lines and lines that start with `;` or `#` are skipped. */
export function parseUsersFile(text: string, subject: Subject = 'role'): Readonly<Record<string, string>> | string {
  const users: Record<string, string> = Object.create(null) as Record<string, string>;
  for (const [index, raw] of text.split('\n').entries()) {
    const line = raw.trim();
    if (line === '' || line.startsWith(';') || line.startsWith('#')) continue;
    const [, name, secret] = USER_LINE_PATTERN.exec(line) ?? [];
    if (name === undefined || secret === undefined) return `line ${index + 1} is not "${subject}" "password"`;
    const password = secret.replaceAll('""', '"');
    // A directory takes an empty password for an anonymous bind.
    if (subject === 'DN' && password === '') return `line ${index + 1} has an empty password`;
    if (password.startsWith('SCRAM-SHA-256$') && parseScramVerifier(password) === null)
      return `line ${index + 1} has a malformed SCRAM-SHA-256 verifier`;
    users[name.replaceAll('""', '"')] = password;
  }
  return Object.keys(users).length === 0 ? `it lists no ${subject}` : users;
}
