import type { Page } from 'playwright-core';
import { beforeAll, describe, expect, it } from 'vitest';
import { has } from '../support/requirements.ts';
import { SCREEN_SIZES, screenshot } from './browser.ts';
import { useDashboard } from './fixture.ts';

describe.runIf(has('chromium'))('the guided tour', () => {
  const dashboard = useDashboard();

  let page: Page;
  beforeAll(async () => {
    await dashboard.whenSettled();
    ({ page } = await dashboard.open());
    // Without a GPU, the animations would use the CPU cores that the cluster needs.
    await page.emulateMedia({ reducedMotion: 'reduce' });
    await page.getByRole('button', { name: 'Watch' }).click();
    await page.getByRole('button', { name: 'Guided tour' }).click();
  });

  it.each([
    ['reads-and-writes', /\d+ reads\s*n1 \(primary\): [<>]?\d+ %, n2: [<>]?\d+ %, n3: [<>]?\d+ %/],
    ['refused-write', /SQLSTATE 25006/],
    [
      'add-replica',
      /2 replicas\s*\d+ writes\/s \(5 rounds.*\s*3 replicas\s*\d+ writes\/s \(5 rounds[\s\S]*n4: [<>]?\d+ %/,
    ],
    ['viral-post', /^$/],
    ['lag', /lag of n4/],
    ['stale-read', /directly on n4\s*“Draft”[\s\S]*at strong\s*“Published”/],
    ['failover', /failover\s*\d+ ms \(detection[\s\S]*\d+ acknowledged, 0 lost/],
    ['async-loss', /asynchronous client\s*\d+ acknowledged, [1-9]\d* lost\s*other client\s*\d+ acknowledged, 0 lost/],
    ['return', /streamed from the new primary\s*now\s*replica on timeline/],
    ['kill-two', /killed\s*n\d \(primary\), n\d[\s\S]*\d+ acknowledged, 0 lost/],
    ['names', /pg_is_in_recovery\(\) = true/],
  ])('plays %s', async (id, expected) => {
    await dashboard.whenSettled();
    const chapter = (await tour()).chapters.find(each => each.id === id)!;
    await page.getByRole('navigation', { name: 'Chapters' }).getByRole('button', { name: chapter.title }).click();
    await page.locator(`[data-play="${id}"]`).click();
    await page.locator('.conclusion, .chapter [role="alert"]').first().waitFor();
    // The page may learn that the chapter is done before its own request returns, and it accepts no input until then.
    await page.locator(`[data-play="${id}"]:enabled`).waitFor();
    expect(await page.locator('.chapter [role="alert"]').allInnerTexts()).toEqual([]);
    expect(await page.locator('.findings[data-state="done"]').innerText()).toMatch(expected);
    expect(await page.locator('.conclusion').innerText()).toBe(
      (await tour()).chapters.find(each => each.id === id)!.conclusion?.replaceAll('`', ''),
    );
    await page
      .getByRole('group', { name: chapter.question })
      .getByRole('button', { name: chapter.choices[chapter.right]! })
      .click();
    await page.getByText('Right.', { exact: true }).waitFor();
    await screenshot(page, `tour-${id}`);
    if (id === 'names') return await page.getByText('11 of 11 questions correctly').waitFor();
    // Enter moves on to the next chapter.
    await page.locator('button:focus', { hasText: 'Next:' }).waitFor();
    await page.keyboard.press('Enter');
    await page.locator(`.chapter [data-play]:not([data-play="${id}"])`).waitFor();
  });

  it.each(SCREEN_SIZES)('keeps all servers in view, also at the end of a chapter: %j', async size => {
    const { page: sized } = await dashboard.open();
    await sized.setViewportSize(size);
    await sized.getByRole('button', { name: 'Guided tour' }).click();
    await sized
      .getByRole('navigation', { name: 'Chapters' })
      .getByRole('button', { name: 'The primary fails' })
      .click();
    await sized.locator('.choice').first().click();
    await sized.locator('button:focus', { hasText: 'Next:' }).waitFor();
    const servers = await sized.locator(size.width > 1000 ? '.member' : '.server').all();
    expect(servers).toHaveLength(4);
    for (const element of [...servers, sized.locator('button:focus')]) {
      const { x, y, width, height } = (await element.boundingBox())!;
      expect(Math.min(x, y, size.width - x - width, size.height - y - height)).toBeGreaterThanOrEqual(-1);
    }
    await sized.close();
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
    expect((await dashboard.cluster.command('psql', '--', '-Atc', explain)).stdout).toContain('on posts');
  });

  it('ends, and removes the blog schema', async () => {
    await page.getByRole('button', { name: 'End the tour' }).click();
    await page.locator('.tour').waitFor({ state: 'detached' });
    const { stdout } = await dashboard.cluster.command(
      'psql',
      '--',
      '-Atc',
      "select count(*) from pg_namespace where nspname = 'understudy_tour'",
    );
    expect(stdout.trim()).toBe('0');
  });

  async function tour(): Promise<{
    chapters: {
      id: string;
      title: string;
      question: string;
      choices: string[];
      right: number;
      conclusion: string | null;
    }[];
  }> {
    return (await (await fetch(`http://127.0.0.1:${dashboard.cluster.httpPort}/tour`)).json()) as never;
  }
});
