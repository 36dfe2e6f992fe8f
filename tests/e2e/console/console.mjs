// Drives the console in Chromium as a user would: logs in, finds a crashing pod, reads its log, opens a terminal, and
// scales and edits a Deployment. Saves screenshots for manual review. tests/console.rs prepares the cluster and runs
// this program.

import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { join } from 'node:path';

const { CONSOLE_URL: url, CONSOLE_TOKEN: token, CONSOLE_NAMESPACE: namespace } = process.env;
const { chromium } = createRequire(join(process.env.KYBERN_PLAYWRIGHT, 'index.js'))('playwright-core');

/** The maximum number of bytes that loading the first page may transfer. */
const MAX_BYTES = 150 * 1024;
const PHONE = { width: 390, height: 844 };

const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium',
  args: [
    '--disable-gpu', '--disable-quic', '--no-first-run', '--disable-background-networking',
    '--disable-component-update', '--disable-sync',
  ],
});
const context = await browser.newContext({ ignoreHTTPSErrors: true, viewport: { width: 1280, height: 800 } });
const page = await context.newPage();
page.setDefaultTimeout(60_000);

/** Requests to other hosts, uncaught errors and violations of the content security policy. */
const violations = [];
page.on('request', (request) => {
  const { origin } = new URL(request.url());
  if (origin !== url && request.url() !== 'about:blank') violations.push(`request to ${request.url()}`);
});
page.on('pageerror', (error) => violations.push(`error: ${error.stack ?? error}`));
page.on('console', (message) => {
  const text = message.text();
  if (/Content Security Policy|Trusted/i.test(text)) violations.push(text);
});

const button = (name) => page.getByRole('button', { name, exact: true });
const link = (name) => page.getByRole('link', { name, exact: true });
const screenshot = (name) => page.screenshot({ path: join(process.env.CONSOLE_SCREENSHOTS, `${name}.png`) });
const show = (fragment) => page.goto(`${url}/console#/${fragment}`);
const step = async (name, action) => {
  try {
    await action();
  } catch (error) {
    await screenshot('failure').catch(() => {});
    throw new Error(`${name}: ${error.message}`, { cause: error });
  }
  console.log(`ok ${name}`);
};

await step('logs in', async () => {
  await page.goto(`${url}/console`);
  await page.getByLabel('Token').fill('nonsense');
  await button('Log in').click();
  await page.getByText('does not accept this token').waitFor();
  await screenshot('login');
  await page.getByLabel('Token').fill(token);
  await button('Log in').click();
  await page.getByRole('heading', { name: 'Overview' }).waitFor();
  assert.deepEqual(await context.cookies(), [], 'cookies would let other sites use the API');
});

await step('stays logged in when the server does not respond', async () => {
  const review = '**/selfsubjectreviews';
  await page.route(review, (route) => route.fulfill({ status: 503, body: 'unavailable' }));
  await page.reload();
  await page.getByRole('heading', { name: 'Log in' }).waitFor();
  await page.unroute(review);
  await page.reload();
  await page.getByRole('heading', { name: 'Overview' }).waitFor();
});

await step('loads the first page within the size limit', async () => {
  const client = await context.newCDPSession(page);
  await client.send('Network.setCacheDisabled', { cacheDisabled: true });
  await page.reload({ waitUntil: 'load' });
  const { bytes, time } = await page.evaluate(() => {
    const [navigation] = performance.getEntriesByType('navigation');
    const files = performance.getEntriesByType('resource').filter(({ name }) => name.includes('/console/'));
    const sum = files.reduce((all, { transferSize }) => all + transferSize, navigation.transferSize);
    return { bytes: sum, time: navigation.loadEventEnd };
  });
  console.log(`first page: ${bytes} bytes in ${Math.round(time)} ms`);
  assert.ok(bytes > 0 && bytes <= MAX_BYTES, `${bytes} bytes`);
});

await step('finds the crashing pod', async () => {
  await page.getByLabel('Namespace').fill(namespace);
  await page.getByLabel('Namespace').press('Enter');
  const problem = page.getByRole('link', { name: `Pod crash in ${namespace} keeps crashing.` });
  await problem.waitFor();
  await screenshot('overview');
  await problem.click();
  await page.getByRole('heading', { name: 'Containers' }).waitFor();
  await screenshot('pod');
});

await step('reads its log', async () => {
  await link('Log').click();
  await page.locator('.log', { hasText: 'there is no configuration' }).waitFor();
  await screenshot('log');
});

await step('opens a terminal', async () => {
  await show(`r/core/v1/pods?ns=${namespace}&q=web`);
  await page.getByRole('link', { name: /^web-/ }).first().click();
  await link('Terminal').click();
  await page.locator('.terminal', { hasText: '#' }).waitFor();
  await page.keyboard.type('echo $((6 * 7)) is the answer\n');
  await page.locator('.terminal', { hasText: '42 is the answer' }).waitFor();
  await screenshot('terminal');
});

