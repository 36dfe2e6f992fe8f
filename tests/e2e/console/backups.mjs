// A user with `view` reads the backups of the claim `pages`, which ../volumes/history.sh has prepared.
//   node backups.mjs ID...       the expected backups, newest first

import assert from 'node:assert/strict';
import { finish, openBrowser } from './browser.mjs';
import { createAccount, namespace, serverUrl } from './cluster.mjs';

const { page, step, logIn, show, screenshot } = await openBrowser(serverUrl());
await step('a claim lists its backups with their states', async () => {
  await logIn(createAccount('viewer', 'view', 'rolebinding'));
  await show(`r/core/v1/persistentvolumeclaims/${namespace}/pages`);
  const rows = page.getByRole('table', { name: 'Backups' }).locator('tbody tr');
  await rows.first().waitFor();
  assert.deepEqual(await rows.locator('> :first-child').allInnerTexts(), process.argv.slice(2));
  assert.match(await rows.first().innerText(), /shrunk from/);
  assert.match(await rows.last().innerText(), /good, pinned/);
  await screenshot('claim-backups');
});
await finish();
