// Tests how a real router moves a session in a switchover from node 1 to node 2, which are fake servers. The router
// queries the session's state, holds (pauses) the session, and restores it on the next primary.
//
// Each primary reigns for one epoch, which goes through the phases sealing (the previous primary is fenced off),
// granted (the new one is being promoted) and open. `fixture.know()` changes the router's view of that. On a
// connection, `take(n)` reads n bytes, and `rest()` reads until it is closed.
//
// Rule R36 in docs/internals/rules.md: a moved session is a new login after the epoch has opened, only to a primary
// that has its commits, and no statement is sent twice.
import { assertEquals, assertStringIncludes } from "@std/assert";
import { formatLsn, numbersBetween, pollUntil, systemClock } from "../../base/mod.ts";
import type { RouterStage } from "../../pg/policy/mod.ts";
import { bytesOfRawText, dataRow } from "../../pg/protocol/mod.ts";
import {
  cancelPacket,
  establishSession,
  fakeServerOf,
  openRouterFixture,
  protocolMessage,
  type RouterFixture,
  type TestConnection,
} from "../../tests/kits/server/router/router_kit.ts";
import {
  openPhase,
  reportsByMember,
  routedPrimaryReport,
  routedStandbyReport,
} from "../../tests/kits/server/router/routes_kit.ts";

const READY = protocolMessage("Z", "I");
const QUERY = protocolMessage("Q", "insert\0");
/** Where the next primary's timeline forks off. It has every commit up to here. */
const FORK_LSN = 1000;
const SEALING = { kind: "sealing", epoch: 2, attempt: { kind: "planned", target: 2 }, catchUp: null } as const;
const BEFORE_SWITCHOVER = reportsByMember([1, routedPrimaryReport(1, 1)], [2, routedStandbyReport(2, 1)]);
/** Node 2 has been chosen as the primary of epoch 2, and reports that it is one. */
const NODE_2_CHOSEN = {
  grant: { winner: 2, epoch: 2, startLsn: FORK_LSN },
  seen: reportsByMember([2, routedPrimaryReport(2, 2)]),
};
/** Has the process ID and key that a fake server gives its first session. */
const CANCEL_FIRST_SESSION = cancelPacket(1, 1001);
const QUERY_CANCELED = "C57014";

// `holdSession()` begins the switchover. It returns a held session that has committed up to `lsn`, and whose client has
// then sent `pending`.

Deno.test("a held statement never reaches the old primary", async () => {
  await using fixture = await openRouterFixture();
  const { server } = await holdSession(fixture, { pending: [QUERY] });

  fixture.know({ phase: SEALING });

  assertEquals(await server.rest(), "");
});

Deno.test("a held statement runs once on the next primary, when its epoch has opened", async () => {
  await using fixture = await openRouterFixture();
  const { server } = await holdSession(fixture, { pending: [QUERY] });
  fixture.know({ phase: SEALING });
  await server.rest();
  fixture.know({ ...NODE_2_CHOSEN, phase: { kind: "granted", epoch: 2 } });
  await fixture.until(({ waiting_reason }) => waiting_reason?.includes("is being promoted") === true);
  assertEquals(fakeServerOf(fixture, 2).count(), 0, "no login before the epoch has opened");

  fixture.know({ phase: openPhase(2) });
  const next = await fakeServerOf(fixture, 2).session();
  // The router's own request, which restores the session, comes first.
  await answerRouterQuery(next);

  assertEquals(await next.take(QUERY.length), QUERY);
  await fixture.until(({ moved }) => moved === 1);
  // A failover closes the connection, which shows that nothing else was sent.
  fixture.know({ phase: { ...SEALING, epoch: 3, attempt: { kind: "automatic" } } });
  assertEquals(await next.rest(), "");
});

Deno.test("a held session ends if the next primary may lack one of its commits", async () => {
  await using fixture = await openRouterFixture();
  const { client } = await holdSession(fixture, { lsn: FORK_LSN + 1, pending: [QUERY] });

  completeSwitchover(fixture);

  assertStringIncludes(await client.rest(), "may be missing some of this session's commits");
  assertEquals(fakeServerOf(fixture, 2).count(), 0);
});

Deno.test("a held session resumes on its server when the switchover is abandoned", async () => {
  await using fixture = await openRouterFixture();
  const { server } = await holdSession(fixture, { pending: [QUERY] });

  abandonSwitchover(fixture);

  assertEquals(await server.take(QUERY.length), QUERY);
});

Deno.test("a held session ends with the next primary's error if its state cannot be restored", async () => {
  await using fixture = await openRouterFixture();
  const { client } = await holdSession(fixture, { pending: [QUERY] });
  completeSwitchover(fixture);
  const next = await fakeServerOf(fixture, 2).session();

  // The first of the router's two requests gets the error.
  await next.send(protocolMessage("E", "C42P01\0Mno such table\0\0"));
  await answerRouterQuery(next);
  await answerRouterQuery(next);

  assertStringIncludes(await client.rest(), "no such table");
});

/** Parse, Bind, Execute and Sync. */
const EXTENDED_QUERY = ["P", "B", "E", "S"].map((type) => protocolMessage(type, "\0\0"));

const CANCELLABLE = [
  { name: "a simple query", pending: [QUERY] },
  { name: "an extended query", pending: EXTENDED_QUERY },
];

