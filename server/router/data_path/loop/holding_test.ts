// Before a planned stop, the router inspects each session to see whether it can be moved, and then holds (pauses) the
// sessions. These tests check the order and the time limits, on stubs of sessions and loops.
import { assertEquals } from "@std/assert";
import type { InspectionRound } from "../state/loop_state.ts";
import type { Loop, Session } from "../state/session.ts";
import { inspectQueued, mayInspect } from "./holding.ts";
import { isAwaited, watchIntervalMs } from "./planned_stop.ts";

const START_MS = 60_000;

/** A session under inspection. An active one has recent traffic, a resting one has none. */
function sessionOf(kind: "active" | "resting", { isHolding = false } = {}): Session {
  return { stage: "inspecting", lastTrafficMs: kind === "active" ? START_MS : 0, loop: { isHolding } } as Session;
}

/** A router thread with `sessions` sessions, `heldMs` after the hold began. */
function loopAfter(heldMs: number, sessions: number): object {
  return {
    nowMs: START_MS + heldMs,
    sessions: { size: sessions },
    shared: { loops: () => 1 },
    settings: { quietTimeoutMs: 3000, holdTimeoutMs: 2000 },
  };
}

for (
  const [name, next, others, expected] of [
    ["a resting session queues behind resting ones", sessionOf("resting"), "resting", false],
    [
      "a resting session queues behind resting ones during the hold too",
      sessionOf("resting", { isHolding: true }),
      "resting",
      false,
    ],
    [
      "a resting session does not queue behind active ones, which may wait for a lock",
      sessionOf("resting"),
      "active",
      true,
    ],
    ["an active session does not queue behind resting ones", sessionOf("active"), "resting", true],
    ["an active session queues behind active ones before the hold", sessionOf("active"), "active", false],
    ["an active session does not queue during the hold", sessionOf("active", { isHolding: true }), "active", true],
  ] as const
) {
  Deno.test(`mayInspect(): ${name}`, () => {
    const inspecting = new Set(Array.from({ length: 8 }, () => sessionOf(others)));
    assertEquals(mayInspect(next, { startMs: START_MS, inspecting } as InspectionRound<Session>), expected);
  });
}

// Each row has the session's stage, the number of sessions, the time since the hold began, and whether it still waits.
for (
  const [name, stage, sessions, heldMs, expected] of [
    ["waits for a transaction until hold_timeout", "open", 200, 1999, true],
    ["stops waiting for a transaction at hold_timeout", "open", 200, 2000, false],
    ["waits longer for the router's own inspection", "inspecting", 200, 4999, true],
    ["does not wait for an inspection that hangs", "inspecting", 200, 5000, false],
    ["does not wait longer for the inspection of only a few sessions", "inspecting", 2, 2500, false],
  ] as const
) {
  Deno.test(`the hold ${name}`, () => {
    const loop = loopAfter(heldMs, sessions);
    const session = { stage, loop, isIdle: false, busySinceMs: START_MS, protocol: { login: {} } } as Session;

    assertEquals(isAwaited(session, START_MS), expected);
  });
}

Deno.test("the reader of a held cursor, which is inspected after each FETCH, does not stretch the hold", () => {
  const cursors = new Set<Session>();
  const loop = { ...loopAfter(2000, 200), round: { cursors } };
  const session = { stage: "inspecting", loop } as unknown as Session;

  cursors.add(session);

  assertEquals(isAwaited(session, START_MS), false);
});

Deno.test("the hold waits for a login until hold_timeout", () => {
  const isAwaitedAfter = (heldMs: number): boolean =>
    isAwaited({ stage: "open", isLoggingIn: true, loop: loopAfter(heldMs, 1) } as Session, START_MS);
  assertEquals([1999, 2000].map(isAwaitedAfter), [true, false]);
});

Deno.test("a queued session leaves the queue when a slot is free, or when it has become active", () => {
  const waiting = sessionOf("resting");
  const inspecting = new Set(Array.from({ length: 4 }, () => sessionOf("resting")));
  const queued = new Set([sessionOf("active"), waiting]);
  const round = { startMs: START_MS, inspecting, queued } as InspectionRound<Session>;

  inspectQueued(round);
  assertEquals([...queued], [waiting]);

  inspecting.clear();
  inspectQueued(round);
  assertEquals(queued.size, 0);
});

Deno.test("parked and queued sessions are polled frequently only while clients may wait", () => {
  const crowd = { sessions: { size: 1000 }, moving: { size: 500 }, round: { queued: { size: 500 } } };
  const changes = [{}, { isHolding: true }, { needsFrequentRestores: true }, { round: null }];
  const intervalsMs = changes.map((change) => watchIntervalMs({ ...crowd, ...change } as unknown as Loop));
  assertEquals(intervalsMs, [200, 10, 10, 10]);
});
