import { assert, assertEquals, assertMatch } from "@std/assert";
import type { Lsn, Result } from "../../base/mod.ts";
import { describeArchive, describeWinner } from "../../server/ha/history_texts.ts";
import { applyAccepted, grantAt, openState, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { policyInput } from "../../tests/kits/pg/policy/policy_kit.ts";
import { membersSealedAt } from "../../tests/kits/pg/policy/sealing_kit.ts";
import {
  type ArchiveFinding,
  type ArchiveReach,
  type ClusterCommand,
  findInArchive,
  newestEpoch,
  type Position,
  withArchivedTimelines,
} from "../cluster/mod.ts";
import { decide } from "./decide.ts";

/** The log knows only timeline 2. The others went on with 6 at 500, and with 10 at 700. */
const HISTORY = [[1, 0], [2, 50], [6, 500], [10, 700]].map(([timeline = 0, beginLsn = 0]) => ({ timeline, beginLsn }));
const REACH: ArchiveReach = { history: HISTORY, stretches: [{ startLsn: 0, endLsn: 900, atMs: 0 }], timeline: 10 };
const OWN = { history: HISTORY.slice(0, 2), timeline: 2 };
const HOLE = { stretches: [{ startLsn: 0, endLsn: 400, atMs: 0 }, { startLsn: 600, endLsn: 900, atMs: 0 }] };

function find(
  reach: Partial<ArchiveReach> | string,
  lsn: Lsn,
  { skipArchive = false, state = openState() } = {},
): ArchiveFinding | string {
  const whole: Result<ArchiveReach> = typeof reach === "string"
    ? { ok: false, reason: reach }
    : { ok: true, value: { ...REACH, ...reach } };
  const found = findInArchive(state, whole, [{ id: 2, position: { epoch: 1, lsn } }], { target: 2, skipArchive });
  return "refusal" in found ? describeArchive(found.refusal, String) : found;
}

function accepted(found: ArchiveFinding | string): ArchiveFinding {
  assert(typeof found !== "string", String(found));
  return found;
}

/** Node 2 is sealed at a position, in an attempt that was forced with this finding. */
function grantAfter(archive: ArchiveFinding, position: Position): ClusterCommand | null {
  const state = applyAccepted(sealingState(), { type: "force", epoch: 2, target: 2, archive, atMs: 0 });
  const { 2: seen } = membersSealedAt({ 2: position.lsn });
  assert(seen?.report);
  const report = { ...seen.report, position, sealed: newestEpoch(state) };
  return decide(state, policyInput({ 2: { ...seen, report } })).command;
}

Deno.test("an archive that can't be replayed is given up only with the flag (R43)", () => {
  const cases: [Partial<ArchiveReach> | string, Lsn, RegExp][] = [
    ["it is away", 300, /can't be read \(it is away\).*--skip-archive/],
    [{}, 501, /has left that history at 0\/1F4.*pgraft restore/],
    [HOLE, 300, /hole before 0\/258.*pgraft restore/],
    [{ timeline: 14 }, 300, /lost that timeline's history/],
  ];
  for (const [reach, lsn, text] of cases) {
    assertMatch(String(find(reach, lsn)), text);
    assertEquals(accepted(find(reach, lsn, { skipArchive: true })).replay, null);
  }
});

Deno.test("a replay ends where the archive's WAL does, or where a later primary has left it (R43)", () => {
  const later = openState({ grants: [grantAt(1), grantAt(2, { timeline: 6, startLsn: 500 })] });
  const cases: [ArchiveFinding | string, [Lsn, number] | null][] = [
    [find({}, 500), [900, 4]],
    [find({ stretches: [{ startLsn: 0, endLsn: 700, atMs: 0 }] }, 300), [700, 3]],
    [find({ ...OWN, ...HOLE }, 650), [900, 2]],
    [find(OWN, 300, { state: later }), [500, 2]],
    [find(OWN, 900), null],
    [find({ history: [], stretches: [], timeline: 0 }, 300), null],
  ];
  for (const [found, want] of cases) {
    const { replay } = accepted(found);
    assertEquals(replay && [replay.endLsn, replay.history.length], want);
  }
});

Deno.test("a promotion that the log has missed keeps its epoch (R43)", () => {
  const state = openState({ grants: [grantAt(1), grantAt(2, { timeline: 6, startLsn: 490, promoted: false })] });
  assertEquals(
    withArchivedTimelines(state, HISTORY, 3).grants.map((one) => [one.epoch, one.parent, one.startLsn, one.promoted]),
    [[1, 0, 0, true], [2, 1, 500, true], [3, 2, 700, true]],
  );
});

Deno.test("the new timeline is above the archive's, and the loss is recorded, with or without a replay (R43)", () => {
  const cases: [ArchiveFinding | string, Position][] = [
    [find({}, 300), { epoch: 3, lsn: 890 }],
    [find({}, 501, { skipArchive: true }), { epoch: 1, lsn: 501 }],
  ];
  for (const [found, position] of cases) {
    const command = grantAfter(accepted(found), position);
    assert(command?.type === "grant");
    assertEquals([command.timeline, command.parent, command.coverage], [14, position.epoch, "forced"]);
    assertMatch(describeWinner(command.why, String), /The archive has the commits up to/);
  }
});

Deno.test("a copy that has diverged since the comparison does not win (R43)", () => {
  assertEquals(grantAfter(accepted(find({}, 300)), { epoch: 1, lsn: 501 }), null);
});
