// Encrypts single objects in the age format (https://age-encryption.org/v1), with the keys of an identity file.
//
// age does not tie a file to its name, so each header has one more stanza, the label:
//
//     -> understudy ARCHIVE NAME KEY...
//
// The header's MAC covers the label, and the `age` program ignores it. ARCHIVE is a random ID, and each KEY is the end
// of a public key. The whole public key stays secret, because it suffices to forge an object.

import { freeBuffer } from '@understudy/os';
import { readFile, stat } from '@understudy/os/fs';
import type { Stanza } from 'age-encryption';
import { ArchiveError, sliceContent } from './storage.ts';

const MAGIC = Buffer.from('age-encryption.org/');
const LABEL_TYPE = 'understudy';
const KEY_HINT_LENGTH = 8;
/** Each stanza of a header costs a key exchange for each key. */
const MAX_KEYS = 32;
const MAX_KEY_FILE_BYTES = 256 * 1024;
/** The library works through a slice without yielding. */
const SLICE_BYTES = 1024 * 1024;

/** Only programs that use a key evaluate the library. */
const loadAge = () => import('age-encryption');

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
    const { Encrypter, Stanza } = await loadAge();
    const encrypter = new Encrypter();
    for (const { recipient } of keys) encrypter.addRecipient(recipient);
    const label = new Stanza([LABEL_TYPE, archiveId, encodeURI(name), ...keys.map(hintOf)], new Uint8Array());
    encrypter.addRecipient({ wrapFileKey: () => [label] });
    return await collect(await encrypter.encrypt(toStream(content)));
  }

  /**
   * Throws `archive-key` if the object was encrypted for other keys, and `archive-damaged` if it is not encrypted, was
   * changed or truncated, or was written under another name.
   */
  async decrypt(name: string, stored: Buffer): Promise<DecryptedObject> {
    const keys = await this.#readKeys();
    if (!isEncrypted(stored))
      throw new ArchiveError('archive-damaged', `${name} is not encrypted, although its archive is`);
    const decrypter = new (await loadAge()).Decrypter();
    let label: readonly string[] = [];
    let isForOtherKeys = false;
    decrypter.addIdentity({
      unwrapFileKey: (stanzas: readonly Stanza[]) => {
        label = findLabel(stanzas);
        return null;
      },
    });
    for (const { identity } of keys) decrypter.addIdentity(identity);
    decrypter.addIdentity({
      // This is reached only if no key fits. If the label lists one of them nevertheless, the header is damaged.
      unwrapFileKey: () => {
        isForOtherKeys = !keys.some(key => label.includes(hintOf(key)));
        return null;
      },
    });
    const content = await decrypter
      .decrypt(toStream(stored))
      .then(collect)
      .catch(() => null);
    const [archiveId = '', labelledName, ...hints] = label;
    if (isForOtherKeys)
      throw new ArchiveError(
        'archive-key',
        `no key in ${this.path} opens ${name}, which needs the key whose public key ends in ${hints.join(' or ')}`,
      );
    if (content === null)
      throw new ArchiveError('archive-damaged', `${name} cannot be decrypted, because it was changed or truncated`);
    if (labelledName !== encodeURI(name))
      throw new ArchiveError('archive-damaged', `${name} was replaced with another object, ${labelledName}`);
    return { content, archiveId, hasAllKeys: keys.every(key => hints.includes(hintOf(key))) };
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
  const { identityToRecipient } = await loadAge();
  const keys: Key[] = [];
  for (const [i, line] of text.split('\n').entries()) {
    const identity = line.trim();
    if (identity === '' || identity.startsWith('#')) continue;
    if (keys.length === MAX_KEYS) throw new Error(`it has more than ${MAX_KEYS} keys`);
    // The library's error can quote the line.
    const recipient = await identityToRecipient(identity).catch(() => null);
    if (recipient === null) throw new Error(`line ${i + 1} is not a secret key from \`age-keygen\``);
    keys.push({ identity, recipient });
  }
  if (keys.length === 0) throw new Error('it has no key');
  return keys;
}

/** Returns the label's arguments after its type. Throws if the header is not one that `encrypt` writes. */
function findLabel(stanzas: readonly Stanza[]): readonly string[] {
  const [type, ...args] = stanzas.at(-1)?.args ?? [];
  const keyCount = stanzas.length - 1;
  const hints = args.slice(2);
  const hasHints = hints.length === keyCount && hints.every(hint => hint.length === KEY_HINT_LENGTH);
  if (type !== LABEL_TYPE || keyCount < 1 || keyCount > MAX_KEYS || !hasHints)
    throw new Error('the header has no label');
  return args;
}

/** Given a buffer instead of a stream, the library would load Node.js's `fetch`, and copy the result twice more. */
function toStream(content: Buffer): ReadableStream<Uint8Array> {
  const slices = sliceContent(content, SLICE_BYTES);
  return new ReadableStream({
    pull: async controller => {
      // Sockets and timers get their turn between two slices.
      await new Promise(setImmediate);
      const { done, value } = slices.next();
      if (done) controller.close();
      else controller.enqueue(value);
    },
  });
}

async function collect(stream: ReadableStream<Uint8Array>): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  for await (const part of stream) parts.push(part);
  const content = Buffer.concat(parts);
  for (const part of parts) freeBuffer(part.buffer);
  return content;
}
