/**
 * A standalone router, one on an application's host, polls all nodes and follows the routes of one of them. These
 * tests check which one, against fake nodes. The router starts with one address (`--api`), and learns the others from
 * the member list in a response. To confirm its routes, a node must reach a quorum.
 *
 * `startRouter(first, second)` points a router at the first of two nodes, which it follows unless the second is better.
 *
 * @module
 */
import { assertEquals, assertRejects } from "@std/assert";
import { pause, systemClock } from "../../../base/mod.ts";
import { freePort } from "../../../tests/kits/base/ports.ts";
import { until } from "../../../tests/kits/nodes/until.ts";
import { configureLogging } from "../../platform/observe/logging.ts";
import type { ClusterDescription, RouterMembership } from "../router_update.ts";
import type { RouterPoll } from "../schemas.ts";
import { UNTESTED } from "../self_test/schemas.ts";
import { RemoteRoutes } from "./remote_routes.ts";

const RESPONSE_DELAY_MS = 5;
/** Enough polls of one node that any other known node would have been polled too. */
const POLLS = 20;
/** Long enough that only a node that never responds is overtaken by the others. */
const LONG_ELECTION_TIMEOUT_MS = 60_000;
const SHORT_ELECTION_TIMEOUT_MS = 30;
/** Any question that a router may ask a node. */
const QUESTION = { kind: "sync_waiters", member: 1 } as const;

/** Responds to polls and questions, and records their tokens. */
class FakeNode {
  readonly port = freePort();
  readonly api = `127.0.0.1:${this.port}`;
  /** The Authorization header of each request. */
  readonly tokens: (string | null)[] = [];
  /** How recent its routes are: higher is newer. All nodes start with the same value. */
  progress = 1;
  primary: { member: number } | null = null;
  membership = memberList({ version: 0, nodes: [] });
  ca: Pick<ClusterDescription, "authority" | "isAuthorityDoubtful"> = { authority: null };
  electionTimeoutMs = LONG_ELECTION_TIMEOUT_MS;
  /** How it responds when it is asked to confirm its routes with a quorum. */
  confirmation: "succeeds" | "fails" | "hangs" = "succeeds";
  confirmationRequests = 0;
  /** Its answer to any question; null if it has none. */
  answer: string | null = null;
  /** The errors with which it responds to polls, in turn. */
  errors: readonly string[] = [];
  errorsSent = 0;
  readonly #stopped = Promise.withResolvers<void>();
  readonly #server = Deno.serve({ hostname: "127.0.0.1", port: this.port, onListen: () => {} }, async (request) => {
    this.tokens.push(request.headers.get("authorization"));
    if (request.url.endsWith("/ask")) return Response.json({ answer: this.answer });
    const poll: RouterPoll = await request.json();
    if (this.errors.length > 0) {
      const detail = this.errors[this.errorsSent % this.errors.length];
      this.errorsSent += 1;
      return Response.json({ detail }, { status: 503 });
    }
    if (poll.confirm) {
      this.confirmationRequests += 1;
      if (this.confirmation === "hangs") await this.#stopped.promise;
      if (this.confirmation !== "succeeds") return Response.json({ detail: "No quorum" }, { status: 503 });
    }

    await pause(systemClock(), RESPONSE_DELAY_MS);
    const { sender, progress, membership, primary, ca, electionTimeoutMs } = this;
    const routes = { sender, progress, membership, ...ca, electionTimeoutMs, hasLeader: true, table: { primary } };
    return Response.json({ version: "", boot: "", sequence: this.tokens.length, queries: [], routes });
  });

  /** `sender` identifies the node in its routes, whatever its address. */
  constructor(public sender: number) {}

  async untilPolled(): Promise<void> {
    const wanted = this.tokens.length + POLLS;
    await until(() => this.tokens.length >= wanted || null, { what: `node ${this.sender} is polled` });
  }

  [Symbol.asyncDispose](): Promise<void> {
    this.#stopped.resolve();
    return this.#server.shutdown();
  }
}

Deno.test("a router asks no other node while the followed one confirms its routes", async () => {
  await using followed = new FakeNode(1);
  await using other = new FakeNode(2);
  await using router = await startRouter(followed, other);

  await router.confirm();

  assertFollows(router, followed);
  assertEquals(other.confirmationRequests, 0);
});

const BROKEN_CONFIRMATIONS = [
  { confirmation: "fails", electionTimeoutMs: LONG_ELECTION_TIMEOUT_MS },
  // The election timeout decides how long the router waits before it asks the other node.
  { confirmation: "hangs", electionTimeoutMs: SHORT_ELECTION_TIMEOUT_MS },
] as const;

for (const { confirmation, electionTimeoutMs } of BROKEN_CONFIRMATIONS) {
  Deno.test(`a router stays away from a node whose confirmation ${confirmation}`, async () => {
    await using broken = new FakeNode(1);
    await using working = new FakeNode(2);
    broken.confirmation = confirmation;
    broken.electionTimeoutMs = electionTimeoutMs;
    await using router = await startRouter(broken, working);

    await router.confirm();
    assertFollows(router, working);

    // The broken node still responds to polls, which must not win the router back.
    await broken.untilPolled();
    assertFollows(router, working);
  });
}

Deno.test("a router keeps its routes, unconfirmed, if no node reaches a quorum", async () => {
  await using followed = new FakeNode(1);
  await using other = new FakeNode(2);
  followed.confirmation = other.confirmation = "fails";
  await using router = await startRouter(followed, other);

  await assertRejects(() => router.confirm());

  assertFollows(router, followed);
});

