import type { Page } from 'playwright-core';
import { describe, expect, it } from 'vitest';
import { SCENARIOS, type ScenarioName } from '../../packages/dashboard/dev/scenarios.ts';
import { has } from '../support/requirements.ts';
import { screenshot } from './browser.ts';
import { useFakeDashboard } from './fake-dashboard.ts';

const WIDTHS = [375, 1280, 1440, 1920];

/**
 * Runs in the page, and lists the texts that are cut off, or squeezed into lines of a few letters. A list may scroll
 * vertically. The router's address may be shortened, because it has any length and a click copies it.
 */
const FIND_UNREADABLE_TEXTS = `(async () => {
  for (const fold of document.querySelectorAll('.fold')) fold.open = true;
  for (let frame = 0; frame < 3; frame++) await new Promise(requestAnimationFrame);
  const found = [];
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (walker.nextNode()) {
    const { data, parentElement } = walker.currentNode;
    const text = data.trim();
    if (text === '' || !parentElement.checkVisibility({ visibilityProperty: true })) continue;
    if (parentElement.closest('.visually-hidden, .address')) continue;
    const range = document.createRange();
    range.selectNodeContents(walker.currentNode);
    const lines = new Set([...range.getClientRects()].map(({ top }) => Math.round(top))).size;
    if (lines > 2 && text.length / lines < 10) found.push('crushed: ' + text.slice(0, 60));
    const box = range.getBoundingClientRect();
    let isClipped = box.left < 0 || box.right > innerWidth;
    for (let element = parentElement, scrolls = false; element; element = element.parentElement) {
      const { overflowX, overflowY } = getComputedStyle(element);
      const { left, right, top, bottom } = element.getBoundingClientRect();
      scrolls ||= overflowY === 'auto';
      isClipped ||= overflowX !== 'visible' && (box.left < left - 0.5 || box.right > right + 0.5);
      isClipped ||= overflowY !== 'visible' && !scrolls && (box.top < top - 2 || box.bottom > bottom + 2);
    }
    if (isClipped) found.push('clipped: ' + text.slice(0, 60));
  }
  return found;
})()`;

async function inspect(page: Page, name: string): Promise<string[]> {
  const found: string[] = [];
  for (const width of WIDTHS) {
    await page.setViewportSize({ width, height: 900 });
    await page
      .locator('.fold')
      .first()
      .waitFor({ state: width < 560 ? 'attached' : 'detached' });
    found.push(...(await page.evaluate<string[]>(FIND_UNREADABLE_TEXTS)).map(text => `${name} at ${width}, ${text}`));
    await screenshot(page, `${name}-${width}`);
  }
  return found;
}

describe.runIf(has('chromium'))('every text of the dashboard is readable', () => {
  const open = useFakeDashboard();
  const states = (Object.keys(SCENARIOS) as ScenarioName[]).flatMap(name =>
    (['with', 'without'] as const).map(archive => [name, archive] as const),
  );

  it.each(states)('in the state %s, %s an archive', async (name, archive) => {
    const { page, pageErrors } = await open(name, cluster => archive === 'with' && cluster.addArchive());
    await page.locator('.tint-reads dd', { hasText: /\d/ }).waitFor();
    const found = await inspect(page, `${name}-${archive}-archive`);
    await page.getByRole('button', { name: 'Guided tour' }).click();
    await page.locator('.tour').waitFor();
    found.push(...(await inspect(page, `${name}-${archive}-archive-tour`)));
    expect([...found, ...pageErrors]).toEqual([]);
  });
});
