import type { Page } from 'playwright-core';
import { describe, expect, it, vi } from 'vitest';
import type { FakeCluster } from '../../packages/dashboard/dev/fake-cluster.ts';
import { has } from '../support/requirements.ts';
import { useFakeDashboard } from './fake-dashboard.ts';

const press = (page: Page, name: string): Promise<void> => page.getByRole('button', { name, exact: true }).click();

async function unlock(page: Page, token = 'dev'): Promise<void> {
  await page.getByRole('dialog').getByLabel('Token').fill(token);
  await press(page, 'Unlock');
}

describe.runIf(has('chromium'))('the page', () => {
  const open = useFakeDashboard();
  const openUnlocked = async (prepare?: (cluster: FakeCluster) => void) => {
    const opened = await open('healthy', prepare);
    opened.page.setDefaultTimeout(30_000);
    await press(opened.page, 'Unlock page');
    await unlock(opened.page);
    await opened.page.getByRole('button', { name: 'Unlocked' }).waitFor();
    return opened;
  };

  it('shows one share of reads on replicas', async () => {
    const { page } = await open('healthy');
    await page.locator('.tint-reads dd', { hasText: /\d/ }).waitFor();
    const onCard = await page.locator('.figures div', { hasText: 'On replicas' }).locator('dd').innerText();
    expect(onCard).toBe(await page.locator('.read-routes p > b').first().innerText());
  });

  it('refuses a wrong token, and shows the dry run with the right one', async () => {
    const { page } = await open('healthy');
    await press(page, 'Pause');
    await unlock(page, 'wrong');
    await page.getByRole('dialog').getByRole('alert').waitFor();
    expect(await page.getByRole('button', { name: 'Unlocked' }).count()).toBe(0);
    await unlock(page);
    await page.getByRole('dialog').getByText('Clients and replication are not affected').waitFor();
  });

  it('asks again when the token is no longer valid', async () => {
    const { page, cluster } = await openUnlocked();
    await page.route(/\/plan/, route => route.continue({ headers: { authorization: 'Bearer outdated' } }), {
      times: 1,
    });
    await press(page, 'Pause');
    await unlock(page, cluster.token);
    await page.getByRole('dialog').getByText('Clients and replication are not affected').waitFor();
  });

  it('closes what needs the token when it is locked', async () => {
    const stopWatching = vi.fn();
    const { page } = await openUnlocked(cluster => (cluster.watchStatements = () => stopWatching));
    for (const name of ['Show', 'Watch', 'Load']) await press(page, name);
    await page.getByText('There is no client.').waitFor();
    await page.getByRole('region', { name: 'Statements by total time' }).waitFor();
    await press(page, 'Unlocked');
    await page.getByRole('button', { name: 'Unlock page' }).waitFor();
    expect(await page.locator('.statement-list, .activity .empty').count()).toBe(0);
    await expect.poll(() => stopWatching.mock.calls.length, { timeout: 30_000 }).toBe(1);
  });

  it('watches statements again after a lost connection', async () => {
    const { page } = await openUnlocked();
    await page.route(/\/statements$/, route => route.abort(), { times: 1 });
    await Promise.all([page.waitForResponse(/\/statements$/), press(page, 'Watch')]);
    await page.getByText('0 seen so far').waitFor();
  });

  it('says in its title that the cluster does not answer', async () => {
    const { page } = await open('healthy');
    await page.route(/\/status/, route => route.abort());
    await page.getByRole('heading', { name: 'No contact' }).waitFor();
    expect(await page.title()).toContain('main: no contact');
  });

  it('names no primary while it says that there is none', async () => {
    const { page } = await open('healthy', cluster => {
      const status = cluster.status.bind(cluster);
      cluster.status = () => ({ ...status(), verdict: 'no-primary' });
    });
    expect(await page.locator('.facts dd').first().innerText()).toBe('none');
  });

  it('counts all earlier changes of the primary', async () => {
    const { page } = await open('healthy', cluster => {
      for (let term = 10; term < 26; term++) cluster.recordTerm(term, 'n1', 'switchover', 'Asked for.', 1000);
    });
    expect(await page.locator('.earlier > summary').innerText()).toBe('18 earlier changes');
  });

  it('has one tab stop among the events, and returns the focus after a dialog', async () => {
    const { page } = await open('healthy');
    await page.locator('.event').first().waitFor();
    const summaries = page.locator('.event summary');
    await summaries.first().focus();
    await page.keyboard.press('ArrowDown');
    expect(await summaries.nth(1).and(page.locator(':focus')).count()).toBe(1);
    await page.keyboard.press('Tab');
    expect(await page.locator('.events :focus').count()).toBe(0);
    await press(page, 'n2');
    await page.getByRole('dialog').getByRole('button', { name: 'Close' }).click();
    await page.locator('.member-name:focus').waitFor();
  });

  it('keeps a running tour and its answers through a reload, and ends it only with the token', async () => {
    const { page, cluster } = await openUnlocked();
    await press(page, 'Guided tour');
    await press(page, 'Play');
    await press(page, 'A replica');
    await page.getByRole('button', { name: 'The primary', exact: true }).click({ force: true });
    await page.reload();
    await page.getByText('Not quite.').waitFor();
    await press(page, 'Unlocked');
    await press(page, 'End the tour');
    await unlock(page);
    await press(page, 'End the tour');
    await page.locator('.tour').waitFor({ state: 'detached' });
    expect(cluster.tour.status().state).toBe('off');
  });
});
