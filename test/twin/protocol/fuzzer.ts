// Runs message sequences on a plain server and through the router, compares the answers, and shrinks the sequences
// that differ.

import { SeededRandom } from '../../../packages/core/test/sim/random.ts';
import { formatMessages } from '../compare.ts';
import { encodeMessage } from '../messages.ts';
import { prepareRuns } from '../prepare.ts';
import { type Message, parseScenario, printStep } from '../scenario.ts';
import { type TwinEndpoint, WireClient } from '../wire-client.ts';
import { matchAnswers } from './answers.ts';
import { FLUSH, generateSequence, SETUP, WAIT } from './generate.ts';
import { explainDifference, findUnrequestedTransaction } from './known-differences.ts';

/** A sequence with the answers of both sides. In those, `?` means that an answer did not come. */
export interface Failure {
  /** The seed also decides where the bytes are cut into chunks. */
  readonly seed: number;
  readonly sequence: readonly Message[];
  readonly plain: readonly string[];
  readonly router: readonly string[];
}

/** Parses messages in the format of scenario.ts, such as `P '' select 1 | H | wait`. */
export const parseSequence = (text: string): readonly Message[] =>
  parseScenario(`a ${text}`).steps.flatMap(step => (step.kind === 'say' ? step.messages : []));

const printSequence = (messages: readonly Message[]): string =>
  printStep({ kind: 'say', session: '', messages }).trimStart();

export const formatFailure = ({ seed, sequence, plain, router }: Failure): string =>
  `seed ${seed}: ${printSequence(sequence)}\n  plain:  ${plain.join(' | ')}\n  router: ${router.join(' | ')}\n`;

/** Follows each sequence: shows what it has committed, and resets the table and the session for the next one. */
const EPILOGUE = parseSequence(
  'S | wait | Q rollback | Q with d as (delete from own§ returning i) select sum(i) from d | Q discard all | wait',
);
const CLIENTS = 4;

/** One client's connection to one side. */
class Side {
  readonly #endpoint: TwinEndpoint;
  readonly #table: number;
  #client: WireClient | null = null;

  constructor(endpoint: TwinEndpoint, table: number) {
    this.#endpoint = endpoint;
    this.#table = table;
  }

