import { assertEquals } from "@std/assert";
import { pause, systemClock } from "../../../base/mod.ts";
import { freePort } from "../../../tests/kits/base/ports.ts";
import { until } from "../../../tests/kits/nodes/until.ts";
import type { RouterMembership } from "../router_update.ts";
import { RemoteRoutes } from "./remote_routes.ts";

const RESPONSE_DELAY_MS = 5;
/** Enough polls of one node that another linked node would have been polled too. */
const POLLS = 20;

/** Responds to polls, and records their tokens. */
class FakeNode {
  readonly port = freePort();
  readonly api = `127.0.0.1:${this.port}`;
  readonly tokens: (string | null)[] = [];
  progress = 1;
  primary: { member: number } | null = null;
  membership = membershipOf(0);
  readonly #server = Deno.serve({ hostname: "127.0.0.1", port: this.port, onListen: () => {} }, async (request) => {
    this.tokens.push(request.headers.get("authorization"));
    await pause(systemClock(), RESPONSE_DELAY_MS);
    const { sender, progress, membership, primary } = this;
    const routes = { sender, progress, membership, hasLeader: true, table: { primary } };
    return Response.json({ version: "", boot: "", sequence: this.tokens.length, queries: [], routes });
  });

  constructor(public sender: number) {}

  async untilPolled(): Promise<void> {
    const wanted = this.tokens.length + POLLS;
    await until(() => this.tokens.length >= wanted || null, { what: `node ${this.sender} is polled` });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#server.shutdown();
  }
}

function membershipOf(index: number, ...nodes: FakeNode[]): RouterMembership {
  return { index, incarnations: nodes.map(({ sender }) => sender), apis: nodes.map(({ api }) => api) };
}

function follow(api: string, token: () => string): RemoteRoutes {
  return new RemoteRoutes({
    apis: [api],
    clock: systemClock(),
    authorities: () => [],
    token,
    rereadToken: () => Promise.resolve(token()),
    report: () => null,
    query: () => Promise.reject(new Error("Unexpected query")),
    onChange: () => {},
  });
}

Deno.test("a router leaves a node that cannot see the primary, unless that node is further ahead", async () => {
  await using cutOff = new FakeNode(1);
  await using connected = new FakeNode(2);
  connected.primary = { member: 2 };
  cutOff.membership = connected.membership = membershipOf(5, cutOff, connected);
  await using source = follow(`http://${cutOff.api}`, () => "token");
  await connected.untilPolled();
  assertEquals(source.latest?.sender, connected.sender);

  cutOff.progress += 1;
  await cutOff.untilPolled();
  assertEquals(source.latest?.sender, cutOff.sender);
});

for (const host of ["127.0.0.1", "localhost"]) {
  Deno.test(`a router neither follows nor polls a removed member that --api names as ${host}`, async () => {
    await using removed = new FakeNode(1);
    await using remaining = new FakeNode(2);
    removed.membership = remaining.membership = membershipOf(5, removed, remaining);
    let token = "old";
    await using source = follow(`http://${host}:${removed.port}`, () => token);
    await remaining.untilPolled();

    remaining.membership = membershipOf(6, remaining);
    await remaining.untilPolled();
    token = "new";
    removed.progress = 100;
    // A node that has missed the removal still lists the member.
    remaining.membership = removed.membership;
    await remaining.untilPolled();
    assertEquals([source.latest?.sender, removed.tokens.includes("Bearer new")], [remaining.sender, false]);

    // A new member may have the same address.
    removed.sender = 3;
    remaining.membership = membershipOf(7, removed, remaining);
    await removed.untilPolled();
  });
}
