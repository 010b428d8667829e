import { assertEquals, assertThrows } from "@std/assert";
import { createCounterMachine } from "../../docs/examples/counter_machine.ts";
import { RaftError } from "../errors.ts";
import { createMemoryLogStore } from "../log/mod.ts";
import { createMemoryNetwork } from "../transport/mod.ts";
import { createRaftServer } from "./server.ts";

Deno.test("tune() accepts consistent timeouts, and refuses others without a change", async () => {
  const server = createRaftServer({
    id: 1,
    cluster: { clusterId: "tune", electionTimeoutMs: 200, heartbeatIntervalMs: 50 },
    stateMachine: createCounterMachine(),
    store: createMemoryLogStore(),
    transport: createMemoryNetwork().transport(1),
  });
  // The server has not started yet.
  assertThrows(() => server.tune({ heartbeatIntervalMs: 10 }), RaftError);
  const { identity } = await server.initialize();
  await server.bootstrap([{ id: 1, incarnation: identity.incarnation, address: "" }]);
  await server.start();
  try {
    await server.read(() => {});
    server.tune({ heartbeatIntervalMs: 20, electionTimeoutMs: 300 });
    const invalid = [
      { heartbeatIntervalMs: 200 },
      { heartbeatIntervalMs: 0 },
      { snapshotDistance: -1 },
      { maxAppendEntries: 0 },
    ];
    for (const options of invalid) assertThrows(() => server.tune(options), RaftError);

    // This is valid only if the election timeout is still 300 ms.
    server.tune({ heartbeatIntervalMs: 100, maxAppendEntries: 1 });
    await server.read(() => {});
    assertEquals(server.status().role, "leader");
  } finally {
    await server.stop();
  }
});
