// Follows docs/testing.md in an empty project, with the packed packages.

import { chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { expect, it } from 'vitest';
import { expectSuccess, run } from '../../support/program.ts';

const ROOT = fileURLToPath(new URL('../../..', import.meta.url));
const GUIDE = readFileSync(join(ROOT, 'docs/testing.md'), 'utf8');
/** The code blocks, each with the file name that the sentence before it gives. */
const BLOCKS = [...GUIDE.matchAll(/(?:as `([\w.]+)`:\n\n)?```(\w+)\n([^`]+)```/g)];

const TYPED_CONSUMER = `import { startCluster } from 'pg-understudy/testing';
export async function promote(): Promise<string> {
  await using cluster = await startCluster({ replicas: 1 });
  // @ts-expect-error The lag is a number.
  await cluster.setLag('1s');
  return await cluster.killPrimary();
}
`;

it('installs the package, loads a dump and survives a failover as the guide says', { timeout: 600_000 }, async () => {
  const parent = mkdtempSync(join(tmpdir(), 'guide-'));
  chmodSync(parent, 0o755);
  const [packages, project] = [join(parent, 'packages'), join(parent, 'shop')];
  for (const directory of [packages, project]) mkdirSync(directory);
  const env = {
    PACKAGES: packages,
    NO_COLOR: '1',
    npm_config_prefer_offline: 'true',
    npm_config_audit: 'false',
    UNDERSTUDY_PORT: '0',
    UNDERSTUDY_HTTP_PORT: '0',
    UNDERSTUDY_MEMBER_PORT: '0',
  };
  let output = '';
  try {
    for (const [, file, language, text = ''] of BLOCKS) {
      if (file !== undefined) writeFileSync(join(project, file), text);
      if (language !== 'sh') continue;
      const cwd = text.startsWith('npm pack') ? ROOT : project;
      const result = await run('/bin/sh', ['-ec', text], { cwd, env, timeoutMs: 240_000 });
      expectSuccess(result);
      output += result.stdout;
    }
    expect(output).toMatch(/Tests +2 passed/);
    expect(output).toMatch(/^ *tea$/m);

    const files = ['consumer.mts', 'consumer.cts'];
    for (const file of files) writeFileSync(join(project, file), TYPED_CONSUMER);
    const tsc = [join(ROOT, 'node_modules/typescript/bin/tsc'), '--noEmit', '--strict', '--target', 'es2022'];
    expectSuccess(await run(process.execPath, [...tsc, '--module', 'node16', ...files], { cwd: project }));
  } finally {
    await run('npx', ['--no-install', 'understudy', 'down'], { cwd: project });
    rmSync(parent, { recursive: true, force: true });
  }
});