for (const { name, pending } of CANCELLABLE) {
  Deno.test(`a cancel request fails ${name} that is held, without ending the session`, async () => {
    await using fixture = await openRouterFixture();
    const { client, server } = await holdSession(fixture, { pending });
    const nextQuery = protocolMessage("Q", "next\0");

    await sendCancelRequest(fixture);
    const error = await takeMessage(client);
    await client.send(nextQuery);
    const ready = await client.take(READY.length);
    abandonSwitchover(fixture);

    assertStringIncludes(error.body, QUERY_CANCELED);
    assertEquals(ready, READY);
    assertEquals(await server.take(nextQuery.length), nextQuery);
  });
}

const NOT_CANCELLABLE = [
  { name: "a pipeline", pending: [...EXTENDED_QUERY, ...EXTENDED_QUERY] },
  { name: "a BEGIN, after which a pipeline may still come", pending: [protocolMessage("Q", "BEGIN\0")] },
  { name: "a query that is still arriving", pending: [QUERY.subarray(0, QUERY.length / 2 + 1)] },
];

for (const { name, pending } of NOT_CANCELLABLE) {
  Deno.test(`a cancel request ends a held session without running ${name}`, async () => {
    await using fixture = await openRouterFixture();
    const { client, server } = await holdSession(fixture, { pending });

    await sendCancelRequest(fixture);
    abandonSwitchover(fixture);

    assertEquals(await server.rest(), "");
    assertStringIncludes(await client.rest(), "None of its statements were executed");
  });
}

/** The primary has not made the checkpoint of this switchover, so no session is held yet. */
const UNPREPARED = { kind: "open", epoch: 1, switchover: { number: 1, target: null } } as const;
/** From this many sessions on, the router closes idle backends early, because each one slows the primary's shutdown. */
const MANY_SESSIONS = 50;

Deno.test("with many sessions, a switchover closes idle backends early, but only on the primary", async () => {
  await using fixture = await openRouterFixture({}, { seen: BEFORE_SWITCHOVER });
  const readers = [];
  for (const _ of numbersBetween(0, MANY_SESSIONS)) readers.push(await establishSession(fixture, 2, "read_only"));
  const writer = await establishSession(fixture);

  fixture.know({ phase: UNPREPARED });
  for (const { server } of [...readers, writer]) await answerRouterQuery(server, stateRow(FORK_LSN));

  // The writer's backend is closed, and the readers' backends on the standby remain.
  assertEquals(await writer.server.rest(), "");
  const { sessions } = await fixture.router.stats();
  assertEquals(sessions.map(({ node, count }) => ({ node, count })), [{ node: 2, count: readers.length }]);
});

/** Reads a protocol message: a type byte, a 32-bit length that includes itself, and a body. */
async function takeMessage(connection: TestConnection): Promise<{ type: string; body: string }> {
  const header = await connection.take(5);
  const body = await connection.take(new DataView(header.buffer).getInt32(1) - 4);
  return { type: String.fromCharCode(header[0] ?? 0), body: new TextDecoder().decode(body) };
}

/** Reads a request of the router's own up to its Sync. */
async function takeRequest(server: TestConnection): Promise<void> {
  let message = await takeMessage(server);
  while (message.type !== "S") message = await takeMessage(server);
}

/** The state of a session that has nothing but a WAL position, up to which it has written. */
function stateRow(lsn: number): string[] {
  return ["position", "", formatLsn(lsn), ""];
}

/** Responds to a query of the router's own with `rows`. */
async function answerRouterQuery(server: TestConnection, ...rows: string[][]): Promise<void> {
  await takeRequest(server);
  for (const row of rows) await server.send(bytesOfRawText(dataRow(row)));
  await server.send(READY);
}

async function untilStage({ router }: RouterFixture, stage: RouterStage): Promise<void> {
  const hasReachedStage = (): true | null => Boolean(router.report()?.stop) && router.report()?.stage === stage || null;
  const limits = { clock: systemClock(), timeoutMs: 20_000, everyMs: 2 };
  assertEquals(await pollUntil(hasReachedStage, limits), true, stage);
}

/** Begins the switchover, and returns a held session that has committed up to `lsn`, and then sent `pending`. */
async function holdSession(
  fixture: RouterFixture,
  { lsn = FORK_LSN, pending }: { lsn?: number; pending: readonly Uint8Array[] },
): Promise<{ client: TestConnection; server: TestConnection }> {
  const session = await establishSession(fixture);
  fixture.know({ phase: { kind: "open", epoch: 1, switchover: { number: 0, target: 2 } }, seen: BEFORE_SWITCHOVER });
  await answerRouterQuery(session.server, stateRow(lsn));
  await untilStage(fixture, "held");
  await session.client.send(Uint8Array.from(pending.flatMap((message) => [...message])));
  return session;
}

/** Makes node 2 the primary, accepting connections. */
function completeSwitchover(fixture: RouterFixture): void {
  fixture.know({ phase: SEALING });
  fixture.know({ ...NODE_2_CHOSEN, phase: openPhase(2) });
}

function abandonSwitchover(fixture: RouterFixture): void {
  fixture.know({ phase: openPhase(1) });
}

async function sendCancelRequest(fixture: RouterFixture): Promise<void> {
  const canceller = await fixture.dial();
  await canceller.send(CANCEL_FIRST_SESSION);
  assertEquals(await canceller.rest(), "");
}
