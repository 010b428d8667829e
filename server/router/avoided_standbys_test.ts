import { assertEquals } from "@std/assert";
import { present, Scope } from "../../base/mod.ts";
import { manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import { AvoidedStandbys } from "./avoided_standbys.ts";
import type { ConnectFailure } from "./data_path/connect_failure.ts";
import { EMPTY_ROUTING_TABLE, type RoutingTable, type RoutingTarget } from "./data_path/route_table.ts";

const STEP_MS = 250;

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
  checks = 0;
  reports = 0;
  /** The standbys that get readers. */
  standbys: number[] = [];
  #offered = EMPTY_ROUTING_TABLE;
  #resolved = EMPTY_ROUTING_TABLE;
  readonly #scope = new Scope();
  readonly avoided = new AvoidedStandbys({
    clock: this.clock,
    scope: this.#scope,
    check: () => {
      this.checks += 1;
      return Promise.resolve({ failure: this.failure });
    },
    onRoutesChange: () => this.offer(this.#offered, this.#resolved),
    onReportChange: () => this.reports += 1,
  });

  constructor(table: RoutingTable) {
    this.offer(table);
  }

  offer(offered: RoutingTable, resolved = offered): void {
    this.#offered = offered;
    this.#resolved = resolved;
    this.standbys = this.avoided.apply(offered, resolved).standbys.map(({ member }) => member);
  }

  failToConnect(...members: number[]): void {
    for (const member of members) this.avoided.recordFailure(serverOf(member));
  }

  async pass(durationMs: number): Promise<void> {
    for (let leftMs = durationMs; leftMs > 0; leftMs -= STEP_MS) {
      this.clock.pass(STEP_MS);
      await new Promise((resolve) => setImmediate(resolve));
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#scope.close();
  }
}

Deno.test("a failed standby is avoided and reported until a check succeeds, which stops the checks", async () => {
  await using router = new FakeRouter(tableWith([2, 3]));

  router.failToConnect(2);
  assertEquals([router.standbys, router.avoided.unreachable], [[3], []]);

  await router.pass(10_000);
  assertEquals([router.standbys, router.avoided.unreachable], [[3], [{ member: 2, failure: "timeout" }]]);

  router.failure = null;
  await router.pass(2000);
  assertEquals([router.standbys, router.avoided.unreachable], [[2, 3], []]);
  assertEquals([router.reports, router.clock.timers()], [2, 0]);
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

Deno.test("a standby that restarts is neither checked nor reported, and gets readers soon afterwards", async () => {
  await using router = new FakeRouter(tableWith([2, 3]));

  router.failToConnect(2);
  router.offer(tableWith([3]));
  await router.pass(60_000);
  assertEquals([router.checks, router.reports], [0, 0]);

  router.failure = null;
  router.offer(tableWith([2, 3]));
  await router.pass(STEP_MS);
  assertEquals([router.standbys, router.reports], [[2, 3], 0]);
});

Deno.test("a blocked standby stays avoided across a switchover", async () => {
  await using router = new FakeRouter(tableWith([2, 3]));
  router.failToConnect(2);

  router.offer(tableWith([]));
  router.offer(tableWith([1, 2]));

  assertEquals(router.standbys, [1]);
});

Deno.test("a failed TLS handshake, which PostgreSQL logs, is repeated twice a minute", async () => {
  await using router = new FakeRouter(tableWith([2]));
  router.failure = "tls";
  router.failToConnect(2);
  await router.pass(60_000);

  router.checks = 0;
  await router.pass(60_000);

  assertEquals(router.checks, 2);
});

Deno.test("a standby with a new address is used at once, even if a connect to the old one fails later", async () => {
  await using router = new FakeRouter(tableWith([2]));
  router.failToConnect(2);

  router.offer({ ...tableWith([2]), servers: [serverOf(2, "10.0.9.9")] });
  router.failToConnect(2);

  assertEquals(router.standbys, [2]);
});

Deno.test("a standby whose host name does not resolve is reported until it does", async () => {
  const offered = tableWith([2, 3]);
  await using router = new FakeRouter(offered);
  router.failure = "unresolved";

  router.offer(offered, { ...offered, servers: [present(offered.servers[2], "node 3")] });
  await router.pass(10_000);
  assertEquals(router.avoided.unreachable, [{ member: 2, failure: "unresolved" }]);

  router.offer(offered);
  assertEquals([router.standbys, router.avoided.unreachable], [[2, 3], []]);
});
