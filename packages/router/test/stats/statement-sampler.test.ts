import { describe, expect, it } from 'vitest';
import {
  formatStatementFingerprint,
  MAX_SAMPLED_STATEMENTS,
  StatementSampler,
} from '../../src/stats/statement-sampler.ts';

const completed = (text: string) => ({
  fingerprint: Buffer.from(text),
  kind: 'read' as const,
  member: 'n2',
  reason: { code: 'write', detail: '' } as const,
  waitMs: 0,
  runMs: 1,
  endedAtMs: 5,
});

describe('StatementSampler', () => {
  it('returns the statements recorded since the last sample, once', () => {
    const sampler = new StatementSampler();
    sampler.setActive(true);
    sampler.record(completed('select ?'));
    expect(sampler.takeSample(5)).toEqual({
      atMs: 5,
      seen: 1,
      statements: [
        {
          text: 'select ?',
          kind: 'read',
          member: 'n2',
          reason: 'needs the primary',
          waitMs: 0,
          runMs: 1,
          endedAtMs: 5,
        },
      ],
    });
    expect(sampler.takeSample(6)).toBeNull();
  });

  it('keeps a bounded sample in which each statement has the same chance', () => {
    let state = 7;
    const sampler = new StatementSampler(() => (state = (state * 16_807) % 2_147_483_647) / 2_147_483_647);
    const counts = [0, 0, 0, 0];
    for (let round = 0; round < 200; round++) {
      sampler.setActive(true);
      for (let i = 0; i < 400; i++) sampler.record(completed(`q${Math.floor(i / 100)}`));
      const sample = sampler.takeSample(0)!;
      expect(sample.statements).toHaveLength(MAX_SAMPLED_STATEMENTS);
      expect(sample.seen).toBe(400);
      for (const { text } of sample.statements) counts[Number(text[1])]! += 1;
    }
    // 2000 from each quarter are expected. Without random replacement, all 8000 would come from the first.
    for (const count of counts) expect(count).toBeGreaterThan(1700);
  });

  it('truncates long texts, and discards the sample when deactivated', () => {
    const sampler = new StatementSampler();
    sampler.setActive(true);
    sampler.record(completed('x'.repeat(5000)));
    expect(sampler.takeSample(0)!.statements[0]!.text).toHaveLength(401);
    sampler.record(completed('select ?'));
    sampler.setActive(false);
    expect(sampler.takeSample(0)).toBeNull();
  });
});

it.each([
  ["create role r password 'hidden' login", 'create role r password $1 login'],
  ["alter role r password E'hid\\'den'", 'alter role r password $1'],
  ['alter role r password "hidden"', 'alter role r password $1'],
  ["do $x$ alter role r password 'hidden' $x$", 'do $1'],
  [`create subscription s connection e'password=hidden${' '.repeat(500)}'`, 'create subscription s connection $1…'],
  ['select "é" from t where a = $1', 'select "é" from t where a = $1'],
])('displays %s without constants', (fingerprint, shown) => {
  expect(formatStatementFingerprint(Buffer.from(fingerprint))).toBe(shown);
});
