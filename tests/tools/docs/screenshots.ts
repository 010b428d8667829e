/**
 * Takes the documentation's screenshots of the web UI: a healthy cluster under load, and the replay of a failover.
 *
 * @module
 */
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { type BrowserTab, startBrowser } from "../../kits/browser/browser.ts";
import { LAPTOP, openWebUi } from "../../kits/browser/page_kit.ts";
import { createTestRepository } from "../../kits/postgres/backup_kit.ts";
import { connectPostgres, type PgCluster, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { WEB_UI } from "../../wording/patterns/web_ui.ts";

/** Nearly fills the overview's charts. After five minutes, they would switch to a longer period. */
const LOAD_MS = 4 * 60_000;
/** Long enough for the web UI to refresh, and to finish its transitions. */
const REDRAW_MS = 3000;
const LOAD = { writers: 6, everyMs: 40, spread: true };

async function save(tab: BrowserTab, name: string): Promise<void> {
  await delay(REDRAW_MS);
  const { data } = await tab.tools.send("Page.captureScreenshot");
  await Deno.writeFile(join(REPOSITORY_ROOT, "docs/pictures", name), Uint8Array.fromBase64(data));
}

async function takeScreenshots(cluster: PgCluster): Promise<void> {
  await using stack = new AsyncDisposableStack();
  stack.use(startLedger({ hosts: cluster.routers(), ...LOAD }));
  for (const { router } of cluster.nodes) {
    stack.use(await connectPostgres({ address: { host: "127.0.0.1", port: router.readOnly, user: "app" } }));
  }
  const browser = stack.use(await startBrowser());
  const { primary, epoch } = await cluster.settled();
  const overview = await openWebUi(browser, primary);
  await delay(LOAD_MS);
  await save(overview, "web-ui-healthy.png");

  await primary.kill();
  await cluster.untilWritable(epoch);
  primary.restart();
  const tab = await openWebUi(browser, (await cluster.settled()).primary);
  await tab.setScreen({ ...LAPTOP, scheme: "dark" });
  await tab.click(".change a", WEB_UI.replayLink);
  await tab.untilText(".steps", WEB_UI.failoverSteps);
  await tab.click(".steps button", WEB_UI.openStep);
  await save(tab, "web-ui-replay.png");
}

await using repository = await createTestRepository();
await withPgCluster({ flags: { "backup-repository": repository.path } }, takeScreenshots);
