/**
 * Tests what a release requires. The gate and the soak are two sets of test jobs, and a candidate is a commit that
 * changes shipped code. Stand-ins are local replacements for the `@std` packages.
 *
 * @module
 */
import { assertEquals, assertStringIncludes } from "@std/assert";
import type { Candidate } from "../gate/history.ts";
import type { Run } from "../gate/record.ts";
import { PASSES_FOR_UNKNOWN_CAUSE, releaseBlockers, releaseNotes, type ReleaseSource } from "./criteria.ts";

const GATE = ["backup/restore", "backup/retention", "incidents/disk", "health/matrix/1", "router/tls", "sim/raft"];
const SOAK = ["chaos"];

const FROZEN: Candidate = { commit: "frozen", subject: "Add a feature", changesProtocol: true };
const CLI_FIX: Candidate = { commit: "cli", subject: "Fix a message", changesProtocol: false };
const RAFT_FIX: Candidate = { commit: "raft", subject: "Fix an election", changesProtocol: true };

/** Passes of these jobs on a candidate. Their measurements are arbitrary. */
function passes({ commit }: Candidate, jobs: readonly string[], differences: Partial<Run> = {}): Run[] {
  const measurements = { seconds: 1, cpus: 1, load: 1, seed: null, started: "" };
  return jobs.map((job) => ({ job, result: "passed", commit, candidate: commit, ...measurements, ...differences }));
}

/** A complete run on the frozen candidate, in which one job fails. */
function completeRunFailing(failedJob: string): Run[] {
  const otherJobs = [...GATE, ...SOAK].filter((job) => job !== failedJob);
  return [...passes(FROZEN, otherJobs), ...passes(FROZEN, [failedJob], { result: "failed" })];
}

function changelogWith(line: string): string {
  return `## [Unreleased]\n\n## [1.2.0] - 2027-01-05\n\n${line}\n\n## [1.1.0]\n\n- An old feature\n`;
}

const READY: ReleaseSource = {
  version: "1.2.0",
  changelog: changelogWith("- A new feature"),
  tags: ["v1.2.0"],
  isClean: true,
  hasStandIns: false,
  jobs: [...GATE, ...SOAK].map((name) => ({ name, suite: SOAK.includes(name) ? "soak" : "gate" })),
  candidates: [FROZEN],
  runs: passes(FROZEN, [...GATE, ...SOAK]),
};

function assertBlockedBy(differences: Partial<ReleaseSource>, reason: string): void {
  const blockers = releaseBlockers({ ...READY, ...differences });
  assertEquals(blockers.length, 1, blockers.join("\n"));
  assertStringIncludes(blockers.join(), reason);
}

function assertAccepted(differences: Partial<ReleaseSource>): void {
  assertEquals(releaseBlockers({ ...READY, ...differences }), []);
}

Deno.test("nothing blocks a release that meets all requirements", () => {
  assertAccepted({});
});

Deno.test("a release needs its own section in the changelog", () => {
  assertBlockedBy({ changelog: "## [1.2.0-rc.1]\n\n- A feature\n" }, "Add the section [1.2.0]");
});

Deno.test("a release needs a clean working tree", () => {
  assertBlockedBy({ isClean: false }, "Commit all changes");
});

Deno.test("a release needs the tag of its version", () => {
  assertBlockedBy({ tags: ["v1.1.0"] }, "Tag the commit as v1.2.0");
});

Deno.test("a release must not contain stand-ins", () => {
  assertBlockedBy({ hasStandIns: true }, "Replace the stand-ins");
});

Deno.test("a minor release needs the soak", () => {
  assertBlockedBy({ runs: passes(FROZEN, GATE) }, "no complete run. Run deno task gate and deno task soak for chaos");
});

Deno.test("a patch release needs no soak", () => {
  assertAccepted({ version: "1.2.1", tags: ["v1.2.1"], changelog: "## [1.2.1]\n\n- A", runs: passes(FROZEN, GATE) });
});

Deno.test("a prerelease needs no record", () => {
  assertAccepted({ version: "1.2.0-rc.1", tags: ["v1.2.0-rc.1"], changelog: "## [1.2.0-rc.1]\n\n- A", runs: [] });
});

Deno.test("results on two candidates do not add up to a complete run", () => {
  const runs = [...passes(FROZEN, GATE), ...passes(CLI_FIX, SOAK)];

  assertBlockedBy({ candidates: [FROZEN, CLI_FIX], runs }, "no complete run");
});

