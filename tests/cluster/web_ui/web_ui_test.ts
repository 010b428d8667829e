/**
 * Prepares eight troubles on a real cluster, and checks that the page's first screen names each and says what helps.
 * It leaves a picture of every state in `dist/page`. It needs root, for a disk that can be filled.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { accessibilityFaults, type BrowserTab, startBrowser } from "../../kits/browser/browser.ts";
import {
  closeDialog,
  LAPTOP,
  openPageOf,
  PHONE,
  planAction,
  scriptComplaints,
  showView,
} from "../../kits/browser/page_kit.ts";
import { type Authority, type CertificateFiles, makeAuthority, replaceFiles } from "../../kits/certificates/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { makeTestTarget, type TestTarget, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { hasProgram, runTool } from "../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { WEB_UI } from "../../wording/patterns/web_ui.ts";

const HEALTHY_HEADLINE = /^Writable\. Survives the loss of one node\. Restorable to \d+ s ago\.$/;

const PICTURES = join(REPOSITORY_ROOT, "dist", "page");
const DAY_MS = 86_400_000;
const LONG_WAIT_MS = 600_000;
/** Four fifths of the shortest axis, so that the charts show something. */
const WARM_SAMPLES = 48;

interface Scene {
  readonly cluster: PgCluster;
  readonly tab: BrowserTab;
  readonly target: TestTarget;
  readonly authority: Authority;
  readonly certificate: CertificateFiles;
}

interface Trouble {
  readonly name: string;
  /** Causes it, and registers what mends it. */
  readonly cause: (scene: Scene, mend: AsyncDisposableStack) => Promise<void>;
  readonly headline: RegExp;
  /** What its card says: since when, and what helps. */
  readonly card: RegExp;
}

async function photograph(tab: BrowserTab, name: string, part: "screen" | "page" = "page"): Promise<void> {
  await Deno.writeFile(join(PICTURES, `${name}.png`), await tab.picture(part));
  assertEquals(await accessibilityFaults(tab), [], name);
}

const TROUBLES: readonly Trouble[] = [{
  name: "a standby that lags",
  async cause({ cluster }, mend): Promise<void> {
    const standby = present((await cluster.standbys())[0], "a standby");
    await standby.query("select pg_wal_replay_pause()");
    mend.defer(async () => void await standby.query("select pg_wal_replay_resume()"));
  },
  headline: /^Writable, but the standby node\d is lagging\.$/,
  card: /since [^]* s behind[^]*paused replay[^]*pgraft ctl database session list node\d/,
}, {
  name: "a blocked table",
  async cause({ cluster, tab }, mend): Promise<void> {
    const { primary } = await cluster.settled();
    await primary.query("create table orders (id int, paid bool)");
    const holder = await primary.connect();
    await holder.query("set application_name = migration; begin; alter table orders add column note text");
    const waits = ["select count(*) from orders", "update orders set paid = true where id = 7"].map((sql) =>
      primary.query(sql, LONG_WAIT_MS)
    );
    mend.defer(async () => {
      await showView(tab, "activity");
      await photograph(tab, "activity");
      await showView(tab, "");
      holder[Symbol.dispose]();
      await Promise.all(waits);
    });
  },
  headline: /^Writable, but statements on node\d are blocked by a lock\.$/,
  card: /since [^]*2 sessions are waiting[^]*idle in transaction[^]*pgraft ctl database session terminate node\d \d+/,
}, {
  name: "a slot that holds the log",
  async cause({ cluster }, mend): Promise<void> {
    const { primary } = await cluster.settled();
    await primary.query("select pg_create_physical_replication_slot('reporting', true)");
    await primary.query("create table filler as select generate_series(1, 500000)", LONG_WAIT_MS);
    mend.defer(async () => void await primary.query("select pg_drop_replication_slot('reporting')"));
  },
  headline: /^Writable, but a replication slot on node\d/,
  card: /Slot reporting is inactive and retains \d\d+ MB[^]*pg_drop_replication_slot/,
}, {
  name: "a certificate that ends",
  async cause({ authority, certificate }, mend): Promise<void> {
    const renew = async (name: string, days: number): Promise<void> =>
      await replaceFiles(await authority.issue(name, { lifeMs: days * DAY_MS }), certificate);
    await renew("short", 3);
    mend.defer(() => renew("renewed", 90));
  },
  headline: /^Writable, but a certificate of node3 expires in 2 days\.$/,
  card: /expires at \d{4}-[^]*cp NEW_CERTIFICATE/,
}, {
  name: "archiving that stands still",
  async cause({ target }, mend): Promise<void> {
    await target.setBlocked(true);
    mend.defer(() => target.setBlocked(false));
  },
  headline: /^Writable, but WAL archiving is failing\.$/,
  card: /since [^]*WAL archiving is failing\. .+[^]*pgraft ctl backup list/,
}, {
  name: "a full disk",
  async cause({ cluster }, mend): Promise<void> {
    const file = join(cluster.node(3).agent.directory, "filler");
    await new Deno.Command("dd", { args: ["if=/dev/zero", `of=${file}`, "bs=1M"] }).output();
    mend.defer(() => Deno.remove(file));
  },
  headline: /^Writable, but a disk on node3 is full\.$/,
  card: /has 0 MB of \d+ MB free\. Enlarge the disk[^]*pgraft ctl node reinit node3 --discard/,
}, {
  name: "no majority",
  async cause({ cluster }, mend): Promise<void> {
    for (const node of await cluster.standbys()) {
      await node.kill();
      mend.defer(() => node.restart());
    }
  },
  headline:
    /^The cluster state is unknown: 1 of 3 nodes are reachable and a quorum requires 2; node\d, node\d are unreachable\.$/,
  card: /since [^]*Start node\d, node\d[^]*Run on each unreachable node[^]*pgraft serve/,
}, {
  name: "a failover in the night",
  async cause({ cluster, tab }): Promise<void> {
    const { primary, epoch } = await cluster.settled();
    await primary.kill();
    await cluster.opened(epoch);
    await tab.untilText(".view", /[1-9] clients?[^]*lag[^]*is unreachable[^]*there was a failover/);
    await photograph(tab, "failover", "screen");
    await tab.setScreen(PHONE);
    await photograph(tab, "phone");
    await tab.setScreen(LAPTOP);
    primary.restart();
    await cluster.settled();
  },
  headline: HEALTHY_HEADLINE,
  card: /failover from node\d to node\d\s+At \d\d:[^]*No acknowledged commit was lost[^]*Show details/,
}];

