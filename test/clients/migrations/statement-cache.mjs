// Runs JavaScript drivers that cache statement descriptions while the tables change, and prints the results of each.
// Usage: statement-cache.mjs URL
import { readFileSync } from 'node:fs';
import pg from 'pg';
import postgres from 'postgres';

const [url] = process.argv.slice(2);
const steps = readFileSync(new URL('steps.txt', import.meta.url), 'utf8')
  .trim()
  .split('\n')
  .filter(line => !line.startsWith('#'))
  .map(line => {
    const [action, times, value, ...sql] = line.split('|').map(part => part.trim());
    const values = value === '' ? [] : [value.startsWith("'") ? value.slice(1, -1) : Number(value)];
    return { action, times: Number(times), values, sql: sql.join('|') };
  });

async function withPg(url, name) {
  const client = new pg.Client({ connectionString: url });
  await client.connect();
  return {
    execute: sql => client.query(sql),
    query: async (sql, values) =>
      (await client.query({ ...(name ? { name: sql } : {}), text: sql.replace('{}', '$1'), values })).rows,
    end: () => client.end(),
  };
}

const drivers = {
  'pg, named': url => withPg(url, true),
  'pg, unnamed': url => withPg(url, false),
  'postgres.js': async url => {
    const sql = postgres(url, { max: 1, onnotice: () => undefined });
    return {
      execute: text => sql.unsafe(text),
      query: async (text, values) => [...(await sql.unsafe(text.replace('{}', '$1'), values, { prepare: true }))],
      end: () => sql.end(),
    };
  },
};

for (const [name, open] of Object.entries(drivers)) {
  const [changes, driver] = [await withPg(url, false), await open(url)];
  for (const { action, times, values, sql } of steps) {
    for (let i = 0; i < times; i++) {
      try {
        if (action === 'change') await changes.execute(sql);
        else if (action === 'own') await driver.execute(sql);
        else console.log(name, sql, JSON.stringify(await driver.query(sql, values)));
      } catch (error) {
        console.log(name, sql, error.code, error.message);
      }
    }
  }
  await driver.end();
  await changes.end();
}