Deno.test("a failure blocks the release, even if the job passes when it is repeated", () => {
  const runs = [...completeRunFailing("router/tls"), ...passes(FROZEN, ["router/tls"])];

  assertBlockedBy({ runs }, "The failure of router/tls is unexplained");
});

Deno.test("a failure is resolved by a pass after a fix of the test", () => {
  assertAccepted({ runs: [...completeRunFailing("router/tls"), ...passes(FROZEN, ["router/tls"], { fix: "test" })] });
});

Deno.test("a failure is excused by its cause in the release notes", () => {
  const changelog = changelogWith("- `router/tls`: A renegotiation delays other sessions.");

  assertAccepted({ runs: completeRunFailing("router/tls"), changelog });
});

for (const job of ["incidents/disk", "health/matrix/1"]) {
  Deno.test(`the release notes cannot excuse a failure of ${job}`, () => {
    const changelog = changelogWith(`- \`${job}\`: The disk was slow.`);

    assertBlockedBy({ runs: completeRunFailing(job), changelog }, `${job} has failed, and must pass`);
  });
}

const UNKNOWN_CAUSE = changelogWith("- `router/tls`: Unknown cause. One login timed out.");

function repeatedPasses(count: number): Run[] {
  return passes(FROZEN, Array(count).fill("router/tls"));
}

Deno.test("a failure with an unknown cause is excused by ten passes in a row", () => {
  const runs = [...completeRunFailing("router/tls"), ...repeatedPasses(PASSES_FOR_UNKNOWN_CAUSE)];

  assertAccepted({ runs, changelog: UNKNOWN_CAUSE });
});

Deno.test("passes before a failure do not count toward those ten", () => {
  const runs = [
    ...repeatedPasses(1),
    ...completeRunFailing("router/tls"),
    ...repeatedPasses(PASSES_FOR_UNKNOWN_CAUSE - 1),
  ];

  assertBlockedBy({ runs, changelog: UNKNOWN_CAUSE }, "only 9 of 10 passes");
});

Deno.test("the simulators run again after any change to shipped code", () => {
  assertBlockedBy({ candidates: [FROZEN, CLI_FIX] }, "Run these again: sim/raft");
});

Deno.test("the folder of a failed job runs again after its fix in shipped code", () => {
  const runs = [
    ...completeRunFailing("backup/restore"),
    ...passes(CLI_FIX, ["backup/restore"], { fix: CLI_FIX.commit }),
    ...passes(CLI_FIX, ["sim/raft"]),
  ];

  assertBlockedBy({ candidates: [FROZEN, CLI_FIX], runs }, "Run these again: backup/retention");
});

Deno.test("other jobs keep their results after a change outside the protocol", () => {
  assertAccepted({ candidates: [FROZEN, CLI_FIX], runs: [...READY.runs, ...passes(CLI_FIX, ["sim/raft"])] });
});

Deno.test("the whole gate runs again after a change to the protocol", () => {
  const runs = [...READY.runs, ...passes(RAFT_FIX, ["sim/raft"])];

  assertBlockedBy({ candidates: [FROZEN, RAFT_FIX], runs }, "Commit raft changed the protocol");
});

Deno.test("a pass of the gate before the change to the protocol does not count as its second pass", () => {
  const runs = [...READY.runs, ...passes(CLI_FIX, GATE), ...passes(RAFT_FIX, ["sim/raft"])];

  assertBlockedBy({ candidates: [FROZEN, CLI_FIX, RAFT_FIX], runs }, "Commit raft changed the protocol");
});

Deno.test("the gate needs no third pass after another change to the protocol", () => {
  const secondFix = { ...RAFT_FIX, commit: "raft-again" };
  const runs = [...READY.runs, ...passes(RAFT_FIX, GATE), ...passes(secondFix, ["sim/raft"])];

  assertAccepted({ candidates: [FROZEN, RAFT_FIX, secondFix], runs });
});

Deno.test("the notes of a release are its own section of the changelog", () => {
  assertEquals(releaseNotes({ ...READY, runs: [] }), "- A new feature");
});

Deno.test("the notes name the commit of the complete run", () => {
  assertStringIncludes(releaseNotes(READY), "ran on commit frozen. No shipped code changed afterward.");
});

Deno.test("the notes list the changes to shipped code after the complete run", () => {
  assertStringIncludes(releaseNotes({ ...READY, candidates: [FROZEN, CLI_FIX] }), "afterward:\n\n- cli Fix a message");
});
