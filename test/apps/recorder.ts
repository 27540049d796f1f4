// A TCP relay between an application and the router, which passes all bytes unchanged and records the application's
// messages. The recorded texts distinguish the application's statements in a server's log from the router's own.

import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net';
import { FRAME_HEADER_BYTES, FrameScanner, frontend, MessageReader, readStartupPacket } from '@understudy/wire';
import { readParse } from '../support/wire-messages.ts';
import { type Message, printScenario, type Step } from '../twin/scenario.ts';

/** The transcript ends after this many steps. */
const MAX_STEPS = 5000;

export class Recorder {
  /** The text of every Query and Parse message. */
  readonly statements: Set<string> = new Set();
  readonly #steps: Step[] = [];
  readonly #server: Server;
  #sessions = 0;

  private constructor(routerPort: number) {
    this.#server = createServer({ noDelay: true }, client => {
      const router = connect({ host: '127.0.0.1', port: routerPort, noDelay: true });
      client.on('error', () => router.destroy()).pipe(router);
      router.on('error', () => client.destroy()).pipe(client);
      this.#record(client, `c${++this.#sessions}`);
    });
  }

  static async start(routerPort: number): Promise<Recorder> {
    const recorder = new Recorder(routerPort);
    await once(recorder.#server.listen(0, '127.0.0.1'), 'listening');
    return recorder;
  }

  get port(): number {
    return (this.#server.address() as AddressInfo).port;
  }

  /** Returns the first messages in the format of the twin test's scripts, with each statement on one line. */
  transcript(): string {
    return printScenario({ setup: [], steps: this.#steps });
  }

  close(): void {
    this.#server.close();
  }

  #record(client: Socket, session: string): void {
    let messages: Message[] = [];
    const onFrame = (_type: number, chunk: Buffer, start: number, end: number): void => {
      const message = decodeMessage(chunk.subarray(start, end));
      if (message === null) return;
      if ('sql' in message) this.statements.add(message.sql);
      messages.push('sql' in message ? { ...message, sql: message.sql.trim().replace(/\s+/g, ' ') } : message);
      if (message.type !== 'Q' && message.type !== 'S') return;
      this.#addStep({ kind: 'say', session, messages });
      messages = [];
    };
    const limits = { streamedTypes: new Set<number>(), minStreamedBytes: 0, maxAssembledBytes: 1 << 28 };
    const scanner = new FrameScanner({ onFrame, onFramePart: () => undefined }, limits);

    // The router declines TLS, so a client that asks for it goes on with a startup message in clear text.
    let startup: Buffer | null = Buffer.alloc(0);
    client.on('data', (chunk: Buffer) => {
      if (startup === null) return scanner.push(chunk);
      startup = Buffer.concat([startup, chunk]);
      const result = readStartupPacket(startup);
      if (result.kind === 'partial') return;
      startup = startup.subarray(result.bytes);
      if (result.packet.kind !== 'startup') return;
      const { user = '', database: _, ...settings } = Object.fromEntries(result.packet.parameters);
      this.#addStep({ kind: 'connect', session, user, settings });
      startup = null;
    });
  }

  #addStep(step: Step): void {
    if (this.#steps.length < MAX_STEPS) this.#steps.push(step);
  }
}

/** Returns null for the messages of authentication, COPY and termination. */
function decodeMessage(frame: Buffer): Message | null {
  const type = String.fromCharCode(frame[0]!);
  switch (type) {
    case 'Q':
      return { type, sql: frontend.readQuery(frame) };
    case 'P': {
      const { name, text, parameterTypes } = readParse(frame);
      return { type, name, sql: text, ...(parameterTypes.length > 0 && { types: parameterTypes }) };
    }
    case 'B':
      return decodeBind(new MessageReader(frame, FRAME_HEADER_BYTES, frame.length));
    case 'D':
    case 'C': {
      const { kind, name } = frontend.readDescribeOrCloseTarget(frame);
      return { type, of: kind === 'statement' ? 'S' : 'P', name };
    }
    case 'E':
      return { type, ...frontend.readExecute(frame) };
    case 'H':
    case 'S':
      return { type };
    default:
      return null;
  }
}

/** Scripts have only text parameters, so a binary parameter is written as the integer that its bytes spell. */
function decodeBind(reader: MessageReader): Message {
  const list = <T>(read: (index: number) => T): T[] => Array.from({ length: reader.int16() }, (_, i) => read(i));
  const [portal, statement] = [reader.cstring(), reader.cstring()];
  const formats = list(() => reader.int16());
  const values = list(i => {
    const length = reader.int32();
    if (length < 0) return null;
    const bytes = reader.bytes(length);
    return (formats[i] ?? formats[0]) === 1 ? BigInt(`0x0${bytes.toString('hex')}`).toString() : bytes.toString();
  });
  return { type: 'B', portal, statement, values, binary: list(() => reader.int16()).includes(1) };
}
