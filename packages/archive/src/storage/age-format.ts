// Makes and opens age files (https://age-encryption.org/v1) whose header ends with a label.
//
// age does not tie a file to its name, so each header has one more stanza:
//
//     -> understudy ARCHIVE NAME HINT...
//
// The header's MAC covers this label, and the `age` program ignores it. ARCHIVE is a random ID, and each HINT is the
// end of a public key. The whole public key stays secret, because it suffices to forge an object.

import { freeBuffer } from '@understudy/os';
import type { Stanza } from 'age-encryption';

const LABEL_TYPE = 'understudy';
export const KEY_HINT_LENGTH = 8;
/** Each stanza of a header costs a key exchange for each key. */
export const MAX_KEYS = 32;
/** A stanza for a post-quantum key has about 1,600 bytes. */
export const MAX_HEADER_BYTES: number = MAX_KEYS * 2048;

export type AgeTask = { readonly input: Uint8Array } & (
  | { readonly kind: 'encrypt'; readonly recipients: readonly string[]; readonly label: readonly string[] }
  | { readonly kind: 'decrypt'; readonly identities: readonly string[] }
);

export interface AgeResult {
  /** Null if decryption failed. */
  readonly output: Uint8Array<ArrayBuffer> | null;
  /** The label's arguments after its type, or none. They are authentic only if there is an output. */
  readonly label: readonly string[];
  /** True if the header is well-formed, but no identity fits. */
  readonly isUnmatched: boolean;
}

/** Only programs that use a key evaluate the library. */
const loadAge = () => import('age-encryption');

/** Returns the public key, or null if the text is no secret key. The library's error could quote the text. */
export async function findRecipient(identity: string): Promise<string | null> {
  return await (await loadAge()).identityToRecipient(identity).catch(() => null);
}

/** Does not yield to the event loop until it is done. */
export async function runAgeTask(task: AgeTask): Promise<AgeResult> {
  const { Decrypter, Encrypter, Stanza } = await loadAge();
  if (task.kind === 'encrypt') {
    const encrypter = new Encrypter();
    for (const recipient of task.recipients) encrypter.addRecipient(recipient);
    encrypter.addRecipient({ wrapFileKey: () => [new Stanza([LABEL_TYPE, ...task.label], new Uint8Array())] });
    return {
      output: await collect(await encrypter.encrypt(toStream(task.input))),
      label: task.label,
      isUnmatched: false,
    };
  }
  const decrypter = new Decrypter();
  let label: readonly string[] = [];
  let isUnmatched = false;
  // The library tries the identities in order, until one fits.
  decrypter.addIdentity({
    unwrapFileKey: (stanzas: readonly Stanza[]) => {
      label = findLabel(stanzas);
      return null;
    },
  });
  for (const identity of task.identities) decrypter.addIdentity(identity);
  decrypter.addIdentity({
    unwrapFileKey: () => {
      isUnmatched = true;
      return null;
    },
  });
  const output = await decrypter
    .decrypt(toStream(task.input))
    .then(collect)
    .catch(() => null);
  return { output, label, isUnmatched };
}

/** Returns the hints in the label of a file that begins with `start`, or none. They are not authenticated. */
export function peekAtKeyHints(start: Buffer): readonly string[] {
  return new RegExp(`^-> ${LABEL_TYPE} (.*)$`, 'm').exec(start.toString('latin1'))?.[1]?.split(' ').slice(2) ?? [];
}

/** Throws if the header is not one that this module writes. */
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
function toStream(content: Uint8Array): ReadableStream<Uint8Array> {
  return new ReadableStream({
    start: controller => {
      controller.enqueue(content);
      controller.close();
    },
  });
}

async function collect(stream: ReadableStream<Uint8Array>): Promise<Uint8Array<ArrayBuffer>> {
  const parts: Uint8Array[] = [];
  for await (const part of stream) parts.push(part);
  const content = Buffer.concat(parts);
  for (const part of parts) freeBuffer(part.buffer);
  return content;
}
