import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Browser, Page } from 'playwright-core';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { primaryOf, TestCluster } from '../support/cluster.ts';
import { useRelaxedTimeouts } from '../support/relaxed-timeouts.ts';
import { has } from '../support/requirements.ts';
import { isSettled } from '../support/settled.ts';
import { APPEARANCES, findAccessibilityViolations, launch, openPage, screenshot } from './browser.ts';

useRelaxedTimeouts();

let cluster: TestCluster;
let browser: Browser;
let url: string;

describe.runIf(has('chromium'))('the dashboard in a browser', () => {
  beforeAll(async () => {
    cluster = await TestCluster.start('--replicas', '2');
    const { token } = JSON.parse(readFileSync(join(cluster.data, 'run', 'supervisor.json'), 'utf8')) as {
      token: string;
    };
    url = `http://127.0.0.1:${cluster.httpPort}/#token=${token}`;
    browser = await launch();
  });

  afterAll(async () => {
    await browser?.close();
    await cluster?.destroy();
  });

  const WIDE = APPEARANCES[0]!;

  const whenSettled = () => cluster.waitForStatus('a settled cluster', isSettled);

  describe('the dashboard', () => {
    it.each(APPEARANCES)(
      'is accessible, removes the token from the URL, contacts no other host, and fits the viewport: %j',
      async appearance => {
        const { page, pageErrors, hosts } = await openPage(browser, url, appearance);
        expect(page.url()).not.toContain('token');
        await page.getByRole('button', { name: 'Guided tour' }).click();
        await page.locator('.tour').waitFor();
        await page.getByRole('button', { name: 'Watch' }).click();
        await page.locator('.statement-list').waitFor();
        expect(await findAccessibilityViolations(page)).toEqual([]);
        expect(pageErrors).toEqual([]);
        expect([...hosts]).toEqual([`127.0.0.1:${cluster.httpPort}`]);
        // Nothing overflows: the page never scrolls horizontally.
        expect(await page.evaluate('document.documentElement.scrollWidth')).toBe(appearance.width);
        await screenshot(page, `page-${appearance.width}-${appearance.scheme}`);
        await page.close();
      },
    );

    it('works by keyboard: a switchover is previewed, cancelled with Escape, and confirmed with Enter', async () => {
      const { page } = await openPage(browser, url, WIDE);
      const before = primaryOf(await whenSettled());
      const replica = (await cluster.status()).members.find(member => member.role === 'replica')!;
      const makePrimary = page
        .getByRole('article', { name: `Member ${replica.id}` })
        .getByRole('button', { name: 'Make primary' });
      await makePrimary.focus();
      await page.keyboard.press('Enter');
      await page.getByRole('dialog').getByRole('listitem').first().waitFor();
      await page.keyboard.press('Escape');
      await page.getByRole('dialog').waitFor({ state: 'detached' });
      expect(primaryOf(await whenSettled()).id).toBe(before.id);
      await makePrimary.focus();
      await page.keyboard.press('Enter');
      await page.getByRole('dialog').getByRole('listitem').first().waitFor();
      await page.keyboard.press('Tab');
      await page.keyboard.press('Enter');
      await waitForPrimary(page, replica.id);
      await page.close();
    });

    it('shows the new primary when the old one is killed', async () => {
      await whenSettled();
      const { page, pageErrors } = await openPage(browser, url, WIDE);
      const old = primaryOf(await cluster.status());
      await waitForPrimary(page, old.id);
      process.kill(old.postmasterPid!, 'SIGKILL');
      const next = await cluster.waitForStatus(
        'another primary',
        ({ primary, verdict }) => verdict !== 'no-primary' && primary !== old.id,
      );
      const knownAt = performance.now();
      await waitForPrimary(page, next.primary!);
      process.stdout.write(
        `the page showed the new primary ${Math.round(performance.now() - knownAt)} ms after the API\n`,
      );
      const failover = page.locator('.election').first();
      for (const phase of ['Detect', 'Recruit', 'Promote'])
        await failover.locator('.phases li', { hasText: phase }).first().waitFor();
      await screenshot(page, 'failover');
      expect(pageErrors).toEqual([]);
      await page.close();
    });
  });

  async function waitForPrimary(page: Page, id: string): Promise<void> {
    await page.locator(`.role-primary[aria-label="Member ${id}"]`).waitFor();
  }

  describe('the guided tour', () => {
    let page: Page;
    beforeAll(async () => {
      await whenSettled();
      ({ page } = await openPage(browser, url, WIDE));
      // Without a GPU, the animations would use the CPU cores that the cluster needs.
      await page.emulateMedia({ reducedMotion: 'reduce' });
      await page.getByRole('button', { name: 'Watch' }).click();
      await page.getByRole('button', { name: 'Guided tour' }).click();
    });

    it.each([
      ['reads-and-writes', /reads \(\d+ %\)/],
      ['refused-write', /SQLSTATE 25006/],
      ['add-replica', /n4 copied and following[\s\S]*with 3 replicas\s*\d+ writes a second/],
      ['viral-post', /the primary alone\s*\d+ reads and \d+ writes a second[\s\S]*n4\s*0 → \d+ reads a second/],
      ['lag', /is behind/],
      ['stale-read', /gives “The post” after/],
      ['failover', /acknowledged and lost\s*0/],
      [
        'async-loss',
        /the default\)\s*\d+ writes acknowledged, 0 of them lost\s*.*async\)\s*\d+ writes acknowledged, [1-9]\d* of them lost/,
      ],
      ['return', /replica on timeline/],
      ['kill-two', /acknowledged and lost\s*0/],
      ['names', /pg_is_in_recovery\(\) = true/],
    ])('plays %s', async (id, expected) => {
      await whenSettled();
      const chapter = (await tour()).chapters.find(each => each.id === id)!;
      await page.getByRole('navigation', { name: 'Chapters' }).getByRole('button', { name: chapter.title }).click();
      await page.locator(`[data-play="${id}"]`).click();
      await page.locator('.findings[data-state="done"], .chapter [role="alert"]').first().waitFor();
      // The page may learn that the chapter is done before its own request returns, and it accepts no input until then.
      await page.locator(`[data-play="${id}"]:enabled`).waitFor();
      expect(await page.locator('.chapter [role="alert"]').allInnerTexts()).toEqual([]);
      expect(await page.locator('.findings[data-state="done"]').innerText()).toMatch(expected);
      await page
        .getByRole('group', { name: chapter.question })
        .getByRole('button', { name: chapter.choices[chapter.right]! })
        .click();
      await page.getByText('Right.', { exact: true }).waitFor();
      await screenshot(page, `tour-${id}`);
      if (id === 'names') return await page.getByText('11 of 11 questions right').waitFor();
      // Enter moves on to the next chapter.
      await page.locator('button:focus', { hasText: 'Next:' }).waitFor();
      await page.keyboard.press('Enter');
      await page.locator(`.chapter [data-play]:not([data-play="${id}"])`).waitFor();
    });

    it('shows which server ran each statement', async () => {
      await page.getByLabel('Filter statements').fill('posts');
      await page.locator('.statement-read').first().waitFor();
      const row = await page.locator('.statement-read').first().innerText();
      expect(row).toMatch(/n\d[\s\S]*select title[\s\S]*understudy_tour/);
      await page.getByRole('button', { name: 'Most frequent' }).click();
      await page.locator('.statement-read summary').first().dispatchEvent('click');
      expect(await page.locator('.statement-read [open] p').first().innerText()).toMatch(/^n\d: \S/);
      const explain = await page.locator('.statement-read [open] .explain-command code').first().innerText();
      expect((await cluster.command('psql', '--', '-Atc', explain)).stdout).toContain('on posts');
    });

    it('ends, and removes the blog schema', async () => {
      await page.getByRole('button', { name: 'End the tour' }).click();
      await page.locator('.tour').waitFor({ state: 'detached' });
      const { stdout } = await cluster.command(
        'psql',
        '--',
        '-Atc',
        "select count(*) from pg_namespace where nspname = 'understudy_tour'",
      );
      expect(stdout.trim()).toBe('0');
    });

    async function tour(): Promise<{
      chapters: { id: string; title: string; question: string; choices: string[]; right: number }[];
    }> {
      return (await (await fetch(`http://127.0.0.1:${cluster.httpPort}/tour`)).json()) as never;
    }
  });
});
