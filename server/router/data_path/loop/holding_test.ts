// Before a planned stop of PostgreSQL, the router inspects each session (queries its state) to see whether it can be
// moved to another server. It then holds (pauses) the sessions between transactions. Only a few inspections run at a
// time, with separate slots for active sessions, which have had recent traffic, and inactive ones. A loop is a router
// thread. The real objects own sockets, so the helpers below build stubs with only the fields that are read.
import { assertEquals } from "@std/assert";
import type { InspectionRound } from "../state/loop_state.ts";
import type { Loop, Session } from "../state/session.ts";
import { inspectQueued, mayInspect } from "./holding.ts";
import { isAwaited, watchIntervalMs } from "./planned_stop.ts";

/** When the round of inspections, or the hold, began. */
const START_MS = 60_000;
const HOLD_TIMEOUT_MS = 2000;
/** Inspections may outlast the hold timeout by this much for each session, up to the maximum. */
const EXTRA_MS_PER_SESSION = 250;
const MAX_EXTRA_MS = 3000;
const SLOTS = { active: 8, inactive: 4 };

type Activity = "active" | "inactive";

function createSession(activity: Activity, { isHolding = false } = {}): Session {
  return { stage: "inspecting", lastTrafficMs: activity === "active" ? START_MS : 0, loop: { isHolding } } as Session;
}

/** A round in which `count` sessions of one kind are being inspected, by default enough for either kind's slots. */
function createBusyRound(activity: Activity, count = SLOTS.active): InspectionRound<Session> {
  const inspecting = new Set(Array.from({ length: count }, () => createSession(activity)));
  return { startMs: START_MS, inspecting, queued: new Set() } as InspectionRound<Session>;
}

Deno.test("mayInspect() makes an inactive session wait for inactive ones", () => {
  assertEquals(mayInspect(createSession("inactive"), createBusyRound("inactive")), false);
});

Deno.test("mayInspect() makes an inactive session wait during the hold too", () => {
  assertEquals(mayInspect(createSession("inactive", { isHolding: true }), createBusyRound("inactive")), false);
});

Deno.test("mayInspect() lets an inactive session pass active ones, which may be waiting for a lock", () => {
  assertEquals(mayInspect(createSession("inactive"), createBusyRound("active")), true);
});

Deno.test("mayInspect() lets an active session pass inactive ones", () => {
  assertEquals(mayInspect(createSession("active"), createBusyRound("inactive")), true);
});

Deno.test("mayInspect() makes an active session wait for active ones before the hold", () => {
  assertEquals(mayInspect(createSession("active"), createBusyRound("active")), false);
});

Deno.test("mayInspect() never makes an active session wait during the hold", () => {
  assertEquals(mayInspect(createSession("active", { isHolding: true }), createBusyRound("active")), true);
});

Deno.test("inspectQueued() keeps only inactive sessions queued while their slots are taken", () => {
  const round = createBusyRound("inactive", SLOTS.inactive);
  const inactive = createSession("inactive");
  round.queued.add(createSession("active")).add(inactive);

  inspectQueued(round);

  assertEquals([...round.queued], [inactive]);
});

Deno.test("inspectQueued() takes an inactive session from the queue once a slot is free", () => {
  const round = createBusyRound("inactive", SLOTS.inactive);
  round.queued.add(createSession("inactive"));

  round.inspecting.clear();
  inspectQueued(round);

  assertEquals(round.queued.size, 0);
});

const IN_TRANSACTION = { stage: "open", isIdle: false, busySinceMs: START_MS, protocol: { login: {} } };
const LOGGING_IN = { stage: "open", isLoggingIn: true };
const INSPECTING = { ...IN_TRANSACTION, stage: "inspecting" };

/** A session with these fields, `heldMs` into the hold. By default its loop has enough sessions for MAX_EXTRA_MS. */
function sessionInHold(
  fields: object,
  { heldMs, sessionCount = 200, hasCursor = false }: { heldMs: number; sessionCount?: number; hasCursor?: boolean },
): Session {
  const cursors = new Set<Session>();
  const loop: object = {
    nowMs: START_MS + heldMs,
    sessions: { size: sessionCount },
    shared: { loops: () => 1 },
    settings: { quietTimeoutMs: 3000, holdTimeoutMs: HOLD_TIMEOUT_MS },
    round: hasCursor ? { cursors } : null,
  };
  const session = { ...fields, loop } as Session;
  cursors.add(session);
  return session;
}

Deno.test("the hold waits for a transaction until the hold timeout", () => {
  const justBefore = sessionInHold(IN_TRANSACTION, { heldMs: HOLD_TIMEOUT_MS - 1 });
  const atLimit = sessionInHold(IN_TRANSACTION, { heldMs: HOLD_TIMEOUT_MS });

  assertEquals(isAwaited(justBefore, START_MS), true);
  assertEquals(isAwaited(atLimit, START_MS), false);
});

Deno.test("the hold waits for a login until the hold timeout", () => {
  const justBefore = sessionInHold(LOGGING_IN, { heldMs: HOLD_TIMEOUT_MS - 1 });
  const atLimit = sessionInHold(LOGGING_IN, { heldMs: HOLD_TIMEOUT_MS });

  assertEquals(isAwaited(justBefore, START_MS), true);
  assertEquals(isAwaited(atLimit, START_MS), false);
});

Deno.test("the hold gives the router's own inspection limited extra time", () => {
  const justBefore = sessionInHold(INSPECTING, { heldMs: HOLD_TIMEOUT_MS + MAX_EXTRA_MS - 1 });
  const atLimit = sessionInHold(INSPECTING, { heldMs: HOLD_TIMEOUT_MS + MAX_EXTRA_MS });

  assertEquals(isAwaited(justBefore, START_MS), true);
  assertEquals(isAwaited(atLimit, START_MS), false);
});

Deno.test("the hold gives less extra time if there are few sessions", () => {
  const session = sessionInHold(INSPECTING, { heldMs: HOLD_TIMEOUT_MS + 2 * EXTRA_MS_PER_SESSION, sessionCount: 2 });

  assertEquals(isAwaited(session, START_MS), false);
});

Deno.test("the hold gives no extra time to the reader of a cursor, which is inspected after each FETCH", () => {
  const session = sessionInHold(INSPECTING, { heldMs: HOLD_TIMEOUT_MS, hasCursor: true });

  assertEquals(isAwaited(session, START_MS), false);
});

// The intervals at which a loop with many sessions checks on them.
const SLOW_POLL_MS = 200;
const FAST_POLL_MS = 10;

/** A loop with 1000 sessions, of which half are being moved, and half are queued for inspection. */
function createLoop(change: Partial<Record<keyof Loop, unknown>> = {}): Loop {
  const loop = { sessions: { size: 1000 }, moving: { size: 500 }, round: { queued: { size: 500 } }, ...change };
  return loop as Loop;
}

Deno.test("watchIntervalMs() is long while sessions only queue for inspection", () => {
  assertEquals(watchIntervalMs(createLoop()), SLOW_POLL_MS);
});

Deno.test("watchIntervalMs() is short whenever clients may be waiting", () => {
  assertEquals(watchIntervalMs(createLoop({ isHolding: true })), FAST_POLL_MS, "during the hold");
  assertEquals(
    watchIntervalMs(createLoop({ needsFrequentRestores: true })),
    FAST_POLL_MS,
    "while sessions are being restored",
  );
  assertEquals(watchIntervalMs(createLoop({ round: null })), FAST_POLL_MS, "while sessions move after the inspections");
});
