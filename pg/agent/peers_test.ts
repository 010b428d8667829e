// Tests what a node concludes from the reports of other agents. An agent is "silent" when its reports are overdue, and
// "gone" when its process has exited. Node 1 is the primary.
//
// The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import { primaryReport } from "../../tests/kits/pg/policy/policy_kit.ts";
import { type ManualClock, manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import type { AgentReport } from "../policy/mod.ts";
import { AgentReports } from "./peers.ts";

/** The report of an agent whose PostgreSQL is stopped. */
function report(id: number, patch: Partial<AgentReport> = {}): AgentReport {
  return {
    id,
    boot: "a",
    sequence: 1,
    pledge: 0,
    incarnation: null,
    state: "stopped",
    role: "none",
    sealed: 0,
    position: null,
    timeline: 0,
    replayLsn: 0,
    primary: null,
    following: null,
    needsClone: false,
    readyForSwitchover: 0,
    config: { version: 0, pendingRestart: [], fault: null },
    trouble: null,
    ...patch,
  };
}

/** Tracks reports on a manual clock with an election timeout of 1 s. `news()` counts the notifications. */
function startTracking(): { clock: ManualClock; watch: AgentReports; news: () => number } {
  const clock = manualClock();
  let news = 0;
  const reports = new AgentReports({ clock, electionTimeoutMs: 1000 });
  reports.listeners.push(() => news += 1);
  reports.start();
  return { clock, watch: reports, news: () => news };
}

Deno.test("an agent is silent after an election timeout without a report, and alive with the next (R7)", () => {
  const { clock, watch: reports } = startTracking();
  reports.record(report(2));
  clock.pass(999);

  assertEquals(reports.observations().get(2)?.agent, "alive");

  clock.pass(1);
  assertEquals(reports.observations().get(2)?.agent, "silent");
  assert(reports.isLost(2));

  reports.record(report(2, { sequence: 2 }));
  assertEquals(reports.observations().get(2)?.agent, "alive");
  assertEquals(reports.observations().get(2)?.silentMs, 0);
});

Deno.test("a process stays gone until its agent reports, even if another listens at its address (R7)", () => {
  const { clock, watch: reports } = startTracking();
  reports.record(report(2));
  reports.presence(2, false);

  assertEquals(reports.observations().get(2)?.agent, "gone");

  clock.pass(700);
  reports.presence(2, true);
  clock.pass(100);
  const seen = reports.observations().get(2);

  assertEquals([seen?.agent, seen?.silentMs, seen?.absentMs], ["gone", 800, 100]);

  reports.record(report(2, { boot: "b" }));
  assertEquals(reports.observations().get(2)?.agent, "alive");
});

Deno.test("a report that arrives out of order is ignored (R10)", () => {
  const { clock, watch: reports, news } = startTracking();
  reports.record(report(2, { sequence: 5, pledge: 3 }));
  clock.pass(10);

  for (const sequence of [4, 5]) reports.record(report(2, { sequence }));

  assertEquals(reports.report(2)?.pledge, 3);
  assertEquals(reports.observations().get(2)?.silentMs, 10);
  assertEquals(news(), 1);

  // A restarted agent begins a new sequence.
  reports.record(report(2, { boot: "b", sequence: 1, pledge: 4 }));
  assertEquals(reports.report(2)?.pledge, 4);
});

Deno.test("a member that has never reported is lost after an election timeout", () => {
  const { clock, watch: reports } = startTracking();
  assert(!reports.isLost(9));

  clock.pass(1000);
  assert(reports.isLost(9));
  assertEquals(reports.report(9), null);
});

Deno.test("an agent's silence counts from when this node became a member", () => {
  const clock = manualClock();
  const reports = new AgentReports({ clock, electionTimeoutMs: 1000 });
  reports.isLost(2);
  reports.record(report(3));
  clock.pass(5000);
  reports.start();

  assertEquals([reports.isLost(2), reports.report(3)], [false, null]);
});

Deno.test("CPU load on one node does not change the measured silence of another (R7)", () => {
  const { clock, watch: reports } = startTracking();
  reports.record(report(2));
  reports.record(report(3, { cpuWaitMs: 900 }));
  clock.pass(1000);

  assertEquals([reports.isLost(2), reports.observations().get(2)?.silentMs], [true, 1000]);
});

Deno.test("the position that a primary repeats while it answers no query does not make a standby current", () => {
  const { clock, watch } = startTracking();
  const { primary, position } = primaryReport();

  assert(primary);

  watch.record(report(1, { primary, position }));
  watch.record(report(2, { position }));
  clock.pass(60_000);
  watch.record(report(1, { sequence: 2, primary: { ...primary, isUnresponsive: true }, position }));

  assertEquals(watch.behindMs(2), 60_000);
});

Deno.test("record() reports a change for anything but timings and the progress of a streaming standby", () => {
  const { clock, watch } = startTracking();
  let sequence = 0;
  const isNews = (patch: Partial<AgentReport>): boolean => watch.record(report(2, { ...patch, sequence: ++sequence }));
  const following = { epoch: 1, upstream: 1, streaming: true, silentMs: 0, refused: false, unreachedMs: 0 };

  assert(isNews({ following }));
  assert(!isNews({ following: { ...following, silentMs: 9 }, replayLsn: 5 }));
  assert(isNews({ following: { ...following, refused: true } }));
  assert(isNews({ position: { epoch: 1, lsn: 5 } }));
  assert(isNews({ position: { epoch: 1, lsn: 6 } }));
  assert(!isNews({ position: { epoch: 1, lsn: 6 } }));

  clock.pass(1000);
  assert(isNews({ position: { epoch: 1, lsn: 6 } }), "it ends a silence");
});

Deno.test("only a new acknowledged probe of a primary that accepts logins is evidence of a commit", () => {
  const { clock, watch } = startTracking();
  let sequence = 0;
  const ageAfter = (probeLsn: number, patch: Partial<AgentReport> = {}): number | undefined => {
    clock.pass(500);
    watch.record(primaryReport({ probeLsn }, { ...patch, sequence: ++sequence }));
    return watch.observations().get(1)?.sinceCommitMs;
  };

  assertEquals(ageAfter(10), 0);
  assertEquals(ageAfter(10), 500);
  assertEquals(ageAfter(20, { loginsRefused: "58P01" }), 1000);
  assertEquals(ageAfter(0, { boot: "restarted" }), 1500);
  assertEquals(ageAfter(30), 0);
});

Deno.test("without the primary's agent, new WAL on a standby is evidence of a commit, and an open stream is not", () => {
  const { clock, watch } = startTracking();
  watch.record(primaryReport());
  const following = { epoch: 1, upstream: 1, streaming: true, silentMs: 0, refused: false, unreachedMs: 0 };
  const ages = [100, 100, 200, 200].map((lsn, sequence) => {
    clock.pass(1000);
    watch.record(report(2, { sequence, following, position: { epoch: 1, lsn } }));
    return watch.observations().get(1)?.sinceCommitMs;
  });

  assertEquals(ages, [1000, 2000, 0, 1000]);
});

Deno.test("WAL that a frozen standby processes when it resumes is no evidence of a commit", () => {
  const following = { epoch: 1, upstream: 1, streaming: true, silentMs: 0, refused: false, unreachedMs: 0 };
  const cases = {
    "the whole node was frozen": [],
    "only its WAL receiver was": [5000, 10_000, 15_000],
  };

  for (const [name, silencesMs] of Object.entries(cases)) {
    const { clock, watch } = startTracking();
    let sequence = 0;
    const record = (lsn: number, silentMs = 0): boolean =>
      watch.record(
        report(2, { sequence: ++sequence, following: { ...following, silentMs }, position: { epoch: 1, lsn } }),
      );
    watch.record(primaryReport());
    record(100);

    for (const silentMs of silencesMs) {
      clock.pass(5000);
      record(100, silentMs);
    }

    clock.pass(20_000 - 5000 * silencesMs.length);
    // The backlog shows in more than one report.
    for (const lsn of [100, 200, 300]) {
      record(lsn);
      clock.pass(250);
    }

    assertEquals(watch.observations().get(1)?.sinceCommitMs, 20_750, name);

    for (let step = 0; step < 8; step++) {
      clock.pass(250);
      record(400 + step);
    }

    assertEquals(watch.observations().get(1)?.sinceCommitMs, 0, `${name}, and WAL keeps arriving`);
  }
});
