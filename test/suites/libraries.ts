// The test suites of drivers and ORMs. The modules are those that exercise connections, transactions and the protocol.

import { cpSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { getDebianSource } from '../apps/debian-source.ts';
import { condaBin } from '../apps/software.ts';
import { DEBIAN_BIN } from '../support/requirements.ts';
import { type Results, type Suite, type TestResult, words } from './suite.ts';

const PYTHON = join(condaBin('suites'), 'python');
const PYTEST = [PYTHON, '-m', 'pytest', '-v', '--tb=short', '-p', 'no:cacheprovider'];

/** Reads a runner's output. The first group of each pattern is a test's name, and a later pattern wins. */
function parseResults(output: string, patterns: Record<TestResult['status'], RegExp>): Results {
  return Object.fromEntries(
    (['passed', 'skipped', 'failed'] as const).flatMap(status =>
      [...output.matchAll(patterns[status])].map(([, name]) => [name, { status }]),
    ),
  );
}

const PYTEST_RESULTS = {
  passed: /^\S+?::(.+?)(?: <- \S+)? (?:PASSED|XPASS)/gm,
  skipped: /^\S+?::(.+?)(?: <- \S+)? (?:SKIPPED|XFAIL)/gm,
  failed: /^\S+?::(.+?)(?: <- \S+)? (?:FAILED|ERROR)/gm,
};

export const asyncpg: Suite = {
  title: 'asyncpg 0.30.0 (driver 0.31.0)',
  software: { conda: 'suites' },
  modules: words(`cache_invalidation cancellation codecs copy cursor exceptions execute introspection listeners logging
    pool prepare timeout transaction utils`),
  async run(module, { directory, run }) {
    // Inside the source tree, Python would import the driver without its compiled parts.
    cpSync(join(await getDebianSource('asyncpg', '0.30.0'), 'tests'), join(directory, 'tests'), { recursive: true });
    const env = { PGINSTALLATION: DEBIAN_BIN, PGDATABASE: 'postgres' };
    return parseResults(await run([...PYTEST, `tests/test_${module}.py`], { env }), PYTEST_RESULTS);
  },
};

export const sqlalchemy: Suite = {
  title: 'SQLAlchemy 2.0.40 (psycopg 3.3.3)',
  software: { conda: 'suites' },
  modules: words(`engine/execute engine/reconnect engine/transaction dialect/postgresql/dialect
    dialect/postgresql/on_conflict dialect/postgresql/query orm/transaction sql/resultset`),
  async run(module, { url, sql, run }) {
    const cwd = await getDebianSource('sqlalchemy', '2.0.40');
    // One test replaces capital letters in the URL, so it cannot use the cluster's random password.
    await sql(`DROP ROLE IF EXISTS scott; CREATE ROLE scott SUPERUSER LOGIN PASSWORD 'tiger';
      CREATE SCHEMA test_schema; CREATE SCHEMA test_schema_2`);
    const options = [`--dburi=postgresql+psycopg://scott:tiger@${url.host}/test`, '--backend-only'];
    const output = await run([...PYTEST, ...options, `test/${module.replace(/\w+$/, 'test_$&.py')}`], { cwd });
    // The names of the classes end with the server's version.
    return parseResults(output.replaceAll(/_postgresql\+psycopg[\d_]*/g, ''), PYTEST_RESULTS);
  },
};

const DJANGO_SETTINGS = `
DATABASES = {name: {'ENGINE': 'django.db.backends.postgresql', 'NAME': name} for name in ['default', 'other']}
SECRET_KEY = 'test'
USE_TZ = False
DEFAULT_AUTO_FIELD = 'django.db.models.AutoField'
`;

export const django: Suite = {
  title: 'Django 4.2.28 (psycopg 3.3.3)',
  software: { conda: 'suites' },
  modules: words('backends basic get_or_create select_for_update transaction_hooks transactions'),
  async run(module, { directory, run }) {
    const source = await getDebianSource('python-django', '4.2.28');
    writeFileSync(join(directory, 'suite_settings.py'), DJANGO_SETTINGS);
    const output = await run(
      [PYTHON, 'runtests.py', '--settings=suite_settings', '--noinput', '--parallel=1', '-v2', module],
      { cwd: join(source, 'tests'), env: { PYTHONPATH: `${source}:${directory}` } },
    );
    // A docstring's first line follows the name on a line of its own.
    return parseResults(output, {
      passed: /^test\w* \(([\w.]+)\)(?:\n.*)? \.\.\. ok$/gm,
      skipped: /^test\w* \(([\w.]+)\)(?:\n.*)? \.\.\. (?:skipped|expected failure)/gm,
      failed: /^(?:FAIL|ERROR): \w+ \(([\w.]+)\)/gm,
    });
  },
};

export const sequel: Suite = {
  title: 'Sequel 5.63.0',
  software: { debian: ['ruby-pg', 'ruby-minitest-hooks', 'ruby-minitest-global-expectations'] },
  modules: words('postgres database dataset prepared_statement timezone transaction'),
  async run(module, { url, run }) {
    const file = module === 'postgres' ? 'spec/adapters/postgres_spec.rb' : `spec/integration/${module}_test.rb`;
    const output = await run(['ruby', file, '--verbose', '--seed=1'], {
      cwd: await getDebianSource('ruby-sequel', '5.63.0'),
      env: { SEQUEL_INTEGRATION_URL: url.href },
    });
    return parseResults(output, {
      passed: /^(.+) = [\d.]+ s = \.$/gm,
      skipped: /^(.+) = [\d.]+ s = S$/gm,
      failed: /^(.+) = [\d.]+ s = [FE]$/gm,
    });
  },
};
