/**
 * Tests the paging of `GET /v1/router/risks`, which lists what a switchover would lose in each database of a server.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import type { Clock } from "../../base/mod.ts";
import { queryMoveRisks } from "../../server/router/search/move_risks.ts";
import { LIMIT_MS, withInstances } from "../kits/pg/instance/instance_kit.ts";
import { createDatabaseSearch } from "../kits/postgres/database_search.ts";
import { manualClock } from "../kits/raft/http/clock_kit.ts";

/** The cursor of the first page. */
const START = "";

/** Creates a clock on which a minute passes between any two readings, so that every page runs out of time. */
function createRacingClock(): Clock {
  let nowMs = 0;
  return { ...manualClock(), nowMs: () => nowMs += 60_000 };
}

Deno.test("the risks of a server with the databases postgres, sales and stock", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    for (const database of ["sales", "stock"]) {
      await primary.instance.query(`create database ${database}`);
      await primary.instance.connections.session(
        { database, timeoutMs: LIMIT_MS },
        (run) => run("create unlogged table public.carts as select 1 as id"),
      );
    }
    const search = createDatabaseSearch(primary);
    const fetchPage = async (clock: Clock, from: string) => {
      const page = await queryMoveRisks(primary.instance, search, clock, from);
      return { unloggedIn: page.unlogged.map(({ database }) => database), next: page.next_database };
    };

    await t.step("fit on one page if there is enough time", async () => {
      const stoppedClock = manualClock();

      assertEquals(await fetchPage(stoppedClock, START), { unloggedIn: ["sales", "stock"], next: null });
    });

    await t.step("take one page for each database if time always runs out", async () => {
      const clock = createRacingClock();

      assertEquals(await fetchPage(clock, START), { unloggedIn: [], next: "postgres" });
      assertEquals(await fetchPage(clock, "postgres"), { unloggedIn: [], next: "sales" });
      assertEquals(await fetchPage(clock, "sales"), { unloggedIn: ["sales"], next: "stock" });
      assertEquals(await fetchPage(clock, "stock"), { unloggedIn: ["stock"], next: null });
    });
  }));
