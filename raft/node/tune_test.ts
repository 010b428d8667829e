// `tune()` changes the options of a running Raft server. The election timeout must remain at least three times the
// heartbeat interval.

import { assertEquals, assertThrows } from "@std/assert";
import { createCounterMachine } from "../../docs/examples/counter_machine.ts";
import { RaftError } from "../errors.ts";
import { createMemoryLogStore } from "../log/mod.ts";
import { createMemoryNetwork } from "../transport/mod.ts";
import { createRaftServer } from "./server.ts";
import type { RaftServer } from "./types.ts";

function createServer(): RaftServer {
  return createRaftServer({
    id: 1,
    cluster: { clusterId: "tune", electionTimeoutMs: 200, heartbeatIntervalMs: 50 },
    stateMachine: createCounterMachine(),
    store: createMemoryLogStore(),
    transport: createMemoryNetwork().transport(1),
  });
}

/** Runs a test with the leader of a cluster of one. */
async function withLeader(run: (server: RaftServer) => void | Promise<void>): Promise<void> {
  const server = createServer();
  const { identity } = await server.initialize();
  await server.bootstrap([{ id: 1, incarnation: identity.incarnation, address: "" }]);
  await server.start();
  try {
    // A read waits for the election.
    await server.read(() => {});
    await run(server);
  } finally {
    await server.stop();
  }
}

Deno.test("tune() throws before the server has started", () => {
  const server = createServer();

  assertThrows(() => server.tune({ heartbeatIntervalMs: 10 }), RaftError);
});

Deno.test("tune() leaves a leader in office", () =>
  withLeader(async (server) => {
    server.tune({ heartbeatIntervalMs: 100, electionTimeoutMs: 300, maxAppendEntries: 1 });

    await server.read(() => {});
    assertEquals(server.status().role, "leader");
  }));

for (
  const [name, options] of [
    ["a heartbeat interval over a third of the election timeout", { heartbeatIntervalMs: 200 }],
    ["a heartbeat interval of 0", { heartbeatIntervalMs: 0 }],
    ["a negative snapshot distance", { snapshotDistance: -1 }],
    ["appends without entries", { maxAppendEntries: 0 }],
  ] as const
) {
  Deno.test(`tune() refuses ${name}, keeping the previous options`, () =>
    withLeader((server) => {
      server.tune({ heartbeatIntervalMs: 20, electionTimeoutMs: 300 });

      assertThrows(() => server.tune(options), RaftError);

      // This needs the election timeout of 300 ms. It would throw with the 200 ms that the server was created with.
      server.tune({ heartbeatIntervalMs: 100 });
    }));
}