Deno.test("a node's confirmation does not vouch for the routes of another node", async () => {
  // A node that was left running during a restore is further ahead than the restored cluster, and has no quorum.
  await using leftover = new FakeNode(1);
  await using restored = new FakeNode(2);
  leftover.progress = restored.progress + 99;
  leftover.confirmation = "fails";
  await using router = await startRouter(leftover, restored);

  // The router follows the newer routes of the leftover node, but only the restored node could confirm any.
  await assertRejects(() => router.confirm());
});

/** The member list has 127.0.0.1, so a node that `--api` names as localhost is known under two URLs. */
const API_HOSTS = ["127.0.0.1", "localhost"];

for (const host of API_HOSTS) {
  Deno.test(`a router asks another node if the one that --api names as ${host} has no answer`, async () => {
    await using cutOff = new FakeNode(1);
    await using connected = new FakeNode(2);
    connected.answer = "1234";
    await using router = await startRouter(cutOff, connected, { host });

    const answer = await router.answer(QUESTION);

    assertEquals(answer, connected.answer);
  });
}

Deno.test("a router logs each error of a node once, even if two errors alternate", async () => {
  await using working = new FakeNode(1);
  await using failing = new FakeNode(2);
  await using _router = await startRouter(working, failing);
  const output = { write: (bytes: Uint8Array) => Promise.resolve(bytes.length), writeSync: () => 0 };
  const logging = configureLogging({ level: "warning", format: "text", node: { id: 0, name: "router" }, output });

  failing.errors = ["No route to host", "Timed out"];
  await until(() => failing.errorsSent > 2 * failing.errors.length || null, { what: "both errors have been repeated" });
  await logging.dispose();

  assertEquals(logging.recent().length, failing.errors.length);
});

/** What a node can say about the cluster's CA, from worst to best. */
const CAS = {
  missing: { authority: "", isAuthorityDoubtful: true },
  doubtful: { authority: "one certificate", isAuthorityDoubtful: true },
  verified: { authority: "another certificate", isAuthorityDoubtful: false },
};

for (const [worse, better] of [["missing", "doubtful"], ["doubtful", "verified"]] as const) {
  Deno.test(`a router leaves a node whose CA is ${worse} for one whose CA is ${better}`, async () => {
    await using first = new FakeNode(1);
    await using second = new FakeNode(2);
    first.ca = CAS[worse];
    second.ca = CAS[better];

    await using router = await startRouter(first, second);

    assertFollows(router, second);
  });
}

Deno.test("a router leaves a node that sees no primary for one that does", async () => {
  await using cutOff = new FakeNode(1);
  await using connected = new FakeNode(2);
  connected.primary = { member: 2 };

  await using router = await startRouter(cutOff, connected);

  assertFollows(router, connected);
});

Deno.test("a router returns to a node that sees no primary once that node's routes are newer", async () => {
  await using cutOff = new FakeNode(1);
  await using connected = new FakeNode(2);
  connected.primary = { member: 2 };
  await using router = await startRouter(cutOff, connected);

  cutOff.progress += 1;
  await cutOff.untilPolled();

  assertFollows(router, cutOff);
});

for (const host of API_HOSTS) {
  Deno.test(`after the removal of the node that --api names as ${host}`, async (t) => {
    await using removed = new FakeNode(1);
    await using remaining = new FakeNode(2);
    let token = "old";
    await using router = await startRouter(removed, remaining, { host, token: () => token });
    remaining.membership = memberList({ version: 2, nodes: [remaining] });
    await remaining.untilPolled();
    // The router knows of the removal by now, so only the remaining node may see this token.
    token = "new";

    await t.step("a router does not follow it, despite newer routes and an outdated member list", async () => {
      removed.progress = remaining.progress + 99;
      remaining.membership = removed.membership;
      await remaining.untilPolled();

      assertFollows(router, remaining);
    });

    await t.step("a router has not sent it a later token", () => {
      assertEquals(removed.tokens.includes("Bearer new"), false);
    });

    await t.step("a router polls a new member at the same address", async () => {
      const newcomer = removed;
      newcomer.sender = 3;

      remaining.membership = memberList({ version: 3, nodes: [newcomer, remaining] });

      // This throws if the polls do not resume.
      await newcomer.untilPolled();
    });
  });
}

/** A member list. One with a higher version replaces it. */
function memberList({ version, nodes }: { version: number; nodes: FakeNode[] }): RouterMembership {
  return { index: version, incarnations: nodes.map(({ sender }) => sender), apis: nodes.map(({ api }) => api) };
}

/** Starts polling the node at `api`, as a standalone router does. */
function follow(api: string, token: () => string): RemoteRoutes {
  return new RemoteRoutes({
    apis: [api],
    clock: systemClock(),
    authorities: () => [],
    token,
    rereadToken: () => Promise.resolve(token()),
    report: () => null,
    selfTest: () => UNTESTED,
    describe: () => ({}),
    query: () => Promise.reject(new Error("Unexpected query")),
    onChange: () => {},
  });
}

/** Starts a router whose `--api` names the first node of two, and waits until it has heard from the second. */
async function startRouter(
  first: FakeNode,
  second: FakeNode,
  { host = "127.0.0.1", token = (): string => "token" } = {},
): Promise<RemoteRoutes> {
  first.membership = second.membership = memberList({ version: 1, nodes: [first, second] });
  const router = follow(`http://${host}:${first.port}`, token);
  await second.untilPolled();
  return router;
}

function assertFollows(router: RemoteRoutes, node: FakeNode): void {
  assertEquals(router.latest?.sender, node.sender);
}
