// Follows docs/testing.md with the packed packages: as an ordinary user with an empty home directory, in an empty
// project, and with nothing on PATH but Node.js and the shell that npm needs.

import { chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { choosePostgresOsAccount, chownToAccount } from '@understudy/os';
import { expect, it } from 'vitest';
import { parse } from 'yaml';
import { expectSuccess, run } from '../../support/program.ts';

const ROOT = fileURLToPath(new URL('../../..', import.meta.url));
const GUIDE = readFileSync(join(ROOT, 'docs/testing.md'), 'utf8');
/** The code blocks, each with the file name that the sentence before it gives. */
const BLOCKS = [...GUIDE.matchAll(/(?:as `([\w./-]+)`:\n\n)?```(\w+)\n(.+?)```/gs)];

const SHARED_TEST = 'suite/tea.test.js';
const PARALLEL_FILES = 8;

type Four = [string, string, string, string];

const TYPED_CONSUMER = `import { startCluster } from 'pg-understudy/testing';
export async function promote(): Promise<string> {
  await using cluster = await startCluster({ replicas: 1 });
  // @ts-expect-error The lag is a number.
  await cluster.setLag('1s');
  return await cluster.killPrimary();
}
`;

it('installs the package, loads a dump and survives a failover as the guide says', { timeout: 900_000 }, async () => {
  const parent = mkdtempSync(join(tmpdir(), 'guide-'));
  chmodSync(parent, 0o755);
  const [packages, project, home, bin] = ['packages', 'shop', 'home', 'bin'].map(name => join(parent, name)) as Four;
  for (const directory of [packages, project, home, bin]) mkdirSync(directory);
  for (const name of ['node', 'npm', 'npx', 'sh']) symlinkSync(join(process.env['PATH']!, name), join(bin, name));
  // This is null, for the present user, unless the tests run as root.
  const account = await choosePostgresOsAccount();
  for (const directory of [project, home]) await chownToAccount(account, directory);
  const registry = (await run('npm', ['config', 'get', 'registry'])).stdout.trim();
  const env = {
    // `npm test` passes its own configuration on in such variables.
    ...Object.fromEntries(Object.keys(process.env).flatMap(name => (/^(npm_|XDG_)/.test(name) ? [[name]] : []))),
    PATH: bin,
    HOME: home,
    PACKAGES: packages,
    NO_COLOR: '1',
    npm_config_registry: registry,
    npm_config_audit: 'false',
    VITEST_MAX_WORKERS: String(PARALLEL_FILES),
    UNDERSTUDY_PORT: '0',
    UNDERSTUDY_HTTP_PORT: '0',
    UNDERSTUDY_MEMBER_PORT: '0',
  };
  const asUser = { cwd: project, env, account, timeoutMs: 480_000 };
  const save = (file: string, text: string): void => {
    mkdirSync(dirname(join(project, file)), { recursive: true });
    writeFileSync(join(project, file), text);
  };
  let output = '';
  try {
    expect((await run('node', ['-p', 'process.getuid()'], asUser)).stdout).toMatch(/^[1-9]/);
    for (const [, file, language, text = ''] of BLOCKS) {
      if (file !== undefined) save(file, text);
      if (file === SHARED_TEST) for (let i = 1; i < PARALLEL_FILES; i++) save(file.replace('.', `-${i}.`), text);
      if (language !== 'sh') continue;
      const inCheckout = { cwd: ROOT, env: { PACKAGES: packages }, timeoutMs: asUser.timeoutMs };
      // The user may be unable to enter the checkout, so the tarball goes elsewhere.
      const script = text.replace(/ understudy-packages$/m, ' "$PACKAGES"');
      const result = await run('sh', ['-ec', script], text.startsWith('node scripts/pack.mjs') ? inCheckout : asUser);
      expectSuccess(result);
      output += result.stdout + result.stderr;
    }
    expect(output).toMatch(/Tests +2 passed/);
    expect(output).toMatch(/^ *tea$/m);
    expect(output).toMatch(/Tests +16 passed/);
    expect(output).toMatch(/Tests: +16 passed/);

    const shared = readFileSync(join(project, SHARED_TEST), 'utf8');
    const imports = "const { test, before: beforeAll, after: afterAll, afterEach } = require('node:test');\n";
    const nodeTests = Array.from({ length: PARALLEL_FILES }, (_, i) => `node/${i}.js`);
    for (const file of nodeTests) save(file, imports + shared);
    const withNode = await run('node', ['run-tests.mjs', `--test-concurrency=${PARALLEL_FILES}`, ...nodeTests], asUser);
    expectSuccess(withNode);
    expect(withNode.stdout).toMatch(/pass 16/);

    const workflow = parse(readFileSync(join(project, '.github/workflows/test.yml'), 'utf8'));
    for (const step of workflow.jobs.test.steps)
      if (step.run) expectSuccess(await run('sh', ['-ec', step.run], asUser));

    const files = ['consumer.mts', 'consumer.cts'];
    for (const file of files) writeFileSync(join(project, file), TYPED_CONSUMER);
    const tsc = [join(ROOT, 'node_modules/typescript/bin/tsc'), '--noEmit', '--strict', '--target', 'es2022'];
    expectSuccess(await run(process.execPath, [...tsc, '--module', 'node16', ...files], { cwd: project }));
  } finally {
    await run('npx', ['--no-install', 'understudy', 'down'], asUser);
    rmSync(parent, { recursive: true, force: true });
  }
});
