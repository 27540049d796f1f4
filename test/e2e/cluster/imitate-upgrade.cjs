// Preloaded into all of Understudy's processes. Once the file TEST_UPGRADE_MARKER exists, a child or worker thread that
// starts has another version than its supervisor, and the first worker thread crashes. If the file contains
// `broken`, a child that starts fails instead.

const { existsSync, readFileSync } = require('node:fs');
const { threadId } = require('node:worker_threads');

const isUpgraded = () => existsSync(process.env.TEST_UPGRADE_MARKER);
if (isUpgraded() && process.env.PG_UNDERSTUDY_SUPERVISOR) process.env.PG_UNDERSTUDY_SUPERVISOR = '0.0.1';
if (isUpgraded() && readFileSync(process.env.TEST_UPGRADE_MARKER, 'utf8') === 'broken') process.exit(1);
if (threadId === 1) setInterval(() => isUpgraded() && process.exit(1), 50).unref();
