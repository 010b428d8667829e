/**
 * Runs the documentation's shell recipe for reading your own writes. It inserts order 42 on the server `$WRITER`,
 * sleeps on the server `$READER` until that has replayed the commit, and reads the order there.
 *
 * @module
 */
import { assertMatch } from "@std/assert";
import { quoteShellWord } from "../../base/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { hasReplayedAll, type TestInstance, waitUntil, withInstances } from "../kits/pg/instance/instance_kit.ts";
import { findProgram, needing, runTool } from "../kits/programs.ts";

/** psql's output for a result whose only row is order 42. */
const ORDER_ROW = /^ 42\n\(1 row\)/m;

function connectionOf({ instance, port }: TestInstance): string {
  return `host=${instance.data.socketDir} port=${port} user=postgres dbname=postgres`;
}

function query(server: TestInstance, sql: string): Promise<string> {
  return runTool([findProgram("psql"), "-XAtc", sql, connectionOf(server)]);
}

function runRecipe({ writer, reader }: { writer: TestInstance; reader: TestInstance }): Promise<string> {
  // Makes `psql` the one under test, without a .psqlrc.
  const prelude = `set -e; psql() { ${quoteShellWord(findProgram("psql"))} -X "$@"; }`;
  return runTool(["bash", "-c", `${prelude}\n${docBlock("docs/operate/router.md#read-your-writes")}`], {
    env: { WRITER: connectionOf(writer), READER: connectionOf(reader) },
  });
}

async function pauseReplay(standby: TestInstance): Promise<void> {
  await query(standby, "select pg_wal_replay_pause()");
  const isPaused = async () => await query(standby, "select pg_get_wal_replay_pause_state()") === "paused";
  await waitUntil("replay is paused", isPaused);
}

async function hasSleepingSession(server: TestInstance): Promise<boolean> {
  return await query(server, "select count(*) from pg_stat_activity where wait_event = 'PgSleep'") === "1";
}

const { name, ignore } = needing("the recipe for reading your own writes", "psql");

Deno.test(name, { ignore }, (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);
    await query(primary, "create table orders (id int)");
    await waitUntil("the standby has the table", () => hasReplayedAll(standby, primary));

    await t.step("waits until a lagging standby has the row", async () => {
      await pauseReplay(standby);

      // Not awaited yet, since the recipe blocks until replay resumes.
      const output = runRecipe({ writer: primary, reader: standby });
      await waitUntil("the reader waits", () => hasSleepingSession(standby));
      await query(standby, "select pg_wal_replay_resume()");

      assertMatch(await output, ORDER_ROW);
    });

    await t.step("also reads from the primary, to which the router's read-only port can fall back", async () => {
      await query(primary, "truncate orders");

      const output = await runRecipe({ writer: primary, reader: primary });

      assertMatch(output, ORDER_ROW);
    });
  }));
