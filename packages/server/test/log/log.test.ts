import { EVENT_KINDS, type EventKind, getEventLogLevel, type UnsavedEvent } from '@understudy/core/cluster';
import { describe, expect, it } from 'vitest';
import { Logger, type LogOptions } from '../../src/log/log.ts';
import { createRedactingReplacer, redactSecrets } from '../../src/log/redact.ts';

const draft = (kind: EventKind, message: string = kind): UnsavedEvent => ({
  kind,
  message,
  member: 'n1',
  term: 2,
  atMs: 1_700_000_000_123,
  inputs: { pid: 7, url: 'postgres://u:pw@h/d' },
});

function logged(change: Partial<LogOptions>, isTty: boolean, writeLines: (log: Logger) => void): string {
  let text = '';
  const sink = {
    isTty,
    write: (line: string) => void (text += line),
    formatEvent: ({ kind, message }: UnsavedEvent) => `${kind}  ${message}`,
  };
  writeLines(new Logger({ level: 'info', format: 'auto', name: 'member n1', ...change }, sink));
  return text;
}

describe('the log', () => {
  const writeLines = (log: Logger): void => {
    log.info('It runs.');
    log.event(draft('server-exited', 'It was killed.'));
  };

  it('writes one JSON object per line when the output is not a terminal', () => {
    const lines = logged({}, false, writeLines).trimEnd().split('\n');
    expect(lines.map(line => JSON.parse(line) as object)).toEqual([
      {
        time: expect.stringMatching(/^\d{4}-\d\d-\d\dT[\d:.]+Z$/),
        level: 'info',
        name: 'member n1',
        message: 'It runs.',
      },
      {
        time: '2023-11-14T22:13:20.123Z',
        level: 'warn',
        name: 'member n1',
        kind: 'server-exited',
        member: 'n1',
        term: 2,
        message: 'It was killed.',
        inputs: { pid: 7, url: 'postgres://u:***@h/d' },
      },
    ]);
  });

  it('writes plain lines on a terminal, unless a format is set', () => {
    const pretty = 'It runs.\nserver-exited  It was killed.\n';
    expect(logged({}, true, writeLines)).toBe(pretty);
    expect(logged({ format: 'pretty' }, false, writeLines)).toBe(pretty);
    expect(logged({ format: 'json' }, true, writeLines)).toMatch(/^\{"time"/);
  });

  it.each([
    ['debug', 3],
    ['info', 2],
    ['warn', 1],
    ['error', 0],
  ] as const)('at level %s writes %d of three lines', (level, count) => {
    const text = logged({ level }, true, log => {
      log.event(draft('following'));
      log.info('It runs.');
      log.warn('It does not.');
    });
    expect(text.split('\n').length - 1).toBe(count);
  });

  it('logs events at error level if they risk data or need an operator', () => {
    const errorKinds = (Object.keys(EVENT_KINDS) as EventKind[]).filter(kind => getEventLogLevel(kind) === 'error');
    expect(errorKinds).toEqual([
      'protection-lost',
      'data-lost',
      'alarm',
      'slot-lost',
      'backup-unproven',
      'archive-damaged',
      'archive-gap',
    ]);
  });
});

describe('no secret is logged', () => {
  it.each([
    ['connect to postgres://app:s3cret@db:5432/app', 'connect to postgres://app:***@db:5432/app'],
    ['postgres://app@db/app', 'postgres://app@db/app'],
    ['Authorization: Bearer abc.def-123=', 'Authorization: Bearer ***'],
    ['host=h password=pw user=u', 'host=h password=*** user=u'],
    ['{"token": "abc", "x": 1}', '{"token": ***, "x": 1}'],
    ["password='a b' x", 'password=*** x'],
    ['SCRAM-SHA-256$4096:salt$key:key', 'SCRAM-SHA-256$***'],
    ['The token is missing or wrong.', 'The token is missing or wrong.'],
  ])('%j', (text, clean) => expect(redactSecrets(text)).toBe(clean));

  it.each([
    'PGPASSWORD=hidden psql',
    '{"routerPassword":"hid\\"den"}',
    'postgres://u:a@hidden@h/d',
    'AWS_SECRET_ACCESS_KEY=hidden',
    "CREATE ROLE r PASSWORD 'a''hidden'",
    "create role r password E'hidden'",
    "create role r password/* c */U&'hidden'",
    'create role r password $p$hidden$p$',
    "create role r password\n\t'a'\n\t'hidden'",
    "alter subscription s connection 'host=h password=a,hidden'",
    "alter subscription s connection 'password = ''a hidden'' host=h'",
    "create user mapping for u server s options (password 'hidden')",
    "execute format('alter role r password %L', 'hidden')",
    `ERROR:  syntax error at or near "'hidden'"`,
  ])('%j', text => {
    const clean = redactSecrets(`${text}\nLOG:  the next entry`);
    expect(clean).not.toContain('den');
    expect(clean).toContain('\nLOG:  the next entry');
  });

  it('in JSON, even if a known secret is part of a URL scheme', () => {
    const value = { routerPassword: 'a', log: 'postgres://u:b@h', tokens: 3 };
    expect(JSON.stringify(value, createRedactingReplacer(['postgres']))).toBe(
      '{"routerPassword":"***","log":"***://u:***@h","tokens":3}',
    );
  });
});
