import { createRaftServer } from "@pgraft/pgraft/raft";
import { createFileLogStore } from "@pgraft/pgraft/raft/log";
import { createHttpTransport } from "@pgraft/pgraft/raft/transport";
import { assertStrictEquals } from "@std/assert";
import * as log from "./log/mod.ts";
import * as raft from "./mod.ts";
import * as transport from "./transport/mod.ts";

Deno.test("@pgraft/pgraft/raft exports the Raft server", () => {
  assertStrictEquals(createRaftServer, raft.createRaftServer);
});

Deno.test("@pgraft/pgraft/raft/log exports the file store", () => {
  assertStrictEquals(createFileLogStore, log.createFileLogStore);
});

Deno.test("@pgraft/pgraft/raft/transport exports the HTTP transport", () => {
  assertStrictEquals(createHttpTransport, transport.createHttpTransport);
});
