import { assertEquals } from "@std/assert";
import { describeQuorum, formatRoundedBytes } from "../../base/mod.ts";
import { CLUSTER_RESPONSE, type MemberJson } from "../../server/status/schemas.ts";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { formatMemberState, postgresCells } from "./member_format.ts";
import { formatPhases } from "./phases.ts";

const assertWording = wordingOf(import.meta.url);

const PRIMARY = {
  id: 1,
  name: "node1",
  role: "primary",
  timeline: 2,
  lag_bytes: 0,
  status_message: null,
  status_code: null,
};
const STANDBY = {
  id: 2,
  name: "node2",
  role: "standby",
  state: "streaming",
  timeline: 2,
  lag_bytes: 1536,
  status_message: null,
  status_code: null,
};
const WITNESS = { id: 3, name: "node3", role: "none" };

const MEMBER = CLUSTER_RESPONSE.entries.members.item;
const CLUSTER = sampleOf(CLUSTER_RESPONSE, {
  primary: { id: 1, epoch: 3, timeline: 2, lsn: "0/3000060" },
  sync: { mode: "quorum", standbys: [2], required: 1, degraded: false },
  members: [PRIMARY, STANDBY, WITNESS],
});

const amounts: Array<[number, string]> = [
  [0, "0 B"],
  [1023, "1023 B"],
  [1024, "1.0 kB"],
  [1536, "1.5 kB"],
  [150 * 1024, "150 kB"],
  [16 * 1024 * 1024, "16.0 MB"],
  [2 ** 45, "32.0 TB"],
  [2 ** 51, "2048 TB"],
];

for (const [bytes, want] of amounts) {
  Deno.test(`formatRoundedBytes() shows ${bytes} bytes as ${want}`, () => {
    assertEquals(formatRoundedBytes(bytes), want);
  });
}

Deno.test("postgresCells() shows a node's timeline, its lag and whether it is a synchronous standby", () => {
  const { members } = CLUSTER;
  assertEquals(members.map((member) => postgresCells(CLUSTER, member)), [
    ["2", "-", "-"], // primary
    ["2", "1.5 kB", "yes"], // standby
    ["-", "-", "-"], // witness
  ]);

  const neverReported = { ...STANDBY, id: 4, timeline: 0, lag_bytes: null };
  assertEquals(postgresCells(CLUSTER, sampleOf(MEMBER, neverReported)), ["-", "-", "no"]);

  const stopped = { ...STANDBY, role: "none", state: "stopped" };
  assertEquals(postgresCells(CLUSTER, sampleOf(MEMBER, stopped)), ["2", "1.5 kB", "no"]);
});

Deno.test("describeQuorum() lists the standbys that commits wait for", async (t) => {
  const cases = [
    [0, []],
    [1, []],
    [1, ["c"]],
    [1, ["a", "c"]],
    [2, ["a", "c"]],
    [2, ["a", "b", "c"]],
  ] as const;
  const texts: Record<string, string> = {};

  for (const [required, standbys] of cases) texts[`${required} of [${standbys}]`] = describeQuorum(required, standbys);

  await assertWording(t, texts);
});

Deno.test("formatMemberState() shows a sealed node as waiting", () => {
  assertEquals(formatMemberState(sampleOf(MEMBER, { state: "waiting" })), "waiting");
});

Deno.test("formatPhases() omits phases of unknown duration", async (t) => {
  const phases_ms = { detect: 0, compare: 30, promote: null, verify: null, open: null };
  await assertWording(t, formatPhases({ phases_ms }));
  assertEquals(formatPhases(null), "");
});

Deno.test("formatMemberState() shows a clone's progress once its size is known", async (t) => {
  const progressOf = (
    done_bytes: number,
    total_bytes: number,
    remaining_ms: number | null = null,
  ): MemberJson["transfer_progress"] => ({
    source: "node2",
    done_bytes,
    sent_bytes: Math.floor(done_bytes / 10),
    total_bytes,
    remaining_ms,
  });
  const cloning = (progress: MemberJson["transfer_progress"], step = 1): string =>
    formatMemberState({ state: "cloning", transfer_progress: progress }, step);

  assertEquals(formatMemberState({ state: "streaming" }), "streaming");
  assertEquals(cloning(null), "cloning");
  assertEquals(cloning(progressOf(0, 0)), "cloning");
  await assertWording(t, {
    "45.9 %": cloning(progressOf(459, 1000, 180_000)),
    "45.9 % in steps of 10": cloning(progressOf(459, 1000, 180_000), 10),
    "the source has grown": cloning(progressOf(9, 8)),
    "running at 50 %": formatMemberState({ state: "running", transfer_progress: progressOf(1, 2) }),
  });
});
