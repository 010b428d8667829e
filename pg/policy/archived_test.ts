// Tests the check of the WAL archive before a forced failover: the archive may have WAL that no survivor has.
//
// In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3. The protocol's terms (epoch, seal, grant,
// barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import type { Lsn, Result } from "../../base/mod.ts";
import { describeArchive, describeWinner } from "../../server/ha/history_messages.ts";
import { applyAccepted, grantAt, openState, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { policyInput } from "../../tests/kits/pg/policy/policy_kit.ts";
import { membersSealedAt } from "../../tests/kits/pg/policy/sealing_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { type ArchiveFinding, type ArchiveReach, findInArchive } from "../cluster/mod.ts";
import { decide } from "./decide.ts";

const assertWording = wordingOf(import.meta.url);

/** The Raft log knows only timeline 2. In the archive, timeline 6 begins at LSN 500, and timeline 10 at 700. */
const HISTORY = [[1, 0], [2, 50], [6, 500], [10, 700]].map(([timeline = 0, beginLsn = 0]) => ({ timeline, beginLsn }));
const REACH: ArchiveReach = {
  history: HISTORY,
  stretches: [{ startLsn: 0, endLsn: 900, atMs: 0 }],
  timeline: 10,
  successor: null,
};
const KNOWN_TIMELINES = { history: HISTORY.slice(0, 2), timeline: 2 };
const MISSING_WAL = { stretches: [{ startLsn: 0, endLsn: 400, atMs: 0 }, { startLsn: 600, endLsn: 900, atMs: 0 }] };

/** Checks the archive against a survivor whose WAL ends at `lsn`. A string is the error of an unreadable archive. */
function checkArchive(
  reach: Partial<ArchiveReach> | string,
  lsn: Lsn,
  { skipArchive = false, state = openState() } = {},
): ArchiveFinding {
  const result: Result<ArchiveReach> = typeof reach === "string"
    ? { ok: false, reason: reach }
    : { ok: true, value: { ...REACH, ...reach } };
  return findInArchive(state, result, [{ id: 2, position: { epoch: 1, lsn } }], skipArchive);
}

/** Timeline 6 has forked from timeline 2 at 500. */
const FORKED = openState({ grants: [grantAt(1), grantAt(2, { timeline: 6, startLsn: 500 })] });
const UP_TO_TIMELINE_6 = { history: HISTORY.slice(0, 3), timeline: 6 };

for (
  const [name, reach, lsn, state] of [
    ["is unreadable", "it is down", 300, openState()],
    ["is ahead", KNOWN_TIMELINES, 899, openState()],
    ["is ahead beyond missing WAL", { ...KNOWN_TIMELINES, ...MISSING_WAL }, 450, openState()],
    ["has an unknown timeline", {}, 950, openState()],
    ["has a later timeline than a survivor with a higher LSN", UP_TO_TIMELINE_6, 950, FORKED],
    ["has a successor", { ...KNOWN_TIMELINES, successor: "next-id" }, 900, openState()],
    ["is ahead and has a successor", { ...KNOWN_TIMELINES, successor: "next-id" }, 450, openState()],
    ["has lost a timeline's history", { timeline: 14 }, 300, openState()],
  ] as const
) {
  Deno.test(`an archive that ${name} requires --skip-archive (R43)`, async (t) => {
    const finding = checkArchive(reach, lsn, { state });
    assertEquals([finding.outcome, checkArchive(reach, lsn, { state, skipArchive: true }).outcome], [
      "refused",
      "skipped",
    ]);
    await assertWording(t, describeArchive(finding, String));
  });
}

Deno.test("the check passes if the archive is empty, held by a survivor, or ahead only in abandoned WAL (R43)", () => {
  const findings = [
    checkArchive({ history: [], stretches: [], timeline: 0 }, 300),
    checkArchive(KNOWN_TIMELINES, 900),
    checkArchive(KNOWN_TIMELINES, 500, { state: FORKED }),
  ];

  assertEquals(findings.map(({ outcome }) => outcome), ["passed", "passed", "passed"]);
});

Deno.test("after --skip-archive the timeline is above the archive's, and the loss is recorded (R43)", async (t) => {
  const archive = checkArchive({}, 501, { skipArchive: true });
  const state = applyAccepted(sealingState(), { type: "force", epoch: 2, target: 2, archive, atMs: 0 });
  // These two cover the sync rule, so only the archive shows the loss.
  const { command } = decide(state, policyInput(membersSealedAt({ 2: 501, 3: 501 })));

  assert(command?.type === "grant");
  assertEquals([command.timeline, command.coverage], [14, "forced"]);
  await assertWording(t, describeWinner(command.why, String));
});
