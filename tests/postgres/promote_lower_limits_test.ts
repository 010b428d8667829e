/**
 * A hot standby cannot run with a lower max_connections, or a similar limit, than its primary. pgraft starts every
 * server as a standby, so lowering such a limit needs a promotion with hot_standby off.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import {
  following,
  hasReplayedAll,
  isStreaming,
  LIMIT_MS,
  readRows,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";

const LIMIT = { timeoutMs: LIMIT_MS };
const HIGH_LIMITS = new Map([["max_connections", "130"], ["max_prepared_transactions", "5"]]);

async function settingOf({ instance }: TestInstance, name: string): Promise<number> {
  const [row] = await instance.query<{ value: string }>("select current_setting($1) as value", [name]);
  return Number(row?.value);
}

/** Restarts the server as a standby without an upstream. */
async function restartAsStandby({ instance }: TestInstance): Promise<void> {
  await instance.stop("fast");
  await instance.files.render(STANDALONE);
  await instance.start();
}

Deno.test("promoteWithoutHotStandby() lowers the limits that standbys must match, and loses no data (T30)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a", { parameters: HIGH_LIMITS });
    await writeRow(a, 1);

    // Return to the defaults. A restart alone keeps the old limits.
    await a.instance.files.configure(new Map());
    assertEquals(await a.instance.files.settingsToLower(), ["max_connections", "max_prepared_transactions"]);
    await restartAsStandby(a);
    assertEquals(await settingOf(a, "max_connections"), 130);

    await a.instance.promoteWithoutHotStandby({ lowers: true, timeline: 9, ...LIMIT });
    assertEquals(await settingOf(a, "max_connections"), 100);
    assertEquals(await a.instance.files.settingsToLower(), []);
    assertEquals((await a.instance.status.observe(LIMIT)).timeline, 9);
    await Deno.stat(join(a.dataDir, "standby.signal"));

    // The lower limits survive the next restart.
    await writeRow(a, 2);
    await restartAsStandby(a);
    assertEquals(await settingOf(a, "max_connections"), 100);
    assertEquals(await readRows(a), [1, 2]);
  }));

Deno.test("a standby waits for its primary to lower a limit, then for a restart (T30)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a", { parameters: HIGH_LIMITS });
    const b = await kit.standby("b", a, { parameters: HIGH_LIMITS });
    const names = [...HIGH_LIMITS.keys()];

    for (const { instance } of [a, b]) {
      await instance.files.configure(new Map());
      await instance.reload();
    }
    const pendingOf = async (server: TestInstance): Promise<{ restart: string[]; primary: string[] }> => {
      const configuration = await server.instance.status.viewConfiguration(LIMIT);
      return { restart: [...configuration.pendingRestart], primary: [...configuration.pendingPrimary] };
    };

    assertEquals(await pendingOf(a), { restart: names, primary: [] });
    assertEquals(await pendingOf(b), { restart: [], primary: names });

    // Once the primary has lowered the limits, the standby needs only a restart.
    await restartAsStandby(a);
    await a.instance.promoteWithoutHotStandby({ lowers: true, timeline: 9, ...LIMIT });
    await writeRow(a, 1);
    await waitUntil("b streams again", () => isStreaming(b));
    await waitUntil("b has the row", () => hasReplayedAll(b, a));
    await a.instance.reload();
    await waitUntil("a has reloaded its configuration", async () => {
      const [row] = await a.instance.query<{ pending: boolean }>(
        "select pending_restart as pending from pg_settings where name = 'hot_standby'",
      );
      return row?.pending === true;
    });
    assertEquals(await pendingOf(a), { restart: [], primary: [] });
    assertEquals(await pendingOf(b), { restart: names, primary: [] });

    await b.instance.stop("fast");
    await b.instance.files.render(following(a, "b"));
    await b.instance.start();
    assertEquals(await settingOf(b, "max_connections"), 100);
    assertEquals(await pendingOf(b), { restart: [], primary: [] });
    await waitUntil("b streams with the lower limits", () => isStreaming(b));
  }));

Deno.test("after a refused promotion with lower limits, the next start uses the old limits (T30)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a", { parameters: HIGH_LIMITS });
    await writeRow(a, 1);
    await a.instance.files.configure(new Map());
    await restartAsStandby(a);

    // The server is on timeline 2 already.
    await assertRejects(() => a.instance.promoteWithoutHotStandby({ lowers: true, timeline: 2, ...LIMIT }));

    await a.instance.start();
    assertEquals(await settingOf(a, "max_connections"), 130);
    assertEquals(await readRows(a), [1]);
    assert((await a.instance.status.observe(LIMIT)).inRecovery);
  }));

Deno.test("a limit is not lowered if the data needs it, and nothing is lost (T30)", () =>
  withInstances(async (kit) => {
    const a = await kit.primary("a", { parameters: HIGH_LIMITS });
    await writeRow(a, 1);
    // A prepared transaction cannot be recovered with max_prepared_transactions = 0.
    await a.instance.query("begin; insert into public.t values (2); prepare transaction 'open'");
    await a.instance.files.configure(new Map());
    await restartAsStandby(a);

    await assertRejects(
      () => a.instance.promoteWithoutHotStandby({ lowers: true, timeline: 9, ...LIMIT }),
      Error,
      "max_prepared_transactions",
    );

    await a.instance.start();
    await a.instance.wal.createFillerHistory(9);
    await a.instance.promote(LIMIT);
    assertEquals(await settingOf(a, "max_prepared_transactions"), 5);
    await a.instance.query("commit prepared 'open'");
    assertEquals(await readRows(a), [1, 2]);
  }));
