/**
 * CREATE DATABASE with the strategy FILE_COPY is replayed by copying the template's files. If the template changes
 * afterwards, replay from a backup can produce a wrong copy. findDamagedDatabase() detects this in the WAL.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { parseLsn, present } from "../../base/mod.ts";
import { PROGRAMS, withInstances } from "../kits/pg/instance/instance_kit.ts";
import { readControl } from "../../pg/instance/host/control_file.ts";
import { findDamagedDatabase } from "../../pg/instance/wal/database_copies.ts";

const USED_TEMPLATE_CHANGED = /used as a template, and then changed or dropped/;

const TIMEOUT_MS = 60_000;
const STRATEGY = PROGRAMS.major < 15 ? "" : "strategy file_copy";

/** What runs after the database `model` was used as a template. The last case drops it. */
const CASES: readonly (readonly [database: string, sql: string, damage: RegExp | null])[] = [
  ["postgres", "create table public.other as select 1", null],
  ["model", "insert into public.empty values (1)", USED_TEMPLATE_CHANGED],
  ["model", "set local wal_compression = off; delete from public.filled where id = 1", USED_TEMPLATE_CHANGED],
  ["model", "set local wal_compression = on; delete from public.filled where id = 2", USED_TEMPLATE_CHANGED],
  ["postgres", "drop database model", USED_TEMPLATE_CHANGED],
];

Deno.test("findDamagedDatabase() detects a template that was changed or dropped after its files were copied", () =>
  withInstances(async (kit) => {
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

    for (const [index, [database, sql, expected]] of CASES.entries()) {
      const [start] = await run("postgres", "select pg_current_wal_insert_lsn()::text as lsn");
      await run("postgres", `create database copy${index} template model ${STRATEGY}`);
      await run(database, sql);

      const startLsn = present(parseLsn(start?.lsn ?? ""), "an LSN");
      const wal = { source: dataDir, segmentBytes: control.value.segmentBytes, startLsn, major: PROGRAMS.major };
      const damage = await findDamagedDatabase(wal, undefined);
      if (expected === null) assertEquals(damage, null, sql);
      else assertMatch(damage ?? "", expected, sql);
    }
  }));
