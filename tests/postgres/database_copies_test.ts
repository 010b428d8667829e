import { assert, assertEquals, assertMatch } from "@std/assert";
import { parseLsn, present } from "../../base/mod.ts";
import { PROGRAMS, withKit } from "../kits/pg/instance/instance_kit.ts";
import { readControl } from "../../pg/instance/host/control_file.ts";
import { findDamagedDatabase } from "../../pg/instance/wal/database_copies.ts";

const USED_TEMPLATE_CHANGED = /used as a template, and then changed or dropped/;

const TIMEOUT_MS = 60_000;
const STRATEGY = PROGRAMS.major < 15 ? "" : "strategy file_copy";

/** What happens after the database `model` was copied: where, what, and the damage. The last drops it. */
const CASES: readonly (readonly [string, string, RegExp | null])[] = [
  ["postgres", "create table public.other as select 1", null],
  ["model", "insert into public.empty values (1)", USED_TEMPLATE_CHANGED],
  ["model", "set local wal_compression = off; delete from public.filled where id = 1", USED_TEMPLATE_CHANGED],
  ["model", "set local wal_compression = on; delete from public.filled where id = 2", USED_TEMPLATE_CHANGED],
  ["postgres", "drop database model", USED_TEMPLATE_CHANGED],
];

Deno.test("the WAL tells whether the template of a database was changed after its files were copied", () =>
  withKit(async (kit) => {
    const { instance, dataDir } = await kit.primary("a");
    const run = async (database: string, sql: string): Promise<{ lsn: string }[]> => {
      const session = await instance.open({ database, timeoutMs: TIMEOUT_MS });
      return await session.run<{ lsn: string }>(sql, [], TIMEOUT_MS).finally(() => session.end());
    };
    const control = await readControl(dataDir);
    assert(control.ok);
    await run("postgres", "create database model");
    await run("model", "create table public.empty (id int)");
    await run("model", "create table public.filled as select generate_series(1, 9) as id");
    for (const [at, [database, sql, expected]] of CASES.entries()) {
      const [start] = await run("postgres", "select pg_current_wal_insert_lsn()::text as lsn");
      await run("postgres", `create database copy${at} template model ${STRATEGY}`);
      await run(database, sql);
      const startLsn = present(parseLsn(start?.lsn ?? ""), "an LSN");
      const wal = { source: dataDir, segmentBytes: control.value.segmentBytes, startLsn, major: PROGRAMS.major };
      const damage = await findDamagedDatabase(wal, undefined);
      if (expected === null) assertEquals(damage, null, sql);
      else assertMatch(damage ?? "", expected, sql);
    }
  }));
