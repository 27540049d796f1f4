// Preloaded into every Node.js process of a soak. When the file `request` changes, each thread collects its garbage and
// writes down its heap and its process's open files. Between requests it causes no collection.

const { readdirSync, readFileSync, watch, writeFileSync } = require('node:fs');
const { basename, dirname, join } = require('node:path');
const { threadId } = require('node:worker_threads');
const v8 = require('node:v8');

const directory = process.env.TEST_USAGE_DIRECTORY;
const [, program = '', command = ''] = process.argv;
// Threads have no arguments of their own.
const isSuite = readFileSync('/proc/self/cmdline', 'utf8').includes('test/forms/main.ts');

/** The suite keeps a socket for each server that it has ever started (support/free-port.ts). */
const countReservedPorts = () =>
  readFileSync('/proc/self/net/unix', 'latin1').split('@understudy-test-port-').length - 1;

watch(join(directory, 'request'), { persistent: false }, () => {
  v8.setFlagsFromString('--expose-gc');
  require('node:vm').runInNewContext('gc')();
  const usage = {
    name: `${basename(dirname(program))}/${basename(program)} ${threadId ? 'thread' : /^\w*/.exec(command)[0]}`.trim(),
    heapMb: v8.getHeapStatistics().used_heap_size / 2 ** 20,
    files: readdirSync('/proc/self/fd').length - (isSuite ? countReservedPorts() : 0),
  };
  writeFileSync(join(directory, `${process.pid}-${threadId}.json`), JSON.stringify(usage));
});
