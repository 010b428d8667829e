import { createRaftServer } from "@pgraft/pgraft/raft";
import { createFileLogStore } from "@pgraft/pgraft/raft/log";
import { createHttpTransport } from "@pgraft/pgraft/raft/transport";
import { assertEquals } from "@std/assert";
import * as log from "./log/mod.ts";
import * as raft from "./mod.ts";
import * as transport from "./transport/mod.ts";

Deno.test("the package exports the Raft library, with its store and its transport", () => {
  assertEquals(
    [createRaftServer, createFileLogStore, createHttpTransport],
    [raft.createRaftServer, log.createFileLogStore, transport.createHttpTransport],
  );
});