  /**
   * Returns the answers. `cut` divides the bytes between two waits into the chunks that are written, and `mustStop` is
   * asked after each wait.
   */
  async run(
    sequence: readonly Message[],
    timeoutMs: number,
    cut = (bytes: Buffer) => [bytes],
    mustStop = (_received: readonly Buffer[]) => false,
  ): Promise<Buffer[]> {
    if (this.#client === null) {
      this.#client = (await WireClient.login(this.#endpoint, 'twin_app', { lock_timeout: '0' })).peer;
      await this.run(EPILOGUE, 60_000);
    }
    const received: Buffer[] = [];
    const unsent: Buffer[] = [];
    for (const [i, message] of sequence.entries()) {
      unsent.push(encodeMessage(message, { run: this.#table, slot: 0 }));
      // After any other message, a server may keep its answers in its buffer.
      if (message.type !== 'wait' || !'HSQ'.includes(sequence[i - 1]?.type ?? 'wait')) continue;
      const sent = sequence.slice(0, i);
      const isAnswered = (frames: readonly Buffer[]): boolean =>
        matchAnswers(sent, [...received, ...frames]).verdict !== 'outstanding';
      received.push(...(await this.#client.sendChunks(cut(Buffer.concat(unsent.splice(0))), isAnswered, timeoutMs)));
      if (this.#client.closed || mustStop(received)) break;
    }
    return received;
  }

  disconnect(): void {
    this.#client?.disconnect();
    this.#client = null;
  }
}

function cutRandomly(bytes: Buffer, r: SeededRandom): Buffer[] {
  const ends: number[] = [];
  const chance = r.pick([0, 0.1, 0.5]);
  for (let start = 0, end = 0; start < bytes.length; start = end) {
    end = start + 1 + bytes.readInt32BE(start + 1);
    if (r.chance(chance)) ends.push(r.chance(0.5) ? end : r.int(start + 1, end));
  }
  return [...ends, bytes.length].map((end, i) => bytes.subarray(ends[i - 1] ?? 0, end));
}

export class ProtocolFuzzer {
  readonly #clients: readonly (readonly [plain: Side, router: Side])[];
  readonly #timeoutMs: number;
  /** The number of valid sequences that were compared. */
  compared = 0;
  /** How many of them were compared only up to a known difference, by its name. */
  readonly known: Map<string, number> = new Map();

  private constructor(plain: TwinEndpoint, router: TwinEndpoint, timeoutMs: number) {
    this.#clients = Array.from({ length: CLIENTS }, (_, i) => [new Side(plain, i), new Side(router, i)]);
    this.#timeoutMs = timeoutMs;
  }

  /** Creates the tables on both sides. An answer that takes longer than `timeoutMs` counts as missing. */
  static async start(plain: TwinEndpoint, router: TwinEndpoint, timeoutMs = 10_000): Promise<ProtocolFuzzer> {
    const scenario = { seed: 0, setup: SETUP, steps: [] };
    const runs = Array.from({ length: CLIENTS }, (_, run) => ({ scenario, names: { run, slot: 0 } }));
    const { refusals, usesReplicas } = await prepareRuns(plain, router, runs);
    if (refusals.some(Boolean)) throw new Error(`the setup has failed: ${refusals.join(' ')}`);
    if (!usesReplicas) throw new Error('no read reaches a replica');
    return new ProtocolFuzzer(plain, router, timeoutMs);
  }

  /** Compares at least `count` valid sequences, or stops early after `maxFailures` or at `signal`. */
  async runSeeds(firstSeed: number, count: number, maxFailures: number, signal?: AbortSignal): Promise<Failure[]> {
    const failures: Failure[] = [];
    const target = this.compared + count;
    let nextSeed = firstSeed;
    await Promise.all(
      this.#clients.map(async (_, client) => {
        while (this.compared < target && failures.length < maxFailures && !signal?.aborted) {
          const seed = nextSeed++;
          const failure = await this.compare(generateSequence(seed), seed, client);
          if (failure !== null) failures.push(failure);
        }
      }),
    );
    return failures;
  }

  /** Returns null if both sides answer alike, or if the sequence breaks the protocol. */
  async compare(sequence: readonly Message[], seed: number, client = 0): Promise<Failure | null> {
    const [plainSide, routerSide] = this.#clients[client]!;
    const sent = [...sequence, ...EPILOGUE];
    const toExchange = (received: readonly Buffer[]) => ({
      sent,
      plain: formatMessages(received),
      ...matchAnswers(sent, received),
    });
    // Waiting changes none of a server's answers, and lets the client stop where the server is no reference any more.
    const stepwise = [
      ...sequence.flatMap(message => (message.type === 'Q' ? [message, WAIT] : [message])),
      ...EPILOGUE,
    ];
    const exchange = toExchange(
      await plainSide.run(stepwise, 60_000, undefined, received => {
        const soFar = toExchange(received);
        return soFar.verdict === 'invalid' || findUnrequestedTransaction(soFar) >= 0;
      }),
    );
    const { plain, causes, verdict } = exchange;
    if (verdict === 'invalid') {
      plainSide.disconnect();
      return null;
    }
    if (plain.includes('!')) throw new Error(`the plain server has closed the connection at seed ${seed}`);
    const r = new SeededRandom(seed, 1);
    const faultAt = findUnrequestedTransaction(exchange);
    const comparable = faultAt < 0 ? sent : [...sent.slice(0, causes[faultAt]! + 1), FLUSH, WAIT];
    const router = formatMessages(await routerSide.run(comparable, this.#timeoutMs, bytes => cutRandomly(bytes, r)));
    this.compared += 1;
    const at = [...plain, undefined].findIndex((line, i) => line !== router[i] || i === faultAt);
    if (at < 0) return null;
    routerSide.disconnect();
    if (faultAt >= 0) plainSide.disconnect();
    const known =
      faultAt >= 0 && causes[at] === causes[faultAt]
        ? 'A fault of PostgreSQL 18'
        : explainDifference(exchange, at, router[at] ?? '');
    if (known === null || router.includes('?'))
      return {
        seed,
        sequence,
        plain: plain.slice(0, at + 3),
        router: known === null ? router.slice(0, at + 3) : router,
      };
    this.known.set(known, (this.known.get(known) ?? 0) + 1);
    return null;
  }

  /** Removes messages from each sequence for as long as it still fails. */
  async shrinkAll(failures: readonly Failure[]): Promise<Failure[]> {
    const [remaining, shrunk] = [[...failures], [] as Failure[]];
    await Promise.all(
      this.#clients.map(async (_, client) => {
        while (remaining.length > 0) shrunk.push(await this.#shrink(remaining.pop()!, client));
      }),
    );
    return shrunk;
  }

  async #shrink(failure: Failure, client: number): Promise<Failure> {
    let smallest = failure;
    for (const size of [8, 4, 3, 2, 1, 1])
      for (let at = smallest.sequence.length - size; at >= 0; at = Math.min(at - 1, smallest.sequence.length - size))
        smallest = (await this.compare(smallest.sequence.toSpliced(at, size), failure.seed, client)) ?? smallest;
    return smallest;
  }

  stop(): void {
    for (const side of this.#clients.flat()) side.disconnect();
  }
}
