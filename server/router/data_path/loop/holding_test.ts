import { assertEquals } from "@std/assert";
import type { InspectionRound } from "../state/loop_state.ts";
import type { Loop, Session } from "../state/session.ts";
import { inspectQueued, mayInspect } from "./holding.ts";
import { isAwaited, watchIntervalMs } from "./planned_stop.ts";

const START_MS = 60_000;

function sessionOf(kind: "active" | "resting", isHolding = false): Session {
  return { stage: "inspecting", lastTrafficMs: kind === "active" ? START_MS : 0, loop: { isHolding } } as Session;
}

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
    ["a resting session waits behind other resting ones", sessionOf("resting"), "resting", false],
    ["it does so during the hold too", sessionOf("resting", true), "resting", false],
    ["it does not wait behind active ones, which may wait for a lock", sessionOf("resting"), "active", true],
    ["an active session does not wait behind resting ones", sessionOf("active"), "resting", true],
    ["it waits behind active ones while clients work", sessionOf("active"), "active", false],
    ["it waits for nobody during the hold", sessionOf("active", true), "active", true],
  ] as const
) {
  Deno.test(`for its inspection, ${name}`, () => {
    const inspecting = new Set(Array.from({ length: 8 }, () => sessionOf(others)));
    assertEquals(mayInspect(next, { startMs: START_MS, inspecting } as InspectionRound<Session>), expected);
  });
}

for (
  const [name, stage, sessions, heldMs, expected] of [
    ["waits for a transaction until hold_timeout", "open", 200, 1999, true],
    ["waits for it no longer", "open", 200, 2000, false],
    ["waits longer for the router's own inspection", "inspecting", 200, 4999, true],
    ["does not wait for an inspection that hangs", "inspecting", 200, 5000, false],
    ["gives few sessions no more time than the leader does", "inspecting", 2, 2500, false],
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
  assertEquals(changes.map((change) => watchIntervalMs({ ...crowd, ...change } as unknown as Loop)), [200, 10, 10, 10]);
});
