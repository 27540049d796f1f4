// A competing process for the lock tests. It tries to lock each given path as fast as it can, and reports the ones that
// it acquired.

import { lockDirectory } from '../../src/cluster-dir/lock.ts';

process.once('message', async (paths: readonly string[]) => {
  const won: string[] = [];
  for (const path of paths) if (await lockDirectory(path).catch(() => null)) won.push(path);
  process.send?.({ won });
});
// Stay alive, because locks are held only while the process lives. The test kills it.
setInterval(() => undefined, 60_000);
process.send?.('ready');
