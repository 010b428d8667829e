// A standalone router polls all nodes, and follows the routes of one of them. These tests check which one, against
// fake nodes.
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
/** Enough polls of one node that another linked node would have been polled too. */
const POLLS = 20;
/** Long enough that only a node that never responds is overtaken by the others. */
const LONG_ELECTION_TIMEOUT_MS = 60_000;
const SHORT_ELECTION_TIMEOUT_MS = 30;
const QUESTION = { kind: "sync_waiters", member: 1 } as const;

/** Responds to polls and questions, and records their tokens. */
class FakeNode {
  readonly port = freePort();
  readonly api = `127.0.0.1:${this.port}`;
  readonly tokens: (string | null)[] = [];
  progress = 1;
  primary: { member: number } | null = null;
  membership = membershipOf(0);
  ca: Pick<ClusterDescription, "authority" | "isAuthorityDoubtful"> = { authority: null };
  electionTimeoutMs = LONG_ELECTION_TIMEOUT_MS;
  /** How it responds when it is asked to confirm its routes with a quorum. */
  confirmation: "succeeds" | "fails" | "hangs" = "succeeds";
  confirmationRequests = 0;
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
      return Response.json({ detail: this.errors[this.errorsSent++ % this.errors.length] }, { status: 503 });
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

function membershipOf(index: number, ...nodes: FakeNode[]): RouterMembership {
  return { index, incarnations: nodes.map(({ sender }) => sender), apis: nodes.map(({ api }) => api) };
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

/** Starts a router that follows the first node, and has heard from the second. */
async function followFirstOf(first: FakeNode, second: FakeNode, firstHost = "127.0.0.1"): Promise<RemoteRoutes> {
  first.membership = second.membership = membershipOf(5, first, second);
  const source = follow(`http://${firstHost}:${first.port}`, () => "token");
  await second.untilPolled();
  return source;
}

Deno.test("a router asks no other node while the followed one confirms its routes", async () => {
  await using followed = new FakeNode(1);
  await using other = new FakeNode(2);
  await using source = await followFirstOf(followed, other);

  await source.confirm();

  assertEquals(source.latest?.sender, followed.sender);
  assertEquals(other.confirmationRequests, 0);
});

for (const confirmation of ["fails", "hangs"] as const) {
  Deno.test(`a router follows another node if the followed node's confirmation ${confirmation}`, async () => {
    await using broken = new FakeNode(1);
    await using working = new FakeNode(2);
    broken.confirmation = confirmation;
    if (confirmation === "hangs") broken.electionTimeoutMs = SHORT_ELECTION_TIMEOUT_MS;
    await using source = await followFirstOf(broken, working);

    await source.confirm();
    assertEquals(source.latest?.sender, working.sender);

    // The broken node still responds to polls, which must not win the router back.
    await broken.untilPolled();
    assertEquals(source.latest?.sender, working.sender);
  });
}

Deno.test("a router keeps its routes, unconfirmed, if no node reaches a quorum", async () => {
  await using followed = new FakeNode(1);
  await using other = new FakeNode(2);
  followed.confirmation = other.confirmation = "fails";
  await using source = await followFirstOf(followed, other);

  await assertRejects(() => source.confirm());

  assertEquals(source.latest?.sender, followed.sender);
});

Deno.test("a node's confirmation does not vouch for the routes of another node", async () => {
  // A node that was left running during a restore is further ahead than the restored cluster, and has no quorum.
  await using leftover = new FakeNode(1);
  await using restored = new FakeNode(2);
  leftover.progress = 100;
  leftover.confirmation = "fails";
  await using source = await followFirstOf(leftover, restored);

  await assertRejects(() => source.confirm());
});

for (const host of ["127.0.0.1", "localhost"]) {
  Deno.test(`a router asks another node if the one that --api names as ${host} has no answer`, async () => {
    await using cutOff = new FakeNode(1);
    await using connected = new FakeNode(2);
    connected.answer = "1234";
    await using source = await followFirstOf(cutOff, connected, host);

    assertEquals(await source.answer(QUESTION), connected.answer);
  });
}

Deno.test("a router logs each error of a node once, even if two errors alternate", async () => {
  await using working = new FakeNode(1);
  await using failing = new FakeNode(2);
  await using _source = await followFirstOf(working, failing);
  const output = { write: (bytes: Uint8Array) => Promise.resolve(bytes.length), writeSync: () => 0 };
  const logging = configureLogging({ level: "warning", format: "text", node: { id: 0, name: "router" }, output });

  failing.errors = ["No route to host", "Timed out"];
  await until(() => failing.errorsSent > 4 || null, { what: "both errors have been repeated" });
  await logging.dispose();

  assertEquals(logging.recent().length, 2);
});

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

    await using source = await followFirstOf(first, second);

    assertEquals(source.latest?.sender, second.sender);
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
