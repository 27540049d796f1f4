// Opens the dashboard in headless Chromium, takes screenshots and runs accessibility checks.

import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import axe from 'axe-core';
import { type Browser, chromium, type Page } from 'playwright-core';
import { findPrograms, systemPath } from '../support/requirements.ts';

/** Directory for screenshots. CI keeps them for manual review. */
const ARTEFACTS = fileURLToPath(new URL('artefacts', import.meta.url));
/** Disable Chromium's own network traffic, so that every request comes from the page. */
const FLAGS = [
  '--disable-gpu',
  '--disable-quic',
  '--no-first-run',
  '--disable-background-networking',
  '--disable-component-update',
  '--disable-sync',
];

export interface Appearance {
  readonly width: number;
  readonly scheme: 'light' | 'dark';
}

export const APPEARANCES: readonly Appearance[] = [1600, 360].flatMap(width =>
  (['light', 'dark'] as const).map(scheme => ({ width, scheme })),
);

/** A laptop and a phone, as in the screenshots of the docs. */
export const SCREEN_SIZES = [
  { width: 1440, height: 900 },
  { width: 390, height: 844 },
] as const;

export function launch(): Promise<Browser> {
  const [executablePath] = findPrograms('chromium');
  if (executablePath === undefined) throw new Error('chromium is not on PATH');
  // Debian's chromium is a shell script that calls other programs.
  return chromium.launch({ executablePath, args: FLAGS, env: { ...process.env, PATH: systemPath() } });
}

/** Opens the dashboard. Also returns the uncaught errors of the page and the hosts that it sent requests to. */
export async function openPage(
  browser: Browser,
  url: string,
  { width, scheme }: Appearance,
): Promise<{ readonly page: Page; readonly pageErrors: string[]; readonly hosts: Set<string> }> {
  const pageErrors: string[] = [];
  const hosts = new Set<string>();
  // axe-core is injected into the page, which the page's Content Security Policy would forbid.
  const page = await browser.newPage({ viewport: { width, height: 1000 }, colorScheme: scheme, bypassCSP: true });
  page.setDefaultTimeout(120_000);
  page.on('pageerror', error => pageErrors.push(error.message));
  page.on('request', request => hosts.add(new URL(request.url()).host));
  await page.goto(url);
  await page.locator('.member').first().waitFor({ state: 'attached' });
  return { page, pageErrors, hosts };
}

export async function screenshot(page: Page, name: string): Promise<void> {
  mkdirSync(ARTEFACTS, { recursive: true });
  await page.screenshot({ path: join(ARTEFACTS, `${name}.png`), fullPage: true });
}

interface AxeResult {
  readonly violations: readonly {
    readonly id: string;
    readonly impact: string;
    readonly nodes: readonly { readonly html: string }[];
  }[];
}

/** Returns the serious and critical accessibility violations that axe-core finds. */
export async function findAccessibilityViolations(page: Page): Promise<readonly string[]> {
  await page.evaluate(axe.source);
  const { violations } = (await page.evaluate('axe.run(document, { resultTypes: ["violations"] })')) as AxeResult;
  return violations
    .filter(({ impact }) => impact === 'serious' || impact === 'critical')
    .map(({ id, nodes }) => `${id}: ${nodes.map(node => node.html).join(' | ')}`);
}
