/**
 * A hot standby cannot run with a lower max_connections, or a similar limit, than its primary. pgraft starts every
 * server as a standby, so lowering such a limit needs a promotion with hot_standby off (trap T30 in
 * docs/internals/rules.md).
 *
 * Each server starts with `HIGH_LIMITS`, and a primary on timeline 2. The steps of a test share its servers, and run in
 * order.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { pathExists } from "../../base/mod.ts";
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
const HIGH_MAX_CONNECTIONS = 130;
const DEFAULT_MAX_CONNECTIONS = 100;
/** Both are above PostgreSQL's defaults, which allow no prepared transactions. */
const HIGH_LIMITS = new Map([["max_connections", `${HIGH_MAX_CONNECTIONS}`], ["max_prepared_transactions", "5"]]);
const LIMIT_NAMES = ["max_connections", "max_prepared_transactions"];
/** Any timeline above the primary's would do. */
const NEW_TIMELINE = 9;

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

/** Removes the user's parameters, which asks for PostgreSQL's lower defaults. */
async function configureDefaults({ instance }: TestInstance): Promise<void> {
  await instance.files.configure(new Map());
}

function promoteWithLowerLimits({ instance }: TestInstance, timeline = NEW_TIMELINE): Promise<void> {
  return instance.promoteWithoutHotStandby({ lowers: true, timeline, ...LIMIT });
}

/** The changed parameters that wait for this server's restart, and those that wait for its primary. */
async function pendingOf({ instance }: TestInstance): Promise<{ restart: string[]; primary: string[] }> {
  const { pendingRestart, pendingPrimary } = await instance.status.viewConfiguration(LIMIT);
  return { restart: [...pendingRestart], primary: [...pendingPrimary] };
}

/** After a promotion without hot standby, PostgreSQL marks hot_standby as pending once it has reread its files. */
async function reloadAfterPromotion({ instance }: TestInstance): Promise<void> {
  await instance.reload();
  await waitUntil("the configuration is reloaded", async () => {
    const [row] = await instance.query<{ pending: boolean }>(
      "select pending_restart as pending from pg_settings where name = 'hot_standby'",
    );
    return row?.pending === true;
  });
}

Deno.test("lowering the limits of a primary", (t) =>
  withInstances(async (kit) => {
    const server = await kit.primary("a", { parameters: HIGH_LIMITS });
    await writeRow(server, 1);
    await configureDefaults(server);

    await t.step("settingsToLower() names the limits", async () => {
      assertEquals(await server.instance.files.settingsToLower(), LIMIT_NAMES);
    });

    await t.step("a restart alone keeps the old limits", async () => {
      await restartAsStandby(server);

      assertEquals(await settingOf(server, "max_connections"), HIGH_MAX_CONNECTIONS);
    });

    await t.step("promoteWithoutHotStandby() lowers them", async () => {
      await promoteWithLowerLimits(server);

      assertEquals(await settingOf(server, "max_connections"), DEFAULT_MAX_CONNECTIONS);
      assertEquals(await server.instance.files.settingsToLower(), []);
    });

    await t.step("the promotion ends like any other: on the given timeline, with standby.signal", async () => {
      assertEquals((await server.instance.status.observe(LIMIT)).timeline, NEW_TIMELINE);
      assert(await pathExists(join(server.dataDir, "standby.signal")));
    });

    await t.step("the next restart keeps the lower limits and all rows", async () => {
      await writeRow(server, 2);

      await restartAsStandby(server);

      assertEquals(await settingOf(server, "max_connections"), DEFAULT_MAX_CONNECTIONS);
      assertEquals(await readRows(server), [1, 2]);
    });
  }));

Deno.test("lowering the limits of a primary and its standby", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a", { parameters: HIGH_LIMITS });
    const standby = await kit.standby("b", primary, { parameters: HIGH_LIMITS });
    for (const server of [primary, standby]) {
      await configureDefaults(server);
      await server.instance.reload();
    }

    await t.step("the standby waits for the primary to restart first", async () => {
      assertEquals(await pendingOf(primary), { restart: LIMIT_NAMES, primary: [] });
      assertEquals(await pendingOf(standby), { restart: [], primary: LIMIT_NAMES });
    });

    await t.step("once the primary has lowered them, only the standby's restart is pending", async () => {
      await restartAsStandby(primary);
      await promoteWithLowerLimits(primary);
      await writeRow(primary, 1);
      await waitUntil("the standby streams again", () => isStreaming(standby));
      await waitUntil("the standby has the row", () => hasReplayedAll(standby, primary));
      await reloadAfterPromotion(primary);

      assertEquals(await pendingOf(primary), { restart: [], primary: [] });
      assertEquals(await pendingOf(standby), { restart: LIMIT_NAMES, primary: [] });
    });

    await t.step("after its restart, the standby streams with the lower limits", async () => {
      await standby.instance.stop("fast");
      await standby.instance.files.render(following(primary, "b"));
      await standby.instance.start();

      assertEquals(await settingOf(standby, "max_connections"), DEFAULT_MAX_CONNECTIONS);
      assertEquals(await pendingOf(standby), { restart: [], primary: [] });
      await waitUntil("the standby streams", () => isStreaming(standby));
    });
  }));

Deno.test("after a refused promotion with lower limits, the server starts as it was before", () =>
  withInstances(async (kit) => {
    const server = await kit.primary("a", { parameters: HIGH_LIMITS });
    await writeRow(server, 1);
    await configureDefaults(server);
    await restartAsStandby(server);
    // A promotion needs a new timeline, so asking for the current one fails.
    const currentTimeline = 2;
    await assertRejects(() => promoteWithLowerLimits(server, currentTimeline));

    await server.instance.start();

    assertEquals(await settingOf(server, "max_connections"), HIGH_MAX_CONNECTIONS);
    assertEquals(await readRows(server), [1]);
    assert((await server.instance.status.observe(LIMIT)).inRecovery);
  }));

Deno.test("if a prepared transaction needs the old max_prepared_transactions", (t) =>
  withInstances(async (kit) => {
    const server = await kit.primary("a", { parameters: HIGH_LIMITS });
    const { instance } = server;
    await writeRow(server, 1);
    await instance.query("begin; insert into public.t values (2); prepare transaction 'open'");
    await configureDefaults(server);
    await restartAsStandby(server);

    await t.step("a promotion with lower limits fails", async () => {
      await assertRejects(() => promoteWithLowerLimits(server), Error, "max_prepared_transactions");
    });

    await t.step("an ordinary promotion keeps the old limit", async () => {
      await instance.start();
      // This makes the promotion choose NEW_TIMELINE.
      await instance.wal.createFillerHistory(NEW_TIMELINE);
      await instance.promote(LIMIT);

      // This is the value in HIGH_LIMITS.
      assertEquals(await settingOf(server, "max_prepared_transactions"), 5);
    });

    await t.step("the transaction can still commit", async () => {
      await instance.query("commit prepared 'open'");

      assertEquals(await readRows(server), [1, 2]);
    });
  }));
