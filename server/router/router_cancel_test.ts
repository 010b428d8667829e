import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { present } from "../../base/mod.ts";
import {
  cancelPacket,
  type FakeServer,
  GREETING_BYTES,
  openRouterFixture,
  protocolMessage,
  type RouterFixture,
  TLS_REQUEST_PACKET,
  untilCancelsLookedUp,
} from "../../tests/kits/server/router/router_kit.ts";
import { openPhase, sealingPhase } from "../../tests/kits/server/router/routes_kit.ts";
import { MAX_ADDRESS_CANCELS_PER_S } from "./data_path/ipc/address_quotas.ts";

function primaryOf({ servers }: RouterFixture): FakeServer {
  return present(servers[0], "server 1");
}

const CANCEL_BYTES = 16;

Deno.test("a router carries a cancel request to the server of its session only", async () => {
  await using scene = await openRouterFixture();
  const client = await scene.login("read_only");
  await present(scene.servers[1], "server 2").session();
  await client.take(GREETING_BYTES);
  const cancel = await scene.dial();
  await cancel.send(cancelPacket(1, 1001));
  const carried = await present(scene.servers[1], "server 2").next();
  assertEquals(await carried.take(CANCEL_BYTES), cancelPacket(1, 1001));
  carried[Symbol.dispose]();
  assertEquals(await cancel.rest(), "");
  assertEquals(primaryOf(scene).count(), 0);
});

Deno.test("a router forwards a cancel request with an unknown key to the servers of its encrypted sessions", async () => {
  await using scene = await openRouterFixture();
  // A session behind TLS: its key can't be seen.
  const hidden = await scene.dial();
  await hidden.send(TLS_REQUEST_PACKET);
  const primary = await primaryOf(scene).next();
  await primary.take(TLS_REQUEST_PACKET.length);
  await primary.send("S");
  await hidden.take(1);
  const reader = await scene.login("read_only");
  await present(scene.servers[1], "server 2").session();
  await reader.take(GREETING_BYTES);
  const cancel = await scene.dial();
  await cancel.send(cancelPacket(77, 78));
  const carried = await primaryOf(scene).next();
  assertEquals(await carried.take(CANCEL_BYTES), cancelPacket(77, 78));
  carried[Symbol.dispose]();
  assertEquals(await cancel.rest(), "");
  assertEquals(scene.servers.map((server) => server.count()), [2, 1, 0]);
});

Deno.test("a router drops a cancel request with a key that no server gave out, and asks nobody about it", async () => {
  await using scene = await openRouterFixture();
  const client = await scene.login();
  await primaryOf(scene).session();
  await client.take(GREETING_BYTES);
  for (const [pid, key] of [[1, 1002], [2, 1001], [77, 78]] as const) {
    const cancel = await scene.dial();
    await cancel.send(cancelPacket(pid, key));
    assertEquals(await cancel.rest(), "");
  }
  assertEquals(primaryOf(scene).count(), 1);
  assertEquals(scene.questions(), 0);
});

Deno.test("a flood of cancel requests from one address reaches a server a few times only", async () => {
  await using scene = await openRouterFixture();
  const hidden = await scene.dial();
  await hidden.send(TLS_REQUEST_PACKET);
  const primary = await primaryOf(scene).next();
  await primary.take(TLS_REQUEST_PACKET.length);
  await primary.send("S");
  await hidden.take(1);
  const count = 500;
  const startedMs = performance.now();
  await Promise.all(Array.from({ length: count }, async (_, at) => {
    const cancel = await scene.dial();
    await cancel.send(cancelPacket(at, at));
  }));
  const { dropped_cancels } = await scene.until(({ accepted, connecting }) =>
    accepted === count + 1 && connecting === 0
  );
  // A flood that takes a while has a few in each of its seconds.
  const seconds = Math.ceil((performance.now() - startedMs) / 1000) + 1;
  assert(count - dropped_cancels <= seconds * MAX_ADDRESS_CANCELS_PER_S, `${dropped_cancels}`);
});

Deno.test("a second cancel request for a statement changes nothing while the first is under way", async () => {
  await using scene = await openRouterFixture();
  await hold(scene);
  const again = await scene.dial();
  await again.send(cancelPacket(1, 1001));
  assertEquals(await again.rest(), "");
  const { pending_cancels, dropped_cancels } = await scene.router.stats();
  assertEquals([pending_cancels, dropped_cancels], [1, 1]);
});

Deno.test("a router carries a cancel request whose sender has left", async () => {
  await using scene = await openRouterFixture();
  const client = await scene.login();
  await primaryOf(scene).session();
  await client.take(GREETING_BYTES);
  const cancel = await scene.dial();
  await cancel.send(cancelPacket(1, 1001));
  cancel[Symbol.dispose]();
  const carried = await primaryOf(scene).next();
  assertEquals(await carried.take(CANCEL_BYTES), cancelPacket(1, 1001));
});

/** A session whose statement waits for standbys, and a cancel request that is held for it. */
async function hold(scene: RouterFixture): Promise<{
  server: Awaited<ReturnType<FakeServer["session"]>>;
  client: Awaited<ReturnType<RouterFixture["login"]>>;
  cancel: Awaited<ReturnType<RouterFixture["dial"]>>;
}> {
  const client = await scene.login();
  const server = await primaryOf(scene).session();
  await client.take(GREETING_BYTES);
  scene.know({ waits: true });
  const cancel = await scene.dial();
  await cancel.send(cancelPacket(1, 1001));
  await scene.until(({ pending_cancels }) => pending_cancels === 1);
  await untilCancelsLookedUp(scene);
  return { client, server, cancel };
}

Deno.test("a router holds a cancel request while the commit waits, and drops it when the statement is over", async () => {
  await using scene = await openRouterFixture();
  const { server, client, cancel } = await hold(scene);
  await server.send(protocolMessage("Z", "I"));
  await client.take(6);
  scene.know({ waits: false });
  assertEquals(await cancel.rest(), "");
  assertEquals(primaryOf(scene).count(), 1);
  const { delayed_cancels } = await scene.router.stats();
  assertEquals(delayed_cancels, 1);
});

Deno.test("a router carries a held cancel request on where the statement goes on after the wait", async () => {
  await using scene = await openRouterFixture();
  await hold(scene);
  scene.know({ waits: false });
  const carried = await primaryOf(scene).next();
  assertEquals(await carried.take(CANCEL_BYTES), cancelPacket(1, 1001));
});

Deno.test("a router drops a held cancel request when the epoch is over", async () => {
  await using scene = await openRouterFixture();
  const { cancel, client } = await hold(scene);
  scene.know({ phase: sealingPhase(2) });
  assertEquals(await cancel.rest(), "");
  assertStringIncludes(await client.rest(), "08006");
  scene.know({ phase: openPhase(1), waits: false });
  await scene.until(({ pending_cancels }) => pending_cancels === 0);
  assertEquals(primaryOf(scene).count(), 1);
});
