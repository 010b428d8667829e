// The order of events in a move, with fake servers. tests/cluster/router/sessions.ts has real ones.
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

/** Reads a request of the router's own up to its Sync. */
async function takeRequest(server: TestConnection): Promise<void> {
  for (let type = ""; type !== "S";) {
    const header = await server.take(5);
    type = String.fromCharCode(header[0] ?? 0);
    await server.take(new DataView(header.buffer).getInt32(1) - 4);
  }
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

/** Begins a switchover to node 2, and returns when the session is held. It has written up to `lsn`. */
async function holdSession(
  fixture: RouterFixture,
  lsn: number,
  held = QUERY,
): Promise<{ client: TestConnection; server: TestConnection }> {
  const session = await establishSession(fixture);
  const primary = routedPrimaryReport(1, 1);
  fixture.know({
    phase: { kind: "open", epoch: 1, switchover: { number: 0, target: 2 } },
    seen: reportsByMember([1, primary], [2, routedStandbyReport(2, 1)]),
  });
  await answerRouterQuery(session.server, ["position", "", formatLsn(lsn), ""]);
  await untilStage(fixture, "held");
  await session.client.send(held);
  return session;
}

/** Makes node 2 the primary, accepting connections. */
function openNextEpoch(fixture: RouterFixture): void {
  fixture.know({
    phase: openPhase(2),
    grant: { winner: 2, epoch: 2, startLsn: FORK_LSN },
    seen: reportsByMember([2, routedPrimaryReport(2, 2)]),
  });
}

Deno.test("a held statement runs once, and only after the next epoch has opened (R36)", async () => {
  await using fixture = await openRouterFixture();
  const { server } = await holdSession(fixture, FORK_LSN);

  fixture.know({ phase: SEALING });
  assertEquals(await server.rest(), "");

  fixture.know({
    phase: { kind: "granted", epoch: 2 },
    grant: { winner: 2, epoch: 2, startLsn: FORK_LSN },
    seen: reportsByMember([2, routedPrimaryReport(2, 2)]),
  });
  await fixture.until(({ waiting_reason: why }) => !!why?.includes("is being promoted"));
  assertEquals(fakeServerOf(fixture, 2).count(), 0);

  openNextEpoch(fixture);
  const next = await fakeServerOf(fixture, 2).session();
  await answerRouterQuery(next);
  assertEquals(await next.take(QUERY.length), QUERY);
  await fixture.until(({ moved }) => moved === 1);

  fixture.know({ phase: { ...SEALING, epoch: 3, attempt: { kind: "automatic" } } });
  assertEquals(await next.rest(), "");
});

Deno.test("a held session ends if the next primary may lack one of its commits (R36)", async () => {
  await using fixture = await openRouterFixture();
  const { client } = await holdSession(fixture, FORK_LSN + 1);

  fixture.know({ phase: SEALING });
  openNextEpoch(fixture);

  assertStringIncludes(await client.rest(), "may be missing some of this session's commits");
  assertEquals(fakeServerOf(fixture, 2).count(), 0);
});

Deno.test("a held session resumes on its server when the switchover is cancelled", async () => {
  await using fixture = await openRouterFixture();
  const { server } = await holdSession(fixture, FORK_LSN);

  fixture.know({ phase: openPhase(1) });

  assertEquals(await server.take(QUERY.length), QUERY);
});

Deno.test("a held session ends with the next primary's error if its state cannot be restored", async () => {
  await using fixture = await openRouterFixture();
  const { client } = await holdSession(fixture, FORK_LSN);

  fixture.know({ phase: SEALING });
  openNextEpoch(fixture);
  const next = await fakeServerOf(fixture, 2).session();
  await next.send(protocolMessage("E", "C42P01\0Mno such table\0\0"));
  await answerRouterQuery(next);
  await answerRouterQuery(next);

  assertStringIncludes(await client.rest(), "no such table");
});

/** Holds a session whose client has sent some messages, and cancels them. */
async function cancelHeld(fixture: RouterFixture, messages: readonly Uint8Array[]): ReturnType<typeof holdSession> {
  const session = await holdSession(fixture, FORK_LSN, Uint8Array.from(messages.flatMap((message) => [...message])));
  const cancel = await fixture.dial();
  await cancel.send(cancelPacket(1, 1001));
  assertEquals(await cancel.rest(), "");
  return session;
}

const EXTENDED = ["P", "B", "E", "S"].map((type) => protocolMessage(type, "\0\0"));

for (const [what, messages] of [["a simple query", [QUERY]], ["an extended query", EXTENDED]] as const) {
  Deno.test(`a cancel request fails ${what} that is held, and the session continues`, async () => {
    await using fixture = await openRouterFixture();
    const { client, server } = await cancelHeld(fixture, messages);
    const header = await client.take(5);
    const error = await client.take(new DataView(header.buffer).getInt32(1) - 4);
    assertStringIncludes(new TextDecoder().decode(error), "C57014");

    const next = protocolMessage("Q", "next\0");
    await client.send(next);
    assertEquals(await client.take(READY.length), READY);

    fixture.know({ phase: openPhase(1) });
    assertEquals(await server.take(next.length), next);
  });
}

for (
  const [what, messages] of [
    ["a pipeline", [...EXTENDED, ...EXTENDED]],
    ["a BEGIN, after which a pipeline may still come", [protocolMessage("Q", "BEGIN\0")]],
    ["a query that is still arriving", [QUERY.subarray(0, 7)]],
  ] as const
) {
  Deno.test(`a cancel request for ${what} ends its held session, and nothing of it runs`, async () => {
    await using fixture = await openRouterFixture();
    const { client, server } = await cancelHeld(fixture, messages);

    fixture.know({ phase: openPhase(1) });

    assertEquals(await server.rest(), "");
    assertStringIncludes(await client.rest(), "None of its statements were executed");
  });
}

/** The primary has not made the checkpoint of this switchover, so no session is held yet. */
const UNPREPARED = { kind: "open", epoch: 1, switchover: { number: 1, target: null } } as const;
const POSITION = ["position", "", formatLsn(FORK_LSN), ""];

Deno.test("with many sessions, a planned stop releases the writer's backend but not those on an unaffected standby", async () => {
  const seen = reportsByMember([1, routedPrimaryReport(1, 1)], [2, routedStandbyReport(2, 1)]);
  await using fixture = await openRouterFixture({}, { seen });
  const readers = [];
  for (const _ of numbersBetween(0, 50)) readers.push(await establishSession(fixture, 2, "read_only"));
  const writer = await establishSession(fixture);

  fixture.know({ phase: UNPREPARED });
  for (const { server } of [...readers, writer]) await answerRouterQuery(server, POSITION);

  assertEquals(await writer.server.rest(), "");
  const { sessions } = await fixture.router.stats();
  assertEquals(sessions.map(({ node, count }) => [node, count]), [[2, readers.length]]);
});
