// The scenarios of the differential test and their text format. Sessions take turns, one line per step. Minimized
// differences are printed in this format and `npm run check -- twin --script FILE` reads it, so a scenario can be
// edited and rerun by hand.
//
//     setup create table w§a.item(id int)        on both sides, as superuser, in one transaction
//     a connect twin_app application_name=web
//     a Q select 1                               a simple query
//     a P s1 select $1::int | B p1 s1 ["1"] | E p1 0 | S
//     a+b Q select 1                             several sessions send the same messages at the same time
//     - hold                                     pauses replay on the replicas
//     - release                                  resumes replay
//     - cut                                      terminates the router's idle backend connections
//     - limits poolSize=1 maxBatchBytes=200      sets the router's limits; new clients check the backends at the end
//     - stale                                    keeps the router from reading changes to the catalog
//     - fresh                                    lets it read them again
//     - default cluster work_mem 8MB             sets a default of the `cluster` or the `database` for this scenario
//
// `§` stands for a number unique to the run, so that a script can be repeated. `¤` stands for a small number, for names
// that persist on backend connections. `£` stands for the last exported snapshot.

/** A client message. The type letters are those of the protocol. */
export type Message =
  | { readonly type: 'Q'; readonly sql: string }
  /**
   * `types` holds the OIDs of the leading parameters, with 0 for unspecified. It is written after the name: `s1{23,0}`.
   */
  | { readonly type: 'P'; readonly name: string; readonly sql: string; readonly types?: readonly number[] }
  /** `binary` selects the result format. */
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
  /** Not a real message: the client waits here for CopyInResponse, for a result after a Flush, or for an error. */
  | { readonly type: 'wait' };

/** Values for the router's numeric options, by name. */
export type RouterLimits = Readonly<Record<string, number>>;

export type Step =
  | { readonly kind: 'limits'; readonly limits: RouterLimits }
  | {
      readonly kind: 'connect';
      readonly session: string;
      readonly user: string;
      readonly settings: Readonly<Record<string, string>>;
    }
  | { readonly kind: 'leave'; readonly session: string }
  | { readonly kind: 'say'; readonly session: string; readonly messages: readonly Message[] }
  /** `cut` terminates the router's idle backend connections, as an administrator might. */
  | { readonly kind: 'hold' | 'release' | 'cut' | 'stale' | 'fresh' }
  | { readonly kind: 'default'; readonly level: string; readonly name: string; readonly value: string }
  /** A write sent directly to the primary. */
  | { readonly kind: 'past'; readonly sql: string };

export interface Scenario {
  /** If true, no entry of may-differ.ts applies to this scenario. */
  readonly isExact?: boolean;
  readonly seed: number;
  readonly setup: readonly string[];
  readonly steps: readonly Step[];
}

/** The first step of a run whose responses differed. */
export interface Difference {
  /** The index of the step, or the number of steps if the difference was found at the end. */
  readonly at: number;
  readonly step: string;
  readonly plain: readonly string[];
  readonly router: readonly string[];
  /** The router's explanation of where it sent the statement. */
  readonly route: string;
}

/** The values of `§`, `¤` and `£` in one run. */
export interface Placeholders {
  readonly run: number;
  readonly slot: number;
  readonly snapshot?: string;
}

/**
 * Number of distinct values of `¤`, which limits how many custom setting prefixes accumulate on a backend connection.
 */
export const PLACEHOLDER_SLOTS = 50;

export const fillPlaceholders = (text: string, { run, slot, snapshot = '' }: Placeholders): string =>
  text
    .replaceAll('§', String(run))
    .replaceAll('¤', String(10 + slot))
    .replaceAll('£', snapshot);

const formatName = (name: string): string => (name === '' ? "''" : name);
const parseName = (name: string): string => (name === "''" ? '' : name);

function printMessage(message: Message): string {
  switch (message.type) {
    case 'Q':
      return `Q ${message.sql}`;
    case 'P':
      return `P ${formatName(message.name)}${message.types ? `{${message.types.join()}}` : ''} ${message.sql}`;
    case 'B':
      return `B ${formatName(message.portal)} ${formatName(message.statement)}${message.binary ? ' binary' : ''} ${JSON.stringify(message.values)}`;
    case 'D':
    case 'C':
      return `${message.type} ${message.of} ${formatName(message.name)}`;
    case 'E':
      return `E ${formatName(message.portal)} ${message.maxRows}`;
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
      return {
        type,
        name: parseName(name),
        sql: after(1),
        ...(types === undefined ? {} : { types: types.split(',').map(Number) }),
      };
    }
    case 'B': {
      const binary = words[2] === 'binary';
      const values = JSON.parse(after(binary ? 3 : 2)) as (string | null)[];
      return { type, portal: parseName(words[0] ?? ''), statement: parseName(words[1] ?? ''), values, binary };
    }
    case 'D':
    case 'C':
      return { type, of: words[0] as 'S' | 'P', name: parseName(words[1] ?? '') };
    case 'E':
      return { type, portal: parseName(words[0] ?? ''), maxRows: Number(words[1]) };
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
      return [
        step.session,
        'connect',
        step.user,
        ...Object.entries(step.settings).map(([name, value]) => `${name}=${value}`),
      ].join(' ');
    case 'leave':
      return `${step.session} leave`;
    case 'say':
      return `${step.session} ${step.messages.map(printMessage).join(' | ')}`;
    case 'default':
      return `- default ${step.level} ${step.name} ${step.value}`;
    case 'limits':
      return ['- limits', ...Object.entries(step.limits).map(each => each.join('='))].join(' ');
    case 'past':
      return `- past ${step.sql}`;
    default:
      return `- ${step.kind}`;
  }
}

function parseStep(line: string): Step {
  const [session = '', verb = '', ...rest] = line.split(' ');
  if (verb === 'limits')
    return {
      kind: verb,
      limits: Object.fromEntries(rest.map(each => each.split('=')).map(([name, value]) => [name, Number(value)])),
    };
  if (verb === 'default') return { kind: verb, level: rest[0]!, name: rest[1]!, value: rest.slice(2).join(' ') };
  if (session === '-')
    return verb === 'past'
      ? { kind: 'past', sql: rest.join(' ') }
      : { kind: verb as 'hold' | 'release' | 'cut' | 'stale' | 'fresh' };
  if (verb === 'leave') return { kind: 'leave', session };
  if (verb === 'connect') {
    const [user = '', ...settings] = rest;
    return {
      kind: 'connect',
      session,
      user,
      settings: Object.fromEntries(settings.map(each => each.split(/=(.*)/s).slice(0, 2))),
    };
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

/** Parses a scenario. Blank lines and lines that start with `#` are ignored. */
export function parseScenario(text: string): Scenario {
  const lines = text.split('\n').filter(line => line.trim() !== '' && !line.startsWith('#'));
  const isSetup = (line: string): boolean => line.startsWith('setup ');
  return {
    seed: 0,
    setup: lines.filter(isSetup).map(line => line.slice('setup '.length)),
    steps: lines.filter(line => !isSetup(line)).map(parseStep),
  };
}
