/**
 * What the twin runs: sessions that take turns, one line a turn. The same text is what a shrunk difference is told as, and what
 * `npm run twin -- --script FILE` reads, so that it can be changed and run by hand.
 *
 *     setup create table w§a.item(id int)        on both sides, as the superuser, in one transaction
 *     a connect twin_app application_name=web
 *     a Q select 1                               a simple query
 *     a P s1 select $1::int | B p1 s1 ["1"] | E p1 0 | S
 *     - hold                                     replay on the replicas stands still
 *     - release
 *     - cut                                      idle connections between router and servers are ended
 *
 * `§` stands for a number that no other run has, so that a script can run again; `¤` for a small one, for names that stay on server connections;
 * `£` for the snapshot that was exported last.
 */

/** One message of a client. Letters are those of the protocol. */
export type Message =
  | { readonly type: 'Q'; readonly sql: string }
  /** `types`: OIDs of the first parameters; 0 leaves one to the server. Written behind the name: `s1{23,0}`. */
  | { readonly type: 'P'; readonly name: string; readonly sql: string; readonly types?: readonly number[] }
  /** `binary`: the format of results. */
  | {
      readonly type: 'B';
      readonly portal: string;
      readonly statement: string;
      readonly values: readonly (string | null)[];
      readonly binary: boolean;
    }
  | { readonly type: 'D' | 'C'; readonly of: 'S' | 'P'; readonly name: string }
  | { readonly type: 'E'; readonly portal: string; readonly maxRows: number }
  | { readonly type: 'd' | 'f'; readonly text: string }
  | { readonly type: 'H' | 'S' | 'c' }
  /** Not sent: the client waits here until it is asked for the data of a COPY, or told of an error. */
  | { readonly type: 'wait' };

export type Step =
  | { readonly kind: 'connect'; readonly session: string; readonly user: string; readonly settings: Readonly<Record<string, string>> }
  | { readonly kind: 'leave'; readonly session: string }
  | { readonly kind: 'say'; readonly session: string; readonly messages: readonly Message[] }
  /** `cut`: connections of the router that no statement and no transaction is on are ended, as an administrator does it. */
  | { readonly kind: 'hold' | 'release' | 'cut' }
  /** A job that is connected to the primary itself. */
  | { readonly kind: 'past'; readonly sql: string };

export interface Scenario {
  /** No exception of may-differ.ts applies to its steps. */
  readonly isExact?: boolean;
  readonly seed: number;
  readonly setup: readonly string[];
  readonly steps: readonly Step[];
}

/** The first step of a run whose answers were not the same. */
export interface Difference {
  /** Index of the step; the number of steps when it was seen at the end. */
  readonly at: number;
  readonly step: string;
  readonly plain: readonly string[];
  readonly router: readonly string[];
  /** Where the router sent what was answered differently, in its own words. */
  readonly route: string;
}

/** What `§` and `¤` stand for in one run. */
export interface Names {
  readonly run: number;
  readonly slot: number;
  readonly snapshot?: string;
}

/** How many different `¤` there are: settings of so many prefixes may be known to a server connection. */
export const SLOTS = 50;

export const named = (text: string, { run, slot, snapshot = '' }: Names): string =>
  text
    .replaceAll('§', String(run))
    .replaceAll('¤', String(10 + slot))
    .replaceAll('£', snapshot);

const word = (name: string): string => (name === '' ? "''" : name);
const unword = (name: string): string => (name === "''" ? '' : name);

function printMessage(message: Message): string {
  switch (message.type) {
    case 'Q':
      return `Q ${message.sql}`;
    case 'P':
      return `P ${word(message.name)}${message.types ? `{${message.types.join()}}` : ''} ${message.sql}`;
    case 'B':
      return `B ${word(message.portal)} ${word(message.statement)}${message.binary ? ' binary' : ''} ${JSON.stringify(message.values)}`;
    case 'D':
    case 'C':
      return `${message.type} ${message.of} ${word(message.name)}`;
    case 'E':
      return `E ${word(message.portal)} ${message.maxRows}`;
    case 'd':
    case 'f':
      return `${message.type} ${JSON.stringify(message.text)}`;
    default:
      return message.type;
  }
}

function parseMessage(text: string): Message {
  const [type = '', ...words] = text.split(' ');
  const after = (count: number): string => words.slice(count).join(' ');
  switch (type) {
    case 'Q':
      return { type, sql: after(0) };
    case 'P': {
      const [name = '', types] = (words[0] ?? '').replace('}', '').split('{');
      return { type, name: unword(name), sql: after(1), ...(types === undefined ? {} : { types: types.split(',').map(Number) }) };
    }
    case 'B': {
      const binary = words[2] === 'binary';
      const values = JSON.parse(after(binary ? 3 : 2)) as (string | null)[];
      return { type, portal: unword(words[0] ?? ''), statement: unword(words[1] ?? ''), values, binary };
    }
    case 'D':
    case 'C':
      return { type, of: words[0] as 'S' | 'P', name: unword(words[1] ?? '') };
    case 'E':
      return { type, portal: unword(words[0] ?? ''), maxRows: Number(words[1]) };
    case 'd':
    case 'f':
      return { type, text: JSON.parse(after(0)) as string };
    case 'H':
    case 'S':
    case 'c':
    case 'wait':
      return { type };
    default:
      throw new Error(`no message begins with ${type}: ${text}`);
  }
}

export function printStep(step: Step): string {
  switch (step.kind) {
    case 'connect':
      return [step.session, 'connect', step.user, ...Object.entries(step.settings).map(([name, value]) => `${name}=${value}`)].join(' ');
    case 'leave':
      return `${step.session} leave`;
    case 'say':
      return `${step.session} ${step.messages.map(printMessage).join(' | ')}`;
    case 'past':
      return `- past ${step.sql}`;
    default:
      return `- ${step.kind}`;
  }
}

function parseStep(line: string): Step {
  const [session = '', verb = '', ...rest] = line.split(' ');
  if (session === '-') return verb === 'past' ? { kind: 'past', sql: rest.join(' ') } : { kind: verb as 'hold' | 'release' | 'cut' };
  if (verb === 'leave') return { kind: 'leave', session };
  if (verb === 'connect') {
    const [user = '', ...settings] = rest;
    return { kind: 'connect', session, user, settings: Object.fromEntries(settings.map(each => each.split(/=(.*)/s).slice(0, 2))) };
  }
  return {
    kind: 'say',
    session,
    messages: line
      .slice(session.length + 1)
      .split(' | ')
      .map(parseMessage),
  };
}

export function printScenario({ setup, steps }: Pick<Scenario, 'setup' | 'steps'>): string {
  return [...setup.map(sql => `setup ${sql}`), ...steps.map(printStep)].join('\n');
}

/** Lines that are empty or begin with # say nothing. */
export function parseScenario(text: string): Scenario {
  const lines = text.split('\n').filter(line => line.trim() !== '' && !line.startsWith('#'));
  const isSetup = (line: string): boolean => line.startsWith('setup ');
  return {
    seed: 0,
    setup: lines.filter(isSetup).map(line => line.slice('setup '.length)),
    steps: lines.filter(line => !isSetup(line)).map(parseStep),
  };
}
