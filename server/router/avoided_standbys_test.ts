// After a connection to a standby has failed, a router avoids it: it sends no readers there, and checks it in the
// background until it responds. A standby whose checks keep failing is reported as unreachable. Servers are identified
// by their node IDs.
import { assertEquals } from "@std/assert";
import { Scope } from "../../base/mod.ts";
import { manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import { AvoidedStandbys } from "./avoided_standbys.ts";
import type { ConnectFailure } from "./data_path/connect_failure.ts";
import { EMPTY_ROUTING_TABLE, type RoutingTable, type RoutingTarget } from "./data_path/route_table.ts";

/** The pause before the first check. It doubles with each failure, up to the maximum. */
const FIRST_PAUSE_MS = 250;
const MAX_PAUSE_MS = 2000;
/** Well above the 5 seconds for which checks must fail before a standby is reported. */
const LONG_FAILURE_MS = 10_000;
const MINUTE_MS = 60_000;

function serverOf(member: number, host = `10.0.0.${member}`): RoutingTarget {
  return { member, epoch: 0, host, name: host, port: 5432 };
}

/** A routing table of five servers. The arguments list the eligible standbys in groups, nearest first. */
function tableWith(nearest: readonly number[], ...fartherStandbys: number[][]): RoutingTable {
  const servers = [1, 2, 3, 4, 5].map((member) => serverOf(member));
  const standbys = nearest.map((member) => serverOf(member));
  return { ...EMPTY_ROUTING_TABLE, servers, standbys, fartherStandbys };
}

/** Plays the router of an {@linkcode AvoidedStandbys}, in virtual time. */
class FakeRouter implements AsyncDisposable {
  readonly clock = manualClock();
  /** The result of the next connection check; null means success. */
  failure: ConnectFailure | null = "timeout";
  checkCount = 0;
  /** How often the list of unreachable standbys has changed. */
  reportCount = 0;
  /** The standbys that get readers. */
  standbys: number[] = [];
  #offered = EMPTY_ROUTING_TABLE;
  #resolved = EMPTY_ROUTING_TABLE;
  readonly #scope = new Scope();
  readonly avoided = new AvoidedStandbys({
    clock: this.clock,
    scope: this.#scope,
    check: () => {
      this.checkCount += 1;
      return Promise.resolve({ failure: this.failure });
    },
    onRoutesChange: () => this.offer(this.#offered, this.#resolved),
    onReportChange: () => this.reportCount += 1,
  });

  constructor(table: RoutingTable) {
    this.offer(table);
  }

  /** Installs a routing table. `resolved` is the same table, with only the servers whose host names resolve. */
  offer(offered: RoutingTable, resolved = offered): void {
    this.#offered = offered;
    this.#resolved = resolved;
    this.standbys = this.avoided.apply(offered, resolved).standbys.map(({ member }) => member);
  }

  failToConnect(...members: number[]): void {
    for (const member of members) this.avoided.recordFailure(serverOf(member));
  }

  async pass(durationMs: number): Promise<void> {
    for (let leftMs = durationMs; leftMs > 0; leftMs -= FIRST_PAUSE_MS) {
      this.clock.pass(FIRST_PAUSE_MS);
      await new Promise((resolve) => setImmediate(resolve));
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#scope.close();
  }
}

Deno.test("a standby is avoided at once after a failure, but not yet reported", async () => {
  await using router = new FakeRouter(tableWith([2, 3]));

  router.failToConnect(2);

  assertEquals(router.standbys, [3]);
  assertEquals(router.avoided.unreachable, []);
});

Deno.test("an avoided standby is reported if its checks keep failing", async () => {
  await using router = new FakeRouter(tableWith([2, 3]));
  router.failure = "timeout";
  router.failToConnect(2);

  await router.pass(LONG_FAILURE_MS);

  assertEquals(router.standbys, [3]);
  assertEquals(router.avoided.unreachable, [{ member: 2, failure: "timeout" }]);
});

Deno.test("a reported standby is back to normal after a successful check", async () => {
  await using router = new FakeRouter(tableWith([2, 3]));
  router.failToConnect(2);
  await router.pass(LONG_FAILURE_MS);

  router.failure = null;
  await router.pass(MAX_PAUSE_MS);

  assertEquals(router.standbys, [2, 3]);
  assertEquals(router.avoided.unreachable, []);
  assertEquals(router.reportCount, 2, "one report for the failure, and one for the recovery");
  assertEquals(router.clock.timers(), 0, "no further check is scheduled");
});

Deno.test("readers go to the nearest standbys that are not avoided", async () => {
  const cases = [
    { failed: [], standbys: [2] },
    { failed: [3], standbys: [2] },
    { failed: [2], standbys: [3, 4] },
    { failed: [2, 3, 4], standbys: [5] },
    { failed: [2, 3, 4, 5], standbys: [] },
  ];
  for (const { failed, standbys } of cases) {
    await using router = new FakeRouter(tableWith([2], [3, 4], [5]));

    router.failToConnect(...failed);

    assertEquals(router.standbys, standbys, `without ${failed}`);
  }
});

Deno.test("an avoided standby is left alone while it is not eligible, as during a restart", async () => {
  await using router = new FakeRouter(tableWith([2, 3]));
  router.failToConnect(2);

  router.offer(tableWith([3]));
  await router.pass(MINUTE_MS);

  assertEquals(router.checkCount, 0);
  assertEquals(router.reportCount, 0);
});

Deno.test("an avoided standby gets readers soon after it is eligible again", async () => {
  await using router = new FakeRouter(tableWith([2, 3]));
  router.failToConnect(2);
  router.offer(tableWith([3]));
  await router.pass(MINUTE_MS);

  router.failure = null;
  router.offer(tableWith([2, 3]));
  await router.pass(FIRST_PAUSE_MS);

  assertEquals(router.standbys, [2, 3]);
  assertEquals(router.reportCount, 0);
});

Deno.test("a standby stays avoided across a switchover", async () => {
  await using router = new FakeRouter(tableWith([2, 3]));
  router.failToConnect(2);

  // No standby is eligible while node 3 takes over from node 1.
  router.offer(tableWith([]));
  router.offer(tableWith([1, 2]));

  assertEquals(router.standbys, [1]);
});

Deno.test("a failed TLS handshake, which PostgreSQL logs, is repeated only twice a minute", async () => {
  await using router = new FakeRouter(tableWith([2]));
  router.failure = "tls";
  router.failToConnect(2);
  // The pause grows to its maximum, which for this failure is 30 seconds.
  await router.pass(MINUTE_MS);

  router.checkCount = 0;
  await router.pass(MINUTE_MS);

  assertEquals(router.checkCount, 2);
});

Deno.test("a standby with a new address is used at once, even if a connect to the old one fails later", async () => {
  await using router = new FakeRouter(tableWith([2]));
  const oldAddress = serverOf(2);
  router.avoided.recordFailure(oldAddress);

  router.offer({ ...tableWith([2]), servers: [serverOf(2, "10.0.9.9")] });
  router.avoided.recordFailure(oldAddress);

  assertEquals(router.standbys, [2]);
});

Deno.test("a standby whose host name does not resolve is reported until it does", async () => {
  const table = tableWith([2, 3]);
  await using router = new FakeRouter(table);
  router.failure = "unresolved";

  // Only the name of node 3 resolves.
  router.offer(table, { ...table, servers: [serverOf(3)] });
  await router.pass(LONG_FAILURE_MS);
  assertEquals(router.avoided.unreachable, [{ member: 2, failure: "unresolved" }]);

  router.offer(table);
  assertEquals(router.standbys, [2, 3]);
  assertEquals(router.avoided.unreachable, []);
});
