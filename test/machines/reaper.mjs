// Cleans up after a test, in whatever way that ended: it reads its stdin, whose other end is in the test's process, and at its end kills what is
// left in the namespaces of the prefix and removes them, the bridge and the directory.
import { spawnSync } from 'node:child_process';
import { readdirSync, readFileSync, rmdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';

const [prefix, directory] = process.argv.slice(2);
// Ctrl-C reaches the whole group.
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => undefined);
process.stdin.resume();
process.stdin.once('close', () => {
  const ip = (...args) => spawnSync('ip', args, { encoding: 'utf8' }).stdout ?? '';
  const names = ip('netns', 'list')
    .split('\n')
    .map(line => line.split(' ')[0])
    .filter(name => name.startsWith(`${prefix}-`));
  for (const name of names) {
    for (const pid of ip('netns', 'pids', name).split('\n').filter(Boolean)) {
      try {
        process.kill(Number(pid), 'SIGKILL');
      } catch {
        // It is gone.
      }
    }
    // Sockets that are still closing keep a namespace and its link for a while, and the next network of this process wants the name.
    ip('link', 'delete', `v${name.slice(2)}`.slice(0, 15));
    ip('netns', 'delete', name);
  }
  ip('link', 'delete', prefix);
  removeGroups();
  rmSync(directory, { recursive: true, force: true });
});

/** Control groups of machines that had a systemd of their own (boot.sh). A group goes once those in it have, and its processes are gone. */
function removeGroups() {
  const mounts = readFileSync('/proc/mounts', 'utf8').split('\n');
  const root = mounts.map(line => line.split(' ')).find(([, , type]) => type === 'cgroup2')?.[1];
  if (root === undefined) return;
  const remove = path => {
    for (const entry of readdirSync(path, { withFileTypes: true })) if (entry.isDirectory()) remove(join(path, entry.name));
    rmdirSync(path);
  };
  for (const name of readdirSync(root).filter(each => each.startsWith(`${prefix}-`))) {
    // A process that was killed is in its group for a moment more.
    for (let attempt = 1; attempt <= 100; attempt++) {
      try {
        remove(join(root, name));
        break;
      } catch {
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 50);
      }
    }
  }
}
