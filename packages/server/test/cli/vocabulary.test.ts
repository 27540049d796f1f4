// Keeps the vocabulary of the election protocol out of the texts that operators see without --verbose.

import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { EVENT_KINDS, type EventKind, getEventLabel, isVerboseEvent } from '@understudy/core/cluster';
import { expect, test } from 'vitest';

const PROTOCOL_WORD =
  /\b(terms?|promis(e|es|ed)|recruit\w*|cohorts?|elect(s|ed|ions?)?|establish(ed)?|intents?|fenc(e|ed|ing))\b/i;
const PACKAGES = fileURLToPath(new URL('../../..', import.meta.url));

/** The sources whose texts may use those words. */
const EXEMPT = [
  // The messages of verbose events.
  'core/src/cluster/wording/protocol-steps.ts',
  // Definitions, and descriptions of machine-readable fields.
  'core/src/cluster/glossary.ts',
  'server/src/api/metrics/catalogue.ts',
  'server/src/api/openapi.ts',
  // The guided tour and the panel with the phases of a failover explain the protocol.
  'dashboard/src/view/elections.tsx',
  'server/src/tour/',
];

/** Returns the prose in a source file: string literals and JSX text with several words, without interpolations. */
function extractProse(source: string): readonly string[] {
  const tokens = source.matchAll(
    /\/\/.*|\/\*[\s\S]*?\*\/|class(?:Name)?=(?:"[^"]*"|\{`[^`]*`\})|id="[^"]*"|('(?:[^'\\\n]|\\.)*'|"(?:[^"\\\n]|\\.)*"|`(?:[^`\\]|\\.)*`|(?<=[^=\s]>)[^<>{}()=;'`/]+(?=<))/g,
  );
  return [...tokens]
    .map(([, text = '']) => text.replaceAll(/\$\{(?:[^{}]|\{[^{}]*\})*\}|\$\{.*/gs, 'X'))
    .filter(text => /\w \w/.test(text));
}

test('the scan finds prose, and nothing else', () => {
  const source = `// a term
    const a = rule.term + \`in term \${term}\` + 'term-raised' + \`is \${rule.term}\`;
    return <p class="cohort out">Not in the cohort</p>;`;
  expect(extractProse(source).filter(text => PROTOCOL_WORD.test(text))).toEqual(['`in term X`', 'Not in the cohort']);
});

test.each(['core', 'router', 'client', 'server', 'dashboard'])('no text in %s uses a word of the protocol', name => {
  const files = readdirSync(join(PACKAGES, name, 'src'), { recursive: true, encoding: 'utf8' })
    .map(file => `${name}/src/${file}`)
    .filter(file => /\.tsx?$/.test(file) && !EXEMPT.some(prefix => file.startsWith(prefix)));
  const findings = files.flatMap(file =>
    extractProse(readFileSync(join(PACKAGES, file), 'utf8'))
      .filter(text => PROTOCOL_WORD.test(text))
      .map(text => `${file}: ${text}`),
  );
  expect(files.length).toBeGreaterThan(10);
  expect(findings).toEqual([]);
});

test('no label of an event that is shown by default uses a word of the protocol', () => {
  const labels = (Object.keys(EVENT_KINDS) as EventKind[])
    .filter(kind => !isVerboseEvent({ kind }))
    .map(kind => getEventLabel({ kind, inputs: {} }));
  expect(labels.filter(label => PROTOCOL_WORD.test(label))).toEqual([]);
});
