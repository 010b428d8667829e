import { assertStringIncludes } from "@std/assert";
import { readInventory } from "../../pg/upgrade/catalog.ts";
import { withInstances } from "../kits/pg/instance/instance_kit.ts";

Deno.test("readInventory() lists a table in a database whose name is not valid in its own encoding", () =>
  withInstances(async (kit) => {
    const { instance: { connections } } = await kit.primary("a");
    const limit = { timeoutMs: 60_000 };
    await connections.session(
      limit,
      (run) => run(`create database "顧客" encoding 'EUC_JP' locale 'C' template template0`),
    );
    await connections.session({ ...limit, database: "顧客" }, (run) => run("create table public.orders ()"));

    assertStringIncludes((await readInventory(connections)).relations, "public.orders");
  }));
