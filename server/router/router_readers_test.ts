// Tests read-only sessions through a real router, in front of two fake servers: a primary and its only standby. After a
// failed connection, the router avoids the standby until a check succeeds. A check connects, and sends nothing.
// `establishSession(fixture, node, port)` logs in, and fails unless the login reaches that node.
import { assertEquals } from "@std/assert";
import {
  establishSession,
  fakeServerOf,
  openRouterFixture,
  type RouterFixture,
} from "../../tests/kits/server/router/router_kit.ts";
import {
  reportsByMember,
  routedPrimaryReport,
  routedStandbyReport,
} from "../../tests/kits/server/router/routes_kit.ts";

const PRIMARY = 1;
const STANDBY = 2;
const EPOCH = 1;
const ONE_STANDBY = {
  seen: reportsByMember([PRIMARY, routedPrimaryReport(PRIMARY, EPOCH)], [STANDBY, routedStandbyReport(STANDBY, EPOCH)]),
};

function stopStandby(fixture: RouterFixture): void {
  fakeServerOf(fixture, STANDBY)[Symbol.dispose]();
}

function restartStandby(fixture: RouterFixture): Deno.TcpListener {
  return Deno.listen({ hostname: "127.0.0.1", port: fakeServerOf(fixture, STANDBY).port });
}

/** Accepts a connection, and tells by its first read what it is. */
async function acceptNext(standby: Deno.TcpListener): Promise<"check" | "login"> {
  using connection = await standby.accept();
  const bytesRead = await connection.read(new Uint8Array(1));
  return bytesRead === null ? "check" : "login";
}

Deno.test("readers use the primary while a restarted standby has not been checked", async () => {
  await using fixture = await openRouterFixture({}, ONE_STANDBY);
  stopStandby(fixture);
  // For this reader, the router tries the standby first, and fails.
  await establishSession(fixture, PRIMARY, "read_only");
  using standby = restartStandby(fixture);

  await establishSession(fixture, PRIMARY, "read_only");

  assertEquals(await acceptNext(standby), "check");
});

Deno.test("a reader that must not use the primary waits until a restarted standby has been checked", async () => {
  await using fixture = await openRouterFixture({ readOnlyFallback: false }, ONE_STANDBY);
  stopStandby(fixture);
  await fixture.login("read_only");
  await fixture.until(({ waiting }) => waiting === 1);

  using standby = restartStandby(fixture);

  assertEquals(await acceptNext(standby), "check");
  while (await acceptNext(standby) !== "login") { /* Further checks may precede the reader's login. */ }
  assertEquals(fakeServerOf(fixture, PRIMARY).count(), 0);
});
