// Tests read-only sessions after a connection to the only standby (node 2) has failed.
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

const ONE_STANDBY = { seen: reportsByMember([1, routedPrimaryReport(1, 1)], [2, routedStandbyReport(2, 1)]) };

/** Stops node 2's server, and listens on its port again after a reader has failed to connect there. */
async function failOnce(fixture: RouterFixture, failReader: () => Promise<unknown>): Promise<Deno.TcpListener> {
  const standby = fakeServerOf(fixture, 2);
  standby[Symbol.dispose]();
  await failReader();
  return Deno.listen({ hostname: "127.0.0.1", port: standby.port });
}

Deno.test("readers use the primary instead of a standby that has failed, until a check without a login succeeds", async () => {
  await using fixture = await openRouterFixture({}, ONE_STANDBY);
  using standby = await failOnce(fixture, () => establishSession(fixture, 1, "read_only"));

  await establishSession(fixture, 1, "read_only");

  // The router's check connects and disconnects without sending a byte.
  using check = await standby.accept();
  assertEquals(await check.read(new Uint8Array(1)), null);
});

Deno.test("readers wait for an avoided standby if they must not use the primary, and get it after a check", async () => {
  await using fixture = await openRouterFixture({ readOnlyFallback: false }, ONE_STANDBY);
  using standby = await failOnce(fixture, async () => {
    await fixture.login("read_only");
    await fixture.until(({ waiting }) => waiting === 1);
  });

  const sentBytes: (number | null)[] = [];
  for await (const connection of standby) {
    using _closed = connection;
    sentBytes.push(await connection.read(new Uint8Array(1)));
    if (sentBytes.at(-1) !== null) break;
  }

  // The first connection was the check, which sends nothing, and the primary got none.
  const [firstConnectionBytes] = sentBytes;
  assertEquals([firstConnectionBytes, fakeServerOf(fixture, 1).count()], [null, 0]);
});
