// Encrypts and decrypts single objects with the keys of an age identity file.

import { readFile, stat } from '@understudy/os/fs';
import { findRecipient, KEY_HINT_LENGTH, MAX_KEYS, peekAtKeyHints } from './age-format.ts';
import { runAge } from './age-runner.ts';
import { ArchiveError, OWNER_FILE } from './storage.ts';

const MAGIC = Buffer.from('age-encryption.org/');
const MAX_KEY_FILE_BYTES = 256 * 1024;

const toBuffer = ({ buffer, byteOffset, length }: Uint8Array): Buffer => Buffer.from(buffer, byteOffset, length);

export const isEncrypted = (content: Buffer): boolean => content.subarray(0, MAGIC.length).equals(MAGIC);

export interface DecryptedObject {
  readonly content: Buffer;
  readonly archiveId: string;
  /** False if the key file has a key that does not open the object. */
  readonly hasAllKeys: boolean;
}

interface Key {
  readonly identity: string;
  readonly recipient: string;
}

const hintOf = ({ recipient }: Key): string => recipient.slice(-KEY_HINT_LENGTH);

/** An identity file as `age-keygen` writes it. The file is read for each use, so that a change applies at once. */
export class KeyFile {
  readonly path: string;
  #parsed: { readonly text: string; readonly keys: readonly Key[] } | null = null;

  constructor(path: string) {
    this.path = path;
  }

  /** Returns the ends of the public keys. Throws `archive-key` if the file cannot be used. */
  async readHints(): Promise<readonly string[]> {
    return (await this.#readKeys()).map(hintOf);
  }

  /** Encrypts so that each key alone opens the result. Throws `archive-key`. */
  async encrypt(archiveId: string, name: string, content: Buffer): Promise<Buffer> {
    const keys = await this.#readKeys();
    const recipients = keys.map(({ recipient }) => recipient);
    const label = [archiveId, encodeURI(name), ...keys.map(hintOf)];
    return toBuffer((await runAge({ kind: 'encrypt', input: content, recipients, label })).output!);
  }

  /**
   * Throws `archive-key-missing` if the object was encrypted for other keys, and `archive-damaged` if it is not
   * encrypted, was changed or truncated, or was written under another name.
   */
  async decrypt(name: string, stored: Buffer): Promise<DecryptedObject> {
    const keys = await this.#readKeys();
    if (!isEncrypted(stored))
      throw new ArchiveError('archive-damaged', `${name} is not encrypted, although its archive is`);
    const identities = keys.map(({ identity }) => identity);
    const { output, label, isUnmatched } = await runAge({ kind: 'decrypt', input: stored, identities });
    const [archiveId = '', labelledName, ...hints] = label;
    // If no key fits although the label lists one of them, the header is damaged.
    if (isUnmatched) this.#assertAnyHintFits(name, keys, hints);
    if (output === null)
      throw new ArchiveError('archive-damaged', `${name} cannot be decrypted, because it was changed or truncated`);
    if (labelledName !== encodeURI(name))
      throw new ArchiveError('archive-damaged', `${name} was replaced with another object, ${labelledName}`);
    return { content: toBuffer(output), archiveId, hasAllKeys: keys.every(key => hints.includes(hintOf(key))) };
  }

  /** Throws `archive-key-missing` if the object that begins with `start` was encrypted for other keys. */
  async assertFits(name: string, start: Buffer): Promise<void> {
    const hints = peekAtKeyHints(start);
    if (hints.length > 0) this.#assertAnyHintFits(name, await this.#readKeys(), hints);
  }

  #assertAnyHintFits(name: string, keys: readonly Key[], hints: readonly string[]): void {
    if (keys.some(key => hints.includes(hintOf(key)))) return;
    throw new ArchiveError(
      // Without the archive's first object, none of the others is of use.
      name === OWNER_FILE ? 'archive-key' : 'archive-key-missing',
      `no key in ${this.path} opens ${name}, which needs the key whose public key ends in ${hints.join(' or ')}`,
    );
  }

  async #readKeys(): Promise<readonly Key[]> {
    try {
      const stats = await stat(this.path);
      if (!stats.isFile() || stats.size > MAX_KEY_FILE_BYTES) throw new Error('it is not a small regular file');
      const text = await readFile(this.path, 'utf8');
      const parsed = this.#parsed?.text === text ? this.#parsed : { text, keys: await parseKeys(text) };
      this.#parsed = parsed;
      return parsed.keys;
    } catch (error) {
      throw new ArchiveError('archive-key', `the key file ${this.path} cannot be used: ${(error as Error).message}`);
    }
  }
}

async function parseKeys(text: string): Promise<readonly Key[]> {
  const keys: Key[] = [];
  for (const [i, line] of text.split('\n').entries()) {
    const identity = line.trim();
    if (identity === '' || identity.startsWith('#')) continue;
    if (keys.length === MAX_KEYS) throw new Error(`it has more than ${MAX_KEYS} keys`);
    const recipient = await findRecipient(identity);
    if (recipient === null) throw new Error(`line ${i + 1} is not a secret key from \`age-keygen\``);
    keys.push({ identity, recipient });
  }
  if (keys.length === 0) throw new Error('it has no key');
  return keys;
}
