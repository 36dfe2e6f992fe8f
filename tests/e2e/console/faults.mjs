// A missing permission, a lost server, a conflicting edit and an expired login each show a plain message, and lose no
// typed text.

import assert from 'node:assert/strict';
import { finish, openBrowser } from './browser.mjs';
import { createAccount, deployShop, kubectl, namespace, serverUrl, startConsoleCommand } from './cluster.mjs';

deployShop();
kubectl('create configmap settings --from-literal=colour=red --from-literal=name=x --from-literal=size=small');
const command = await startConsoleCommand();
const browser = await openBrowser(command.url);
const { context, page, step, show, see, button, tab, heading, dialogButton, screenshot } = browser;
const text = page.getByLabel('YAML of settings');
const edit = async (from, to) => text.fill((await text.inputValue()).replace(from, to));
const change = (data) => kubectl(`patch configmap/settings -p ${JSON.stringify({ data })}`);
const stored = () => JSON.parse(kubectl('get configmap/settings -o jsonpath={.data}'));

await step('a link works once, and its login is shared by all tabs', async () => {
  await page.goto(command.link);
  await heading('Overview').waitFor();
  const second = await context.newPage();
  await second.goto(`${command.url}/console#/nodes`);
  await second.getByRole('heading', { name: 'Nodes' }).waitFor();
  await second.close();
  const stranger = await openBrowser(command.url);
  await stranger.page.goto(command.link);
  await stranger.see('Press Enter in the terminal');
  await stranger.page.getByRole('alert').waitFor();
  await stranger.context.close();
});

await step('typed text survives another view and a reload', async () => {
  await show(`r/core/v1/configmaps/${namespace}/settings/yaml`);
  await see('small');
  await edit('colour: red', 'colour: blue');
  await tab('Events').click();
  await page.reload();
  await tab('YAML').click();
  await see('your unsaved changes');
  assert.match(await text.inputValue(), /colour: blue/);
});

await step('changes to other lines are merged', async () => {
  change({ size: 'large' });
  await button('Review changes').click();
  await see('The text now has their changes, too.');
  assert.match(await text.inputValue(), /colour: blue[^]*size: large/);
});

await step('a change to the same line lets the user choose', async () => {
  change({ colour: 'green' });
  await button('Review changes').click();
  await page.locator('.added', { hasText: 'colour: green' }).waitFor();
  await screenshot('fault-conflict');
  await button('Keep mine').click();
  assert.match(await text.inputValue(), /colour: blue/);
});

await step('a lost server is reported until it is back', async () => {
  const everything = /\/(api|version)/;
  await page.route(everything, (route) => route.abort());
  await button('Review changes').click();
  await see('The server cannot be reached. What you see may be out of date.');
  await screenshot('fault-connection');
  await page.unroute(everything);
  await page.locator('.connection').waitFor({ state: 'hidden' });
  assert.match(await text.inputValue(), /colour: blue/);
});

await step('the text is still there after an expired login', async () => {
  const { token } = JSON.parse(await page.evaluate(() => localStorage.getItem('kybern-session')));
  const headers = { Authorization: `Bearer ${token}` };
  assert.ok((await context.request.post(`${command.url}/console/logout`, { headers, data: {} })).ok());
  await button('Review changes').dispatchEvent('click');
  await see('Your login has expired.');
  await see('Your unsaved text is kept in this tab.');
  await screenshot('fault-login');
  const second = await context.newPage();
  await second.goto(await command.nextLink());
  await see('your unsaved changes');
  await second.close();
  await button('Review changes').click();
  await button('Save').click();
  await see('Saved.');
  assert.deepEqual(stored(), { colour: 'blue', name: 'x', size: 'large' });
});

await step('putting a version back does not overwrite a newer change unseen', async () => {
  await tab('History').click();
  await button('Put this version back').first().click();
  await dialogButton('Put back').waitFor();
  change({ name: 'y' });
  await dialogButton('Put back').click();
  await see('Somebody else has changed this object meanwhile.');
  assert.equal(stored().name, 'y');
});

await step('a log that the server ends is resumed', async () => {
  let isFirst = true;
  await page.routeWebSocket(/\/log\?/, (socket) => {
    if (isFirst) socket.close();
    else socket.connectToServer();
    isFirst = false;
  });
  await show(`r/apps/v1/deployments/${namespace}/checkout/log`);
  await page.reload();
  await page.getByLabel('Search the log').fill('connecting');
  await see(/^2 of \d+ lines/);
});

await step('an outage is not taken for a failed login', async () => {
  const review = /selfsubjectreviews/;
  await page.route(review, (route) => route.fulfill({ status: 500, body: 'no leader' }));
  await show(`r/core/v1/persistentvolumeclaims/${namespace}/receipts`);
  await page.reload();
  await heading('The cluster is not available').waitFor();
  await page.unroute(review);
  await heading('receipts').waitFor();
});

await step('a claim shows where its files are, and that deleting it erases them', async () => {
  await see(/receipts: \/.* on /);
  await button('More actions').click();
  await browser.menuItem('Delete').click();
  await see('The files of these volumes will be erased:');
  await screenshot('delete-claim');
});

const editor = await openBrowser(serverUrl());
await editor.step('a missing permission keeps the text', async () => {
  const manifest = 'apiVersion: v1\nkind: Namespace\nmetadata:\n  name: mine\n';
  await editor.logIn(createAccount('editor', 'edit', 'rolebinding'));
  await editor.link('Create').click();
  await editor.page.getByRole('textbox').fill(manifest);
  await editor.button('Create').click();
  await editor.see('You do not have permission to create namespaces');
  assert.equal(await editor.page.getByRole('textbox').inputValue(), manifest);
  await editor.screenshot('fault-permission');
});

const visitor = await openBrowser(serverUrl());
const scripts = /\/console\/\w+\.js$/;
await visitor.step('a page whose scripts are lost says what to do', async () => {
  await visitor.page.route(scripts, (route) => route.abort());
  await visitor.page.goto(`${serverUrl()}/console`);
  await visitor.see('reload the page');
  await visitor.page.unroute(scripts);
});

await visitor.step('logging in and out needs no more scripts once the page has started', async () => {
  await visitor.page.route(/selfsubjectreviews/, async (review) => {
    await visitor.page.route(scripts, (route) => route.abort());
    await review.fallback();
  });
  await visitor.logIn(kubectl('create token editor'));
  await visitor.button('Log out').click();
  await visitor.page.getByLabel('Token').waitFor();
  assert.equal(await visitor.page.evaluate(() => sessionStorage.getItem('kybern-session')), null);
});

await finish();
