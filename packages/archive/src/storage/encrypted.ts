// Encrypts every object of an archive before it reaches the storage.
//
// An archive is encrypted as a whole or not at all, and its first object, `archive.json`, says which. `Archive` reads
// that object before each write, so a process without a fitting key writes nothing.

import { randomUUID } from 'node:crypto';
import { isOwnObjectName } from '@understudy/core/archive';
import { SerialQueue } from '@understudy/os';
import { MAX_HEADER_BYTES } from './age-format.ts';
import { type DecryptedObject, isEncrypted, KeyFile } from './key-file.ts';
import {
  ArchiveError,
  type ArchiveStorage,
  isOutageError,
  listNames,
  nullIfUnreadable,
  OWNER_FILE,
  type RawStorage,
  renewObject,
  type StoredObject,
  wrapStorage,
} from './storage.ts';

/** A machine with an outdated key file may have written records meanwhile. */
const RECORD_CHECK_INTERVAL_MS = 3_600_000;

/** Everything but WAL and the content of base backups. A record can outlive any retention period. */
const isRecord = (name: string): boolean => /\.(json|history)$|^periods\//.test(name) && isOwnObjectName(name);

/** Returns the storage of a process that has no key. Reading an encrypted object throws as if no key fitted. */
export function refuseEncryptedObjects(storage: ArchiveStorage): ArchiveStorage {
  return wrapStorage(storage, {
    read: async name => {
      const content = await storage.read(name);
      if (content === null || !isEncrypted(content)) return content;
      const code = name === OWNER_FILE ? 'archive-key' : 'archive-key-missing';
      throw new ArchiveError(code, `${name} is encrypted, and backups.keyFile is not set`);
    },
  });
}

/**
 * Never writes plain text. Reads and writes throw `archive-key` if the key file cannot be used or the archive is plain.
 * Reads throw `archive-key-missing` for an object that no key opens, and `archive-damaged` for one that is not what was
 * written to this archive under its name.
 */
export class EncryptedStorage implements ArchiveStorage {
  readonly displayName: string;
  readonly flushIntervalMs: number;
  readonly #storage: RawStorage;
  readonly #keyFile: KeyFile;
  /** Keeps `addKeysToRecords` from bringing back a record that this process has just replaced or removed. */
  readonly #recordChanges = new SerialQueue();
  /** The archive's ID in the label of `archive.json`, or else of the first object that was read. Null before that. */
  #archive: { readonly id: string } | null = null;
  /** Saves the key exchange when `archive.json` is read again, as it is before each write. */
  #lastOwnerRecord: { readonly stored: Buffer; readonly hints: string; readonly object: DecryptedObject } | null = null;
  #recordCheck = { hints: '', validUntilMs: 0 };

  constructor(storage: RawStorage, keyFile: string) {
    this.displayName = storage.displayName;
    this.flushIntervalMs = storage.flushIntervalMs;
    this.#storage = storage;
    this.#keyFile = new KeyFile(keyFile);
  }

  async list(prefix: string): Promise<readonly StoredObject[]> {
    return await this.#storage.list(prefix);
  }

  async listChildren(prefix: string): Promise<readonly string[]> {
    return await this.#storage.listChildren(prefix);
  }

  async read(name: string): Promise<Buffer | null> {
    if (name === OWNER_FILE) return await this.#readOwnerRecord();
    if (this.#archive === null) await this.#readOwnerRecord().catch(nullIfUnreadable);
    return (await this.#readEncrypted(name))?.content ?? null;
  }

  async create(name: string, content: Buffer): Promise<boolean> {
    return await this.#storage.create(name, await this.#encrypt(name, content));
  }

  async replace(name: string, content: Buffer): Promise<void> {
    await this.#change(name, async () => this.#storage.replace(name, await this.#encrypt(name, content)));
  }

  async remove(name: string): Promise<void> {
    await this.#change(name, () => this.#storage.remove(name));
  }

  async renew(name: string): Promise<void> {
    await this.#change(name, () => renewObject(this.#storage, name));
  }

  async readKeyHints(): Promise<readonly string[]> {
    return await this.#keyFile.readHints();
  }

  async assertKeyFits(name: string): Promise<void> {
    const start = await this.#storage.readStart(name, MAX_HEADER_BYTES);
    if (start !== null) await this.#keyFile.assertFits(name, start);
  }

  async addKeysToRecords(signal: AbortSignal): Promise<void> {
    const hints = (await this.#keyFile.readHints()).join();
    if (hints === this.#recordCheck.hints && performance.now() < this.#recordCheck.validUntilMs) return;
    // The position is rewritten every few seconds anyway, and after a failover by another machine.
    const names = (await listNames(this, '')).filter(name => isRecord(name) && !name.endsWith('position.json'));
    for (const name of names) {
      if (signal.aborted) return;
      await this.#change(name, async () => {
        // A record that cannot be decrypted is reported by those who need it.
        const record = await this.#readEncrypted(name).catch(error =>
          isOutageError(error) ? Promise.reject(error) : null,
        );
        if (record?.hasAllKeys === false) await this.#storage.replace(name, await this.#encrypt(name, record.content));
      });
    }
    this.#recordCheck = { hints, validUntilMs: performance.now() + RECORD_CHECK_INTERVAL_MS };
  }

  async #change(name: string, work: () => Promise<void>): Promise<void> {
    await (isRecord(name) ? this.#recordChanges.run(work) : work());
  }

  async #readOwnerRecord(): Promise<Buffer | null> {
    // An unusable key file is reported even before an archive is begun with it.
    const hints = (await this.#keyFile.readHints()).join();
    const stored = await this.#storage.read(OWNER_FILE);
    if (stored === null) return null;
    // A plain archive needs no key to make, so it may have been put in the place of the encrypted one.
    if (stored.toString('latin1', 0, 1) === '{')
      throw new ArchiveError(
        'archive-key',
        'the archive is not encrypted, although a key file is set. If you know it to be plain, say so: --from-plain or `restore.plain` for a restore from it, and otherwise `none` as the key file. Encrypted backups need a new place',
      );
    const last = this.#lastOwnerRecord;
    const isKnown = last?.hints === hints && last.stored.equals(stored);
    const object = isKnown ? last.object : await this.#keyFile.decrypt(OWNER_FILE, stored);
    this.#lastOwnerRecord = { stored, hints, object };
    this.#archive = { id: object.archiveId };
    return object.content;
  }

  async #readEncrypted(name: string): Promise<DecryptedObject | null> {
    const stored = await this.#storage.read(name);
    const object = stored && (await this.#keyFile.decrypt(name, stored));
    if (object === null || (this.#archive ??= { id: object.archiveId }).id === object.archiveId) return object;
    throw new ArchiveError('archive-damaged', `${name} is from another archive than ${OWNER_FILE}`);
  }

  async #encrypt(name: string, content: Buffer): Promise<Buffer> {
    if (this.#archive === null) await this.#readOwnerRecord();
    if (this.#archive === null && name !== OWNER_FILE)
      throw new ArchiveError('archive-unreachable', `${this.displayName} has no ${OWNER_FILE}`);
    return await this.#keyFile.encrypt(this.#archive?.id ?? randomUUID(), name, content);
  }
}
