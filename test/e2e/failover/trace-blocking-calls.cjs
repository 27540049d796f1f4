// Preloaded into Understudy's processes by a test. While the file BLOCKING_CALLS_FILE exists, every synchronous call
// that could wait for a disk is appended to it.

const fs = require('node:fs');

const file = process.env.BLOCKING_CALLS_FILE;
let isNested = false;

for (const name of Object.keys(fs).filter(name => name.endsWith('Sync'))) {
  const original = fs[name];
  const traced = (target, ...rest) => {
    if (isNested) return original(target, ...rest);
    isNested = true;
    try {
      const path = typeof target === 'number' ? fs.readlinkSync(`/proc/self/fd/${target}`) : String(target);
      // Programs load parts of their own code when they first need them.
      if (!/^\/(proc|sys)\/|^(pipe|socket):|\/(node_modules|dist)\//.test(path) && fs.existsSync(file))
        fs.appendFileSync(file, `${name} ${path}\n`);
      return original(target, ...rest);
    } finally {
      isNested = false;
    }
  };
  fs[name] = Object.assign(traced, original);
}
require('node:module').syncBuiltinESMExports();