await step('scales', async () => {
  await show(`workloads?ns=${namespace}`);
  await page.getByRole('cell', { name: '1 of 1 ready' }).waitFor();
  await link('web').click();
  await button('Scale').click();
  await page.getByLabel('Number of pods').fill('3');
  await screenshot('scale');
  await page.getByRole('dialog').getByRole('button', { name: 'Scale' }).click();
  await page.getByText('3 of 3 ready').waitFor();
  await screenshot('deployment');
});

await step('edits with a dry run', async () => {
  await link('YAML').click();
  const text = page.getByLabel('YAML of web');
  await page.waitForFunction(() => document.querySelector('.yaml')?.value.includes('replicas: 3'));
  await text.fill((await text.inputValue()).replace('replicas: 3', 'replicas: 2'));
  // The controllers may change the object meanwhile. Then the page asks for another review.
  const outcome = page.locator('.added, [role="status"]', { hasText: /replicas: 2|Review it again/ });
  const saved = page.getByText('Saved.');
  while (!await saved.isVisible()) {
    await button('Review changes').click();
    await outcome.first().waitFor();
    if (!await button('Save').isVisible()) continue;
    await screenshot('edit');
    await button('Save').click();
    await page.getByText(/Saved\.|Review it again/).waitFor();
  }
  await link('Overview').last().click();
  await page.getByText('2 of 2 ready').waitFor();
});

await step('shows custom resources with their columns', async () => {
  await show(`api?ns=${namespace}&q=consoletest`);
  await link('ConsoleTest').click();
  await page.getByRole('columnheader', { name: 'Colour' }).waitFor();
  await page.getByRole('cell', { name: 'green' }).waitFor();
  await screenshot('custom-resource');
});

await step('deletes after a confirmation', async () => {
  await show(`r/core/v1/pods/${namespace}/crash`);
  await button('Delete').click();
  await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click();
  await page.getByRole('heading', { name: /^Pod/ }).waitFor();
  await page.getByRole('link', { name: 'crash', exact: true }).waitFor({ state: 'detached' });
});

await step('scrolls through 10,000 rows', async () => {
  const { rows, last, slowest } = await page.evaluate(async () => {
    const { Table } = await import('/console/table.js');
    const table = new Table('Test', ({ name }) => name);
    const text = (key) => (item) => item[key];
    table.setColumns(['name', 'state', 'node', 'address'].map((key) => ({ title: key, text: text(key) })));
    const number = (index) => String(index).padStart(5, '0');
    table.setItems(Array.from({ length: 10_000 }, (_, index) => (
      { name: `pod-${number(index)}`, state: 'Running', node: `node-${index % 100}`, address: `10.42.0.${index % 256}` }
    )));
    table.node.style.height = '600px';
    document.querySelector('main').replaceChildren(table.node);
    const frame = () => new Promise(requestAnimationFrame);
    await frame();
    await frame();
    let [before, longest] = [performance.now(), 0];
    for (let i = 1; i <= 100; i += 1) {
      table.node.scrollTop = (table.node.scrollHeight * i) / 100;
      await frame();
      const now = performance.now();
      [before, longest] = [now, Math.max(longest, now - before)];
    }
    await frame();
    const found = [...table.node.querySelectorAll('tbody tr:not(.space)')];
    return { rows: found.length, last: found.at(-1).textContent, slowest: longest };
  });
  console.log(`10,000 rows: the slowest frame took ${Math.round(slowest)} ms`);
  assert.ok(rows > 10 && rows < 100, `${rows} rows are rendered`);
  assert.match(last, /^pod-09999/);
});

await step('works on a phone and in dark mode', async () => {
  await page.setViewportSize(PHONE);
  const views = { overview: '', pods: 'r/core/v1/pods', nodes: 'nodes', events: 'events' };
  for (const [name, fragment] of Object.entries(views)) {
    await show(fragment);
    await page.locator('h1').waitFor();
    await page.locator('.problems, td').first().waitFor({ state: 'attached' });
    const width = await page.evaluate(() => document.documentElement.scrollWidth);
    assert.ok(width <= PHONE.width, `${name} is ${width} pixels wide`);
    await screenshot(`phone-${name}`);
  }
  await page.emulateMedia({ colorScheme: 'dark' });
  await screenshot('phone-dark');
});

await step('logs out', async () => {
  await button('Log out').click();
  await page.getByLabel('Token').waitFor();
  assert.equal(await page.evaluate(() => sessionStorage.getItem('kybern-session')), null);
});

await browser.close();
assert.deepEqual(violations, []);
