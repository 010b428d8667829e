import { assertEquals } from "@std/assert";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

const IDLE = {
  drained: false,
  waiting_reason: null,
  sessions: [],
  connecting: 0,
  waiting: 0,
  longest_wait_ms: 0,
  pending_cancels: 0,
  accepted: 0,
  refused: { too_many: 0 },
  terminated: {},
  bytes_from_clients: 0,
  bytes_from_servers: 0,
};

const BUSY = {
  ...IDLE,
  waiting_reason: "Epoch 3 is about to open",
  sessions: [
    { port: "read_write", node: 1, role: "primary", epoch: 2, count: 12 },
    { port: "read_only", node: 3, role: "standby", epoch: 0, count: 4 },
  ],
  waiting: 7,
  longest_wait_ms: 321,
  accepted: 1000,
  refused: { too_many: 0, wait_timeout: 2 },
  terminated: { primary_changed: 12, idle: 1 },
  bytes_from_clients: 2048,
  bytes_from_servers: 1 << 20,
};

Deno.test("ctl node router status shows sessions by target, waiting clients and refusals", async (t) => {
  const { code, out, err } = await ctl(["node", "router", "status"], fakeRoutes({ "GET /v1/router": BUSY }));
  assertEquals([code, err], [0, ""]);
  await assertWording(t, out);
});

for (const [command, drained] of [["drain", true], ["resume", false]] as const) {
  Deno.test(`ctl node router ${command} reports the router's new state`, async (t) => {
    const path = `POST /v1/router/${command}`;
    const { code, out, err, seen } = await ctl(
      ["node", "router", command],
      fakeRoutes({ [path]: { ...IDLE, drained } }),
    );

    assertEquals([code, err], [0, ""]);
    await assertWording(t, out);
    assertEquals(seen[0]?.body, {});
  });
}
