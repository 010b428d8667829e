import { assertMatch } from "@std/assert";
import { quoteShellWord } from "../../base/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { hasReplayedAll, type TestInstance, waitUntil, withInstances } from "../kits/pg/instance/instance_kit.ts";
import { findProgram, needing, runTool } from "../kits/programs.ts";

const ORDER_ROW = /^ 42\n\(1 row\)/m;

function connectionOf({ instance, port }: TestInstance): string {
  return `host=${instance.data.socketDir} port=${port} user=postgres dbname=postgres`;
}

function query(server: TestInstance, sql: string): Promise<string> {
  return runTool([findProgram("psql"), "-XAtc", sql, connectionOf(server)]);
}

function runRecipe(writer: TestInstance, reader: TestInstance): Promise<string> {
  const prelude = `set -e; psql() { ${quoteShellWord(findProgram("psql"))} -X "$@"; }`;
  return runTool(["bash", "-c", `${prelude}\n${docBlock("docs/operate/router.md#read-your-writes")}`], {
    env: { WRITER: connectionOf(writer), READER: connectionOf(reader) },
  });
}

const { name, ignore } = needing(
  "the recipe for reading your own writes waits on a standby, and not on the primary",
  "psql",
);

Deno.test(name, { ignore }, () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);
    await query(primary, "create table orders (id int)");
    await waitUntil("the standby has the table", () => hasReplayedAll(standby, primary));

    await query(standby, "select pg_wal_replay_pause()");
    await waitUntil("replay is paused", async () =>
      await query(standby, "select pg_get_wal_replay_pause_state()") === "paused");
    const reading = runRecipe(primary, standby);
    const countSleepers = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'";
    await waitUntil("the reader waits", async () =>
      await query(standby, countSleepers) === "1");

    await query(standby, "select pg_wal_replay_resume()");
    assertMatch(await reading, ORDER_ROW);

    // The read-only port falls back to the primary.
    await query(primary, "truncate orders");
    assertMatch(await runRecipe(primary, primary), ORDER_ROW);
  }));
