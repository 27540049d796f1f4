// Cleans up after a multi-machine test, however it ended. The test process holds the other end of stdin. When stdin
// closes, this kills the processes in all namespaces with the prefix, and removes the namespaces, the bridge and the
// directory.
import { spawnSync } from 'node:child_process';
import { readdirSync, readFileSync, rmdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';

const [prefix, directory] = process.argv.slice(2);
// Ignore signals, because Ctrl-C reaches the whole process group.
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
        // The process has already exited.
      }
    }
    // Delete the link explicitly. Closing sockets keep a namespace and its link alive for a while, and the test's next
    // network needs the name.
    ip('link', 'delete', `v${name.slice(2)}`.slice(0, 15));
    ip('netns', 'delete', name);
  }
  ip('link', 'delete', prefix);
  removeGroups();
  rmSync(directory, { recursive: true, force: true });
});

/**
 * Removes the control groups of machines that ran their own systemd (boot.sh). A group can be removed only when its
 * subgroups and processes are gone.
 */
function removeGroups() {
  const mounts = readFileSync('/proc/mounts', 'utf8').split('\n');
  const root = mounts.map(line => line.split(' ')).find(([, , type]) => type === 'cgroup2')?.[1];
  if (root === undefined) return;
  const remove = path => {
    for (const entry of readdirSync(path, { withFileTypes: true }))
      if (entry.isDirectory()) remove(join(path, entry.name));
    rmdirSync(path);
  };
  for (const name of readdirSync(root).filter(each => each.startsWith(`${prefix}-`))) {
    // A killed process stays in its group for a moment.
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
