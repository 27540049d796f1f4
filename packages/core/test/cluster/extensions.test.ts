import { expect, test } from 'vitest';
import { findFunctionBehavior } from '../../../sql/src/builtins/extensions.ts';

const ADDITIONS = { 'acme/f*': 'session', 'acme/f': 'read', 'acme/tools.*': 'primary', 'tablefunc/*': 'read' } as const;

test.each([
  ['hll', 'public', 'hll_set_defaults', 'session'],
  ['hll', 'public', 'hll_empty', null],
  ['other', 'public', 'hll_set_defaults', null],
  ['dblink', 'public', 'dblink_connect_u', 'session'],
  ['dblink', 'public', 'dblink_exec', 'stateless'],
  ['orafce', 'dbms_random', 'string', 'session'],
  ['orafce', 'plvsubst', 'string', null],
  ['acme', 'public', 'f', 'read'],
  ['acme', 'tools', 'f2', 'primary'],
  ['acme', 'foo', 'g', null],
  ['tablefunc', 'public', 'crosstab', 'read'],
])('the behavior of %s/%s.%s is %s', (extension, schema, name, behavior) => {
  expect(findFunctionBehavior({ extension, schema, name }, ADDITIONS)).toBe(behavior);
});