async function isOnFirstScreen(scene: Scene, { name, cause, headline, card }: Trouble): Promise<void> {
  const { tab, cluster } = scene;
  await cluster.settled();
  await tab.untilText("h1", HEALTHY_HEADLINE);
  await using mend = new AsyncDisposableStack();
  await cause(scene, mend);
  await tab.untilText(".finding:first-child", card);
  await tab.untilText("h1", headline);
  const bottom = await tab.run<number>("document.querySelector('.finding').getBoundingClientRect().bottom + scrollY");
  assert(bottom <= LAPTOP.height, "it needs no scrolling");
  await photograph(tab, name.replaceAll(" ", "-"), "screen");
}

async function photographHealthy({ cluster, tab }: Scene): Promise<void> {
  await untilRestorable(cluster);
  await runCtl(cluster, "config set work_mem=16MB --comment 'Reports sort on disk'");
  await until(async () => {
    const response = await cluster.node(1).agent.client.fetch("/v1/charts");
    return (await response.json()).samples.length >= WARM_SAMPLES || null;
  }, { what: "the charts are filled", timeoutMs: LONG_WAIT_MS, longestPauseMs: 1000 });
  await tab.untilText("h1", HEALTHY_HEADLINE);
  assertMatch(await tab.textOf("[data-chart=writes_per_second]"), /peak [1-9]/);
  await photograph(tab, "healthy", "screen");
  await planAction(tab, WEB_UI.switchoverButton);
  await photograph(tab, "switchover", "screen");
  await closeDialog(tab);
  await tab.run("document.activeElement.blur()");
  await tab.setScreen({ width: 3840, height: 2160, scheme: "dark" });
  await photograph(tab, "wall", "screen");
  await tab.setScreen(LAPTOP);
}

async function photographViews({ tab }: Scene): Promise<void> {
  await tab.setScreen({ ...LAPTOP, scheme: "dark" });
  await tab.click(".finding a", "Show details");
  await tab.click(".steps button", "Verify");
  await photograph(tab, "replay", "screen");
  await tab.setScreen(LAPTOP);
  for (const route of ["history", "settings", "backups", "node/1"]) {
    await showView(tab, route);
    await photograph(tab, route.replace("/1", ""));
  }
}

async function walkThrough(t: Deno.TestContext, scene: Scene): Promise<void> {
  const { cluster, tab } = scene;
  await using clients = new AsyncDisposableStack();
  for (const { router } of cluster.nodes.slice(0, 2)) {
    clients.use(await connectPostgres({ place: { host: "127.0.0.1", port: router.readOnly }, user: "postgres" }));
    const ledger = startLedger({ hosts: [{ host: "127.0.0.1", port: router.readWrite }], writers: 3, everyMs: 40 });
    clients.use(ledger);
  }
  await t.step("all is well", () => photographHealthy(scene));
  for (const trouble of TROUBLES) {
    await t.step(trouble.name, () => isOnFirstScreen(scene, trouble));
  }
  await t.step("the other views", () => photographViews(scene));
  assertEquals(scriptComplaints(tab), []);
}

Deno.test({
  name: "the first screen says what is wrong and what helps:",
  ignore: !hasProgram("chromium") || Deno.uid() !== 0,
  async fn(t): Promise<void> {
    await Deno.mkdir(PICTURES, { recursive: true });
    await using target = await makeTestTarget();
    await using browser = await startBrowser();
    const authority = await makeAuthority(target.root, "authority", 365);
    const [common, certificate] = [
      await authority.issue("common", { lifeMs: 90 * DAY_MS }),
      await authority.issue("node3", { lifeMs: 90 * DAY_MS }),
    ];
    await withPgCluster({
      flags: target.flags,
      // The others learn the name when they join.
      flagsOf: (id) => id === 1 ? { "cluster-name": "shop" } : {},
      certificateOf: (id) => ({ ...id === 3 ? certificate : common, ca: authority.ca }),
      parameters: { max_wal_size: "128MB" },
      async prepare(root): Promise<void> {
        const disk = join(root, "node3", "data");
        await Deno.mkdir(disk, { recursive: true });
        await runTool(["mount", "-t", "tmpfs", "-o", "size=3g,mode=700,uid=postgres", "pgraft", disk]);
      },
    }, async (cluster) => {
      try {
        const tab = await openPageOf(browser, cluster.node(1));
        await walkThrough(t, { cluster, tab, target, authority, certificate });
      } finally {
        await runTool(["umount", "--lazy", cluster.node(3).agent.directory]);
      }
    });
  },
});
