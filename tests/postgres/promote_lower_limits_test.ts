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
  untilInstance,
  withKit,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";

const LIMIT = { timeoutMs: LIMIT_MS };
const HIGH = new Map([["max_connections", "130"], ["max_prepared_transactions", "5"]]);

async function settingOf({ instance }: TestInstance, name: string): Promise<number> {
  const [row] = await instance.query<{ value: string }>("select current_setting($1) as value", [name]);
  return Number(row?.value);
}

/** Starts it anew as a standby that nobody is followed by or follows. */
async function startAnew({ instance }: TestInstance): Promise<void> {
  await instance.stop("fast");
  await instance.files.render(STANDALONE);
  await instance.start();
}

Deno.test("promoteWithoutHotStandby() lowers what standbys must match, and loses nothing (T30)", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a", { parameters: HIGH });
    await writeRow(a, 1);
    await a.instance.files.configure(new Map());
    assertEquals(await a.instance.files.settingsToLower(), ["max_connections", "max_prepared_transactions"]);
    await startAnew(a);
    assertEquals(await settingOf(a, "max_connections"), 130);
    await a.instance.promoteWithoutHotStandby({ lowers: true, timeline: 9, ...LIMIT });
    assertEquals(await settingOf(a, "max_connections"), 100);
    assertEquals(await a.instance.files.settingsToLower(), []);
    assertEquals((await a.instance.status.observe(LIMIT)).timeline, 9);
    await Deno.stat(join(a.dataDir, "standby.signal"));
    await writeRow(a, 2);
    await startAnew(a);
    assertEquals(await settingOf(a, "max_connections"), 100);
    assertEquals(await readRows(a), [1, 2]);
  }));

Deno.test("a standby waits for its primary to lower a limit, then for a restart (T30)", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a", { parameters: HIGH });
    const b = await kit.standby("b", a, { parameters: HIGH });
    const names = [...HIGH.keys()];
    for (const { instance } of [a, b]) {
      await instance.files.configure(new Map());
      await instance.reload();
    }
    const pendingOf = async (made: TestInstance): Promise<readonly string[][]> => {
      const seen = await made.instance.status.viewConfiguration(LIMIT);
      return [[...seen.pendingRestart], [...seen.pendingPrimary]];
    };
    assertEquals(await pendingOf(a), [names, []]);
    assertEquals(await pendingOf(b), [[], names]);
    await startAnew(a);
    await a.instance.promoteWithoutHotStandby({ lowers: true, timeline: 9, ...LIMIT });
    await writeRow(a, 1);
    await untilInstance("b streams again", () => isStreaming(b));
    await untilInstance("b has the row", () => hasReplayedAll(b, a));
    await a.instance.reload();
    await untilInstance("a has read its files again", async () => {
      const [row] = await a.instance.query<{ pending: boolean }>(
        "select pending_restart as pending from pg_settings where name = 'hot_standby'",
      );
      return row?.pending === true;
    });
    assertEquals(await pendingOf(a), [[], []]);
    assertEquals(await pendingOf(b), [names, []]);
    await b.instance.stop("fast");
    await b.instance.files.render(following(a, "b"));
    await b.instance.start();
    assertEquals(await settingOf(b, "max_connections"), 100);
    assertEquals(await pendingOf(b), [[], []]);
    await untilInstance("b streams with less", () => isStreaming(b));
  }));

Deno.test("after a promotion with lower limits is refused, the next start uses the old ones (T30)", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a", { parameters: HIGH });
    await writeRow(a, 1);
    await a.instance.files.configure(new Map());
    await startAnew(a);
    await assertRejects(() => a.instance.promoteWithoutHotStandby({ lowers: true, timeline: 2, ...LIMIT }));
    await a.instance.start();
    assertEquals(await settingOf(a, "max_connections"), 130);
    assertEquals(await readRows(a), [1]);
    assert((await a.instance.status.observe(LIMIT)).inRecovery);
  }));

Deno.test("a limit with which the data does not start is not lowered, and nothing is lost (T30)", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a", { parameters: HIGH });
    await writeRow(a, 1);
    await a.instance.query("begin; insert into public.t values (2); prepare transaction 'open'");
    await a.instance.files.configure(new Map());
    await startAnew(a);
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
