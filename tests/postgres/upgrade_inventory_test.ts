import { assertStringIncludes } from "@std/assert";
import { readInventory } from "../../pg/upgrade/catalog.ts";
import { withInstances } from "../kits/pg/instance/instance_kit.ts";

const LIMIT = { timeoutMs: 60_000 };

Deno.test("readInventory() lists a table in a database whose name is not valid in its own encoding", () =>
  withInstances(async (kit) => {
    const { instance: { connections } } = await kit.primary("a");
    // The name is stored as UTF-8, and not all of those bytes are characters of EUC_JP.
    const createDatabase = `create database "顧客" encoding 'EUC_JP' locale 'C' template template0`;
    await connections.session(LIMIT, (run) => run(createDatabase));
    await connections.session({ ...LIMIT, database: "顧客" }, (run) => run("create table public.orders ()"));

    const { relations } = await readInventory(connections);

    assertStringIncludes(relations, "public.orders");
  }));
