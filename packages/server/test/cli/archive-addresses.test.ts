// Each way by which an archive's address enters refuses an invalid one, prints no part of it, and creates nothing.

import { readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, it } from 'vitest';
import { testDirectory } from '../../../store/test/fixture.ts';
import { runCommandLine } from '../../src/cli/main.ts';
import { loadServiceSettings } from '../../src/settings/service.ts';
import { RecordedTerminal } from '../support/terminal.ts';

const MEMBER = 'name: n1\nsecrets: secrets.json\netcd: { endpoints: ["http://127.0.0.1:1"] }\n';

describe.each([
  ['gs://hunter2/db', 'endpoint=https://storage.googleapis.com'],
  ['s3:/hunter2/db', 'two slashes'],
  ['s3://me:hunter2@bucket/db?endpoint=http://127.0.0.1:1', 'must not contain credentials'],
])('the address %s', (address, advice) => {
  it.each<[string, Record<string, string>, string]>([
    ['up --backups-to ADDRESS', {}, ''],
    ['up', { UNDERSTUDY_BACKUPS_TO: address }, ''],
    ['up', {}, `backups: { to: "${address}" }`],
    ['up --from ADDRESS', {}, ''],
    ['doctor', { UNDERSTUDY_BACKUPS_TO: address }, ''],
    ['init --machines 127.0.0.1 --out out --from ADDRESS', {}, ''],
    ['backup list ADDRESS', {}, ''],
    ['backup verify ADDRESS', {}, ''],
    ['backup list', { UNDERSTUDY_BACKUPS_TO: address }, ''],
    ['backup list', {}, `backups: { to: "${address}" }`],
  ])('is refused by `%s` with the variables %j and the file %j', async (command, env, file) => {
    const [cwd, terminal] = [testDirectory(), new RecordedTerminal()];
    writeFileSync(join(cwd, 'understudy.yaml'), file);
    const context = { terminal, env, cwd, confirm: null, prompt: null, trapInterrupts: () => AbortSignal.abort() };
    expect(await runCommandLine(command.replace('ADDRESS', address).split(' '), context)).toBe(2);
    expect(terminal.errText).toContain(advice);
    expect(terminal.outText + terminal.errText).not.toContain('hunter2');
    expect(readdirSync(cwd)).toEqual(['understudy.yaml']);
  });

  it.each([`backups: { to: "${address}" }`, `restore: { from: "${address}", by: n1 }`])(
    "is refused in a member's file as %s",
    async line => {
      const cwd = testDirectory();
      writeFileSync(join(cwd, 'member.yaml'), MEMBER + line);
      const loading = loadServiceSettings(cwd, 'member.yaml', {});
      await expect(loading).rejects.toThrow(advice);
      await expect(loading).rejects.not.toThrow('hunter2');
    },
  );
});

it("a server's URL is an origin, but no archive", async () => {
  const [cwd, url] = [testDirectory(), 'postgresql://127.0.0.1/db'];
  writeFileSync(join(cwd, 'origin.yaml'), `${MEMBER}restore: { from: "${url}", by: n1 }`);
  writeFileSync(join(cwd, 'archive.yaml'), `${MEMBER}backups: { to: "${url}" }`);
  expect((await loadServiceSettings(cwd, 'origin.yaml', {})).restore?.from).toBe(url);
  await expect(loadServiceSettings(cwd, 'archive.yaml', {})).rejects.toThrow('neither a directory nor');
});
