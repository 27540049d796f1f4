// A file for each of this account's running proxies for external servers. Such a proxy has no cluster directory, so
// `status` and `explain` find its API and token here. The proxy runs without the file.

import { dirname, join } from 'node:path';
import { mkdir, readdir, readFile, rm, writeFile } from '@understudy/os/fs';
import * as z from 'zod';
import { registryDirectory } from './registry.ts';

export interface RunningProxy {
  readonly pid: number;
  /** The working directory. A command that is run there needs no --url. */
  readonly cwd: string;
  readonly url: string;
  readonly token: string;
}

const schema: z.ZodType<RunningProxy> = z.object({
  pid: z.number(),
  cwd: z.string(),
  url: z.string(),
  token: z.string(),
});
const getDirectory = (): string => join(dirname(registryDirectory()), 'proxies');

/** Writes the file, which replaces that of a killed proxy with the same API. Returns a function that removes it. */
export async function registerProxy(proxy: RunningProxy): Promise<() => Promise<void>> {
  const path = join(getDirectory(), `${encodeURIComponent(proxy.url)}.json`);
  await mkdir(getDirectory(), { recursive: true, mode: 0o700 });
  await writeFile(path, JSON.stringify(proxy), { mode: 0o600 });
  return () => rm(path, { force: true });
}

export async function listRunningProxies(): Promise<readonly RunningProxy[]> {
  const proxies: RunningProxy[] = [];
  for (const name of await readdir(getDirectory()).catch(() => [])) {
    try {
      const proxy = schema.parse(JSON.parse(await readFile(join(getDirectory(), name), 'utf8')));
      process.kill(proxy.pid, 0);
      proxies.push(proxy);
    } catch {
      // The proxy has ended, or is writing its file.
    }
  }
  return proxies;
}
