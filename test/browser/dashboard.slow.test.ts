import { once } from 'node:events';
import type { Page } from 'playwright-core';
import { describe, expect, it } from 'vitest';
import { findSession } from '../e2e/proxy/activity.ts';
import { primaryOf } from '../support/cluster.ts';
import { has } from '../support/requirements.ts';
import { APPEARANCES, findAccessibilityViolations, SCREEN_SIZES, screenshot } from './browser.ts';
import { useDashboard } from './fixture.ts';

describe.runIf(has('chromium'))('the dashboard', () => {
  const dashboard = useDashboard();

  it.each(APPEARANCES)(
    'is accessible, removes the token from the URL, contacts no other host, and fits the viewport: %j',
    async appearance => {
      const { page, pageErrors, hosts } = await dashboard.open(appearance);
      expect(page.url()).not.toContain('token');
      await page.getByRole('button', { name: 'Guided tour' }).click();
      await page.locator('.tour').waitFor();
      await page.getByRole('button', { name: 'Watch' }).click();
      await page.locator('.statement-list').waitFor();
      expect(await findAccessibilityViolations(page)).toEqual([]);
      expect(pageErrors).toEqual([]);
      expect([...hosts]).toEqual([`127.0.0.1:${dashboard.cluster.httpPort}`]);
      // Nothing overflows: the page never scrolls horizontally.
      expect(await page.evaluate('document.documentElement.scrollWidth')).toBe(appearance.width);
      await screenshot(page, `page-${appearance.width}-${appearance.scheme}`);
      await page.close();
    },
  );

  it('lists the clients, cancels a statement, and ends a client', async () => {
    const { page } = await dashboard.open();
    const client = dashboard.cluster.client();
    await client.connect();
    const statement = client.query('select pg_sleep(600), txid_current()').catch((error: unknown) => error);
    await findSession(dashboard.cluster, client);
    const panel = page.locator('.activity');
    await panel.getByRole('button', { name: 'Show' }).click();
    const stop = panel.getByRole('row', { name: 'pg_sleep' }).getByRole('button');
    await stop.scrollIntoViewIfNeeded();
    expect(await findAccessibilityViolations(page)).toEqual([]);
    await screenshot(page, 'activity');
    await stop.click();
    await page.getByRole('button', { name: 'Cancel statement' }).click();
    expect(await statement).toMatchObject({ code: '57014' });
    await panel.getByText('1 statement was cancelled.').waitFor();
    const ended = once(
      client.on('error', () => undefined),
      'error',
    );
    await stop.click();
    await page.getByRole('button', { name: 'Terminate session' }).click();
    expect(await ended).toMatchObject([{ code: '57P01' }]);
    await panel.getByText('1 client was terminated.').waitFor();
    expect(await stop.count()).toBe(0);
    await page.close();
  });

  it('does not end a later transaction than the one in its list', async () => {
    const { page } = await dashboard.open();
    const client = dashboard.cluster.client();
    await client.connect();
    await client.query('begin; select txid_current() as listed_work');
    const panel = page.locator('.activity');
    await panel.getByRole('button', { name: 'Show' }).click();
    await panel.getByRole('row', { name: 'listed_work' }).getByRole('button').click();
    await page.getByRole('dialog').getByText('listed_work').waitFor();
    await screenshot(page, 'stop-dialog');
    for (const text of ['commit', 'begin', 'select txid_current() as later_work']) await client.query(text);
    await page.getByRole('button', { name: 'Terminate session' }).click();
    await panel.getByText('has gone on with other work').waitFor();
    await panel.getByRole('row', { name: 'later_work' }).waitFor();
    expect((await client.query('commit')).command).toBe('COMMIT');
    await client.end();
    await page.close();
  });

  it('does not deny changes of the primary while their history is loading', async () => {
    const { page } = await dashboard.open();
    await page.route(/\/history/, () => undefined);
    await page.reload();
    expect(await page.locator('.elections .empty').textContent()).toBe('Loading…');
    await page.close();
  });

  it('fills the cards of the charts on a laptop', async () => {
    const { page } = await dashboard.open({ width: 1366, scheme: 'light' });
    await page.locator('.supplies dt').first().waitFor();
    await screenshot(page, 'charts');
    for (const name of ['Replication lag', 'Reads and writes']) {
      const card = page.getByRole('region', { name });
      const measureGap = async (): Promise<number> => {
        const [outer, inner] = await Promise.all([card.boundingBox(), card.locator('canvas').last().boundingBox()]);
        return Math.abs(outer!.y + outer!.height - inner!.y - inner!.height);
      };
      await expect.poll(measureGap, { timeout: 10_000 }).toBeLessThan(20);
    }
    await page.close();
  });

  it('shows all servers on the first screen of a phone, and their actions after a tap', async () => {
    const [, phone] = SCREEN_SIZES;
    const { page } = await dashboard.open({ width: phone.width, scheme: 'light' });
    await expect.poll(() => page.locator('.server').count()).toBe(3);
    const { y, height } = (await page.locator('.server-summary').boundingBox())!;
    expect(y + height).toBeLessThan(phone.height);
    expect(await page.evaluate('document.documentElement.scrollHeight')).toBeLessThan(3 * phone.height);
    await page.getByText('Diagram and actions').click();
    await page.getByRole('button', { name: 'Make primary' }).first().waitFor();
    expect(await findAccessibilityViolations(page)).toEqual([]);
    await page.close();
  });

  it('shows that actions are locked, and asks for the token', async () => {
    const { page } = await dashboard.open();
    await page.getByRole('button', { name: 'Unlocked' }).click();
    await page.locator('.button-locked', { hasText: 'Remove' }).first().click();
    await page.getByRole('dialog').getByLabel('token').first().waitFor();
    await page.close();
  });

  it('works by keyboard: a switchover is previewed, cancelled with Escape, and confirmed with Enter', async () => {
    const { page } = await dashboard.open();
    const before = primaryOf(await dashboard.whenSettled());
    const replica = (await dashboard.cluster.status()).members.find(member => member.role === 'replica')!;
    const makePrimary = page
      .getByRole('article', { name: `Member ${replica.id}` })
      .getByRole('button', { name: 'Make primary' });
    await makePrimary.focus();
    await page.keyboard.press('Enter');
    await page.getByRole('dialog').getByRole('listitem').first().waitFor();
    await page.keyboard.press('Escape');
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    expect(primaryOf(await dashboard.whenSettled()).id).toBe(before.id);
    await makePrimary.focus();
    await page.keyboard.press('Enter');
    await page.getByRole('dialog').getByRole('listitem').first().waitFor();
    await page.keyboard.press('Tab');
    await page.keyboard.press('Enter');
    await waitForPrimary(page, replica.id);
    await page.close();
  });

  it('shows the new primary when the old one is killed', async () => {
    await dashboard.whenSettled();
    const { page, pageErrors } = await dashboard.open();
    const old = primaryOf(await dashboard.cluster.status());
    await waitForPrimary(page, old.id);
    process.kill(old.postmasterPid!, 'SIGKILL');
    const next = await dashboard.cluster.waitForStatus(
      'another primary',
      ({ primary, verdict }) => verdict !== 'no-primary' && primary !== old.id,
    );
    const knownAt = performance.now();
    await waitForPrimary(page, next.primary!);
    process.stdout.write(
      `the page showed the new primary ${Math.round(performance.now() - knownAt)} ms after the API\n`,
    );
    const failover = page.locator('.election').first();
    await failover.locator('.phases li', { hasText: 'catch-up' }).waitFor();
    // The page, the events and the metrics show the same phases and times.
    const phases = await failover.locator('.phases li').allInnerTexts();
    const timing = `${await failover.locator('.total').innerText()} (${phases.join(', ')})`;
    expect(timing).toMatch(/^\d+ ms \(detection \d+ ms, election \d+ ms, promotion \d+ ms, catch-up \d+ ms\)$/);
    await page.locator('.event', { hasText: timing }).first().waitFor();
    const metrics = await (await fetch(`http://127.0.0.1:${dashboard.cluster.httpPort}/metrics`)).text();
    const measured = [...metrics.matchAll(/^understudy_last_failover_phase_seconds\{phase="(.+)"\} (.+)$/gm)];
    expect(measured.map(([, name, seconds]) => `${name} ${Math.round(Number(seconds) * 1000)} ms`)).toEqual(phases);
    await expect.poll(() => page.getByRole('img', { name: `Failover: ${old.id} → ${next.primary}` }).count()).toBe(3);
    await screenshot(page, 'failover');
    expect(pageErrors).toEqual([]);
    await page.close();
  });
});

async function waitForPrimary(page: Page, id: string): Promise<void> {
  await page.locator(`.role-primary[aria-label="Member ${id}"]`).waitFor();
}
