// Preloaded into a cluster's processes by call-budget.test.ts. On SIGUSR2, the proxy writes V8's call count for each of
// its own functions since the previous signal.
const { renameSync, writeFileSync } = require('node:fs');
const { Session } = require('node:inspector');

if (process.argv[1]?.endsWith('proxy-main.js')) {
  const file = process.env.TEST_CALL_COUNTS;
  const inspector = new Session();
  inspector.connect();
  inspector.post('Profiler.enable');
  inspector.post('Profiler.startPreciseCoverage', { callCount: true });
  process.on('SIGUSR2', () =>
    inspector.post('Profiler.takePreciseCoverage', (_error, { result }) => {
      // V8 leaves out a script in which nothing has run.
      const functions = result.find(({ url }) => url.endsWith('proxy-main.js'))?.functions ?? [];
      writeFileSync(`${file}.new`, JSON.stringify(functions.map(({ ranges }) => ranges[0].count)));
      renameSync(`${file}.new`, file);
    }),
  );
}
