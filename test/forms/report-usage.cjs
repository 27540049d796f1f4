// Preloaded into every Node.js process of a soak. When the file `request` changes, each thread collects its garbage and
// writes down its heap and its process's open files. Between requests it causes no collection.

const { readdirSync, watch, writeFileSync } = require('node:fs');
const { basename, dirname, join } = require('node:path');
const { threadId } = require('node:worker_threads');
const v8 = require('node:v8');

const directory = process.env.TEST_USAGE_DIRECTORY;
const [, program = '', command = ''] = process.argv;

watch(join(directory, 'request'), { persistent: false }, () => {
  v8.setFlagsFromString('--expose-gc');
  require('node:vm').runInNewContext('gc')();
  const usage = {
    name: `${basename(dirname(program))}/${basename(program)} ${threadId ? 'thread' : /^\w*/.exec(command)[0]}`.trim(),
    heapMb: v8.getHeapStatistics().used_heap_size / 2 ** 20,
    files: readdirSync('/proc/self/fd').length,
  };
  writeFileSync(join(directory, `${process.pid}-${threadId}.json`), JSON.stringify(usage));
});
