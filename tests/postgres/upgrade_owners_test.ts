/**
 * Tests which objects of an ordinary role block a major upgrade, because pg_upgrade could run them as a superuser.
 * Each case creates its objects as the role `tenant`, in a database of its own, and drops that afterwards.
 *
 * @module
 */
import { assertRejects } from "@std/assert";
import { join } from "node:path";
import { quoteIdentifier } from "../../base/mod.ts";
import { checkOwners } from "../../pg/upgrade/owners.ts";
import { LIMIT_MS, PROGRAMS, type TestInstance, withInstances } from "../kits/pg/instance/instance_kit.ts";

const FUNCTION = "create function one() returns int language sql as 'select 1'";

const CASES = [
  { name: "a function", sql: FUNCTION, blocker: "function public.one()" },
  { name: "a domain's constraint", sql: "create domain small as int check (value < 9)", blocker: "type public.small" },
  { name: "a function of a trusted role", sql: FUNCTION, trusted: ["tenant"] },
  { name: "a domain without a check", sql: "create domain label as text not null" },
  { name: "a table's constraint", sql: "create table orders (id int check (id > 0))" },
  // PostgreSQL gives the functions of these to a superuser.
  { name: "a trusted extension", sql: "create extension citext" },
  { name: "a range type", sql: "create type span as range (subtype = float8)" },
  // As arguments of postgres, these names could select another database.
  ...["--version", "\uFEFFpostgres", "two\nlines"].map((database) => ({
    name: `a function in the database ${JSON.stringify(database)}`,
    database,
    sql: FUNCTION,
    blocker: "function public.one()",
  })),
].map((testCase) => ({ database: "shop", trusted: [], blocker: null, ...testCase }));

/** Stops the server, checks its data directory, and starts it again. */
async function checkWhileStopped({ instance, dataDir }: TestInstance, trusted: readonly string[]): Promise<void> {
  await instance.stop("fast");
  // A stopped primary would start as a standby.
  await Deno.remove(join(dataDir, "standby.signal"));
  try {
    await checkOwners({ binaries: PROGRAMS, dataDir, settings: [], signal: new AbortController().signal }, trusted);
  } finally {
    await instance.startAsPrimary({ timeoutMs: LIMIT_MS });
  }
}

Deno.test("the check of owners before pg_upgrade", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const run = (sql: string) => primary.instance.query(sql, [], { timeoutMs: LIMIT_MS });
    await run("create role tenant");

    for (const { name, database, sql, trusted, blocker } of CASES) {
      await t.step(`${blocker === null ? "accepts" : "refuses"} ${name}`, async () => {
        await using cleanup = new AsyncDisposableStack();
        await run(`create database ${quoteIdentifier(database)} owner tenant`);
        cleanup.defer(async () => void await run(`drop database ${quoteIdentifier(database)}`));
        await primary.instance.connections.session({ timeoutMs: LIMIT_MS, database }, async (query) => {
          await query("set session authorization tenant");
          await query("set search_path = public");
          await query(sql);
        });

        const checking = checkWhileStopped(primary, trusted);

        if (blocker === null) await checking;
        else await assertRejects(() => checking, Error, `"tenant" owns ${blocker}`);
      });
    }
  }));
