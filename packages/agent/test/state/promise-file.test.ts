import { mkdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { testDirectory } from '../../../store/test/fixture.ts';
import { PromisedTermFile } from '../../src/state/promise-file.ts';

test('starts at term 0, and a promise survives reopening', async () => {
  const directory = testDirectory();
  const promises = new PromisedTermFile(directory);
  expect(promises.term).toBe(0);
  await promises.promiseTerm(3);
  expect(promises.term).toBe(3);
  expect(new PromisedTermFile(directory).term).toBe(3);
  await promises.promiseTerm(7);
  expect(new PromisedTermFile(directory).term).toBe(7);
});

test('a lower term cannot be promised', async () => {
  const directory = testDirectory();
  const promises = new PromisedTermFile(directory);
  await promises.promiseTerm(7);
  await expect(promises.promiseTerm(6)).rejects.toThrow(RangeError);
  expect([promises.term, new PromisedTermFile(directory).term]).toEqual([7, 7]);
});

test('repeating a promise does not write the file', async () => {
  const directory = testDirectory();
  const promises = new PromisedTermFile(directory);
  await promises.promiseTerm(7);
  const { ino } = statSync(join(directory, 'promise.json'));
  await promises.promiseTerm(7);
  expect(statSync(join(directory, 'promise.json')).ino).toBe(ino);
});

test('the term is unchanged if the write fails', async () => {
  const directory = join(testDirectory(), 'member');
  mkdirSync(directory);
  const promises = new PromisedTermFile(directory);
  await promises.promiseTerm(2);
  rmSync(directory, { recursive: true });
  await expect(promises.promiseTerm(3)).rejects.toThrow('ENOENT');
  expect(promises.term).toBe(2);
});

test.each(['', 'null', '{}', '{"term":"7"}', '{"term":-1}', '{"term":1.5}', '{"term":1e300}', '{"term":7', '\0\0\0\0'])(
  'a file that contains %j is rejected as corrupt and left unchanged',
  content => {
    const directory = testDirectory();
    const file = join(directory, 'promise.json');
    writeFileSync(file, content);
    expect(() => new PromisedTermFile(directory)).toThrow(expect.objectContaining({ code: 'state-corrupt' }));
    expect(readFileSync(file, 'utf8')).toBe(content);
  },
);
