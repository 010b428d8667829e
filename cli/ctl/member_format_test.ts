import { assertEquals } from "@std/assert";
import { describeQuorum, formatRoundedBytes } from "../../base/mod.ts";
import { CLUSTER_RESPONSE, type MemberJson } from "../../server/ha/schemas.ts";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import { formatMemberState, postgresCells } from "./member_format.ts";
import { formatPhases } from "./phases.ts";

const PRIMARY = { id: 1, name: "node1", role: "primary", timeline: 2, lag_bytes: 0, trouble: null, trouble_code: null };
const STANDBY = {
  id: 2,
  name: "node2",
  role: "standby",
  state: "streaming",
  timeline: 2,
  lag_bytes: 1536,
  trouble: null,
  trouble_code: null,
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

Deno.test("postgresCells() shows timeline, lag and whether commits count on a member", () => {
  const { members } = CLUSTER;
  assertEquals(members.map((member) => postgresCells(CLUSTER, member)), [["2", "-", "-"], ["2", "1.5 kB", "yes"], [
    "-",
    "-",
    "-",
  ]]);
  const unheard = { ...STANDBY, id: 4, timeline: 0, lag_bytes: null };
  assertEquals(postgresCells(CLUSTER, sampleOf(MEMBER, unheard)), ["-", "-", "no"]);
  const dead = { ...STANDBY, role: "none", state: "stopped" };
  assertEquals(postgresCells(CLUSTER, sampleOf(MEMBER, dead)), ["2", "1.5 kB", "no"]);
});

Deno.test("describeQuorum() names whom commits wait for", () => {
  const cases = [
    [0, [], "no standby"],
    [1, [], "the first standby"],
    [1, ["c"], "c"],
    [1, ["a", "c"], "a or c"],
    [2, ["a", "c"], "a and c"],
    [2, ["a", "b", "c"], "any 2 of a, b, c"],
  ] as const;
  for (const [required, standbys, want] of cases) assertEquals(describeQuorum(required, standbys), want);
});

Deno.test("formatPhases() leaves out what is not known", () => {
  const phases_ms = { detect: 0, seal: 30, promote: null, barrier: null, open: null };
  assertEquals(formatPhases({ phases_ms }), "detect 0 ms, seal 30 ms");
  assertEquals(formatPhases(null), "");
});

Deno.test("formatMemberState() says how far a copy is, as soon as that is known", () => {
  const copyOf = (done_bytes: number, total_bytes: number, left_ms: number | null = null): MemberJson["copy"] => ({
    source: "node2",
    done_bytes,
    total_bytes,
    left_ms,
  });
  const cloning = (copy: MemberJson["copy"], step = 1): string => formatMemberState({ state: "cloning", copy }, step);
  assertEquals(formatMemberState({ state: "streaming" }), "streaming");
  assertEquals(cloning(null), "cloning");
  assertEquals(cloning(copyOf(0, 0)), "cloning");
  assertEquals(cloning(copyOf(459, 1000, 180_000)), "cloning 45 % from node2, 3 min left");
  assertEquals(cloning(copyOf(459, 1000, 180_000), 10), "cloning 40 % from node2");
  // The source has grown meanwhile.
  assertEquals(cloning(copyOf(9, 8)), "cloning 100 % from node2");
  assertEquals(formatMemberState({ state: "running", copy: copyOf(1, 2) }), "catching up 50 % from node2");
});
