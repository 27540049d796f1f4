// A competing process for the lock tests. It tries to lock each given path as fast as it can, and reports the ones that
// it acquired.

import { lockDirectory } from '../../src/cluster-dir/lock.ts';

process.once('message', (paths: readonly string[]) => {
  const won = paths.filter(path => {
    try {
      lockDirectory(path);
      return true;
    } catch {
      return false;
    }
  });
  process.send?.({ won });
});
// Stay alive, because locks are held only while the process lives. The test kills it.
setInterval(() => undefined, 60_000);
process.send?.('ready');
