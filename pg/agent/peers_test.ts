// Tests what a node concludes from the reports of the other agents, the pgraft processes beside each PostgreSQL server.
//
// An agent is "silent" when its reports are overdue, and "gone" when its process has exited. Either way it is "lost".
// Reports are numbered by `sequence`, which starts again with each `boot` of the agent. Node 1 is the primary.
//
// Rules in docs/internals/rules.md: R7 (an exit counts at once, and silence only after a timeout) and R10 (outdated
// reports are ignored).

import { assert, assertEquals } from "@std/assert";
import { present } from "../../base/mod.ts";
import { primaryReport } from "../../tests/kits/pg/policy/policy_kit.ts";
import { type ManualClock, manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import type { AgentReport } from "../policy/mod.ts";
import { AgentReports } from "./peers.ts";

const ELECTION_TIMEOUT_MS = 1000;
/** Part of the report of a standby that streams from node 1. */
const STREAMING = { epoch: 1, upstream: 1, streaming: true, silentMs: 0, refused: false, unreachedMs: 0 };

function startTracking(): { clock: ManualClock; reports: AgentReports } {
  const clock = manualClock();
  const reports = new AgentReports({ clock, electionTimeoutMs: ELECTION_TIMEOUT_MS });
  reports.start();
  return { clock, reports };
}

/** Records a report with the next sequence number of its node. Returns whether it has changed anything. */
function recordNext(reports: AgentReports, next: AgentReport): boolean {
  return reports.record({ ...next, sequence: (reports.report(next.id)?.sequence ?? 0) + 1 });
}

/** The report of node 2 as it streams from the primary, which last sent it something `silentMs` ago. */
function standbyAt(lsn: number, { silentMs = 0 } = {}): AgentReport {
  return report(2, { following: { ...STREAMING, silentMs }, position: { epoch: 1, lsn } });
}

/** The time since the last sign that the primary can commit. */
function sinceCommitMs(reports: AgentReports): number | undefined {
  return reports.observations().get(1)?.sinceCommitMs;
}

Deno.test("an agent is silent after an election timeout without a report", () => {
  const { clock, reports } = startTracking();
  reports.record(report(2));

  clock.pass(ELECTION_TIMEOUT_MS - 1);
  assertEquals(reports.observations().get(2)?.agent, "alive");

  clock.pass(1);
  assertEquals(reports.observations().get(2)?.agent, "silent");
  assert(reports.isLost(2));
});

Deno.test("a silent agent is alive again with its next report", () => {
  const { clock, reports } = startTracking();
  reports.record(report(2));
  clock.pass(ELECTION_TIMEOUT_MS);

  recordNext(reports, report(2));

  assertEquals(reports.observations().get(2)?.agent, "alive");
  assertEquals(reports.observations().get(2)?.silentMs, 0);
});

const PROCESS_DOWN = false;
const PROCESS_UP = true;

Deno.test("an agent is gone as soon as its process is found to be down", () => {
  const { reports } = startTracking();
  reports.record(report(2));

  reports.presence(2, PROCESS_DOWN);

  assertEquals(reports.observations().get(2)?.agent, "gone");
});

Deno.test("an agent stays gone until it reports, even if a process listens at its address", () => {
  const { clock, reports } = startTracking();
  reports.record(report(2));
  reports.presence(2, PROCESS_DOWN);
  clock.pass(700);

  reports.presence(2, PROCESS_UP);
  clock.pass(100);
  const beforeReport = reports.observations().get(2);
  reports.record(report(2, { boot: "restarted" }));

  assertEquals(beforeReport?.agent, "gone");
  assertEquals(beforeReport?.silentMs, 700 + 100);
  // Unlike `silentMs`, this restarts when a process appears at the address.
  assertEquals(beforeReport?.absentMs, 100);
  assertEquals(reports.observations().get(2)?.agent, "alive");
});

Deno.test("a delayed or duplicated report is ignored", () => {
  const { clock, reports } = startTracking();
  let notifications = 0;
  reports.listeners.push(() => notifications += 1);
  const newest = report(2, { sequence: 5, state: "running" });
  reports.record(newest);
  clock.pass(10);

  reports.record(report(2, { sequence: 4 }));
  reports.record(report(2, { sequence: 5 }));

  assertEquals(reports.report(2), newest);
  assertEquals(reports.observations().get(2)?.silentMs, 10);
  assertEquals(notifications, 1);
});

Deno.test("a restarted agent begins a new sequence of reports", () => {
  const { reports } = startTracking();
  reports.record(report(2, { sequence: 5 }));
  const afterRestart = report(2, { boot: "restarted", sequence: 1 });

  reports.record(afterRestart);

  assertEquals(reports.report(2), afterRestart);
});

Deno.test("an agent that has never reported is lost after an election timeout", () => {
  const { clock, reports } = startTracking();
  const neverHeardId = 9;
  assert(!reports.isLost(neverHeardId));

  clock.pass(ELECTION_TIMEOUT_MS);

  assert(reports.isLost(neverHeardId));
  assertEquals(reports.report(neverHeardId), null);
});

Deno.test("neither silence nor reports count before this node has started as a member", () => {
  const clock = manualClock();
  const reports = new AgentReports({ clock, electionTimeoutMs: ELECTION_TIMEOUT_MS });
  // Asking about a node must not start its timeout.
  reports.isLost(2);
  reports.record(report(3));
  clock.pass(5 * ELECTION_TIMEOUT_MS);

  reports.start();

  assert(!reports.isLost(2));
  assertEquals(reports.report(3), null);
});

Deno.test("CPU load on one node does not change the measured silence of another", () => {
  const { clock, reports } = startTracking();
  reports.record(report(2));
  reports.record(report(3, { cpuWaitMs: 900 }));

  clock.pass(ELECTION_TIMEOUT_MS);

  assert(reports.isLost(2));
  assertEquals(reports.observations().get(2)?.silentMs, ELECTION_TIMEOUT_MS);
});

Deno.test("the position that a primary repeats while it answers no query does not make a standby current", () => {
  const { clock, reports } = startTracking();
  const { position } = primaryReport();
  const primary = present(primaryReport().primary, "a primary");
  reports.record(report(1, { primary, position }));
  reports.record(report(2, { position }));
  clock.pass(60_000);

  recordNext(reports, report(1, { primary: { ...primary, isUnresponsive: true }, position }));

  // The positions are still equal, but the lag counts from the last report in which the primary answered.
  assertEquals(reports.behindMs(2), 60_000);
});

// A "change" is a report for which `record()` returns true, because it says something new about its node.

Deno.test("the timings and the progress of a streaming standby are no change", () => {
  const { reports } = startTracking();
  reports.record(report(2, { following: STREAMING }));

  assert(!recordNext(reports, report(2, { following: { ...STREAMING, silentMs: 9 }, replayLsn: 5 })));
});

Deno.test("a first report, or a new state of the stream, is a change", () => {
  const { reports } = startTracking();

  assert(recordNext(reports, report(2, { following: STREAMING })));
  assert(recordNext(reports, report(2, { following: { ...STREAMING, refused: true } })));
});

Deno.test("a new position of a node that does not stream is a change", () => {
  const { reports } = startTracking();
  reports.record(report(2, { following: STREAMING }));

  assert(recordNext(reports, report(2, { position: { epoch: 1, lsn: 5 } })));
  assert(recordNext(reports, report(2, { position: { epoch: 1, lsn: 6 } })));
  assert(!recordNext(reports, report(2, { position: { epoch: 1, lsn: 6 } })));
});

Deno.test("a repeated report is a change if it ends a silence", () => {
  const { clock, reports } = startTracking();
  reports.record(report(2));
  clock.pass(ELECTION_TIMEOUT_MS);

  assert(recordNext(reports, report(2)));
});

const SINCE_FIRST_PROBE_MS = 500;

// A probe is a test commit by the primary's agent, and `probeLsn` is the LSN of the last one that succeeded.
// Each of these reports follows one of a first probe at LSN 10.
const PROBE_REPORTS = [
  { name: "a new probe is a", next: primaryReport({ probeLsn: 20 }), ageMs: 0 },
  { name: "a repeated probe is no", next: primaryReport({ probeLsn: 10 }), ageMs: SINCE_FIRST_PROBE_MS },
  {
    name: "a probe of a primary that refuses logins is no",
    next: primaryReport({ probeLsn: 20 }, { loginsRefused: "58P01" }),
    ageMs: SINCE_FIRST_PROBE_MS,
  },
  {
    name: "a restart of the primary's agent is no",
    next: primaryReport({ probeLsn: 0 }, { boot: "restarted" }),
    ageMs: SINCE_FIRST_PROBE_MS,
  },
];

for (const { name, next, ageMs } of PROBE_REPORTS) {
  Deno.test(`${name} sign of a commit`, () => {
    const { clock, reports } = startTracking();
    clock.pass(500);
    reports.record(primaryReport({ probeLsn: 10 }));
    clock.pass(SINCE_FIRST_PROBE_MS);

    recordNext(reports, next);

    assertEquals(sinceCommitMs(reports), ageMs);
  });
}

Deno.test("the first probe after a restart of the primary's agent is a sign of a commit", () => {
  const { clock, reports } = startTracking();
  reports.record(primaryReport({ probeLsn: 20 }));
  recordNext(reports, primaryReport({ probeLsn: 0 }, { boot: "restarted" }));
  clock.pass(500);

  recordNext(reports, primaryReport({ probeLsn: 30 }, { boot: "restarted" }));

  assertEquals(sinceCommitMs(reports), 0);
});

Deno.test("while the primary's agent is silent, a standby's stream is a sign of a commit only with new WAL", () => {
  const { clock, reports } = startTracking();
  reports.record(primaryReport());
  const ageAfterSecond = (standby: AgentReport): number | undefined => {
    clock.pass(1000);
    recordNext(reports, standby);
    return sinceCommitMs(reports);
  };

  assertEquals(ageAfterSecond(standbyAt(100)), 1000);
  assertEquals(ageAfterSecond(standbyAt(100)), 2000);
  assertEquals(ageAfterSecond(standbyAt(200)), 0);
  assertEquals(ageAfterSecond(standbyAt(200)), 1000);
});

const FREEZE_MS = 20_000;
const REPORT_INTERVAL_MS = 250;

/** Node 2 reports these LSNs, one after each interval. */
function reportProgress(clock: ManualClock, reports: AgentReports, lsns: readonly number[]): void {
  for (const lsn of lsns) {
    clock.pass(REPORT_INTERVAL_MS);
    recordNext(reports, standbyAt(lsn));
  }
}

/**
 * Node 2 was frozen at LSN 100 for `FREEZE_MS`, and has just resumed. The primary's agent has been silent since the
 * freeze began. If only the WAL receiver was frozen, node 2 has kept reporting every 5 s.
 */
function resumeAfterFreeze(frozen: "node" | "WAL receiver"): ReturnType<typeof startTracking> {
  const { clock, reports } = startTracking();
  reports.record(primaryReport());
  reports.record(standbyAt(100));
  for (let silentMs = 5000; silentMs < FREEZE_MS; silentMs += 5000) {
    clock.pass(5000);
    if (frozen === "WAL receiver") recordNext(reports, standbyAt(100, { silentMs }));
  }
  clock.pass(5000);
  recordNext(reports, standbyAt(100));
  return { clock, reports };
}

for (const frozen of ["node", "WAL receiver"] as const) {
  Deno.test(`the backlog that a frozen ${frozen} processes when it resumes is no sign of a commit`, () => {
    const { clock, reports } = resumeAfterFreeze(frozen);

    reportProgress(clock, reports, [200, 300]);

    assertEquals(sinceCommitMs(reports), FREEZE_MS + 2 * REPORT_INTERVAL_MS);
  });

  Deno.test(`WAL that still arrives two seconds after a frozen ${frozen} has resumed is a sign of a commit`, () => {
    const { clock, reports } = resumeAfterFreeze(frozen);

    // Eight reports, 250 ms apart. WAL counts as backlog for two election timeouts.
    reportProgress(clock, reports, [200, 300, 400, 401, 402, 403, 404, 405]);

    assertEquals(sinceCommitMs(reports), 0);
  });
}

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
