// The cells and phrases from which `ctl status` is built. `sampleOf()` fills the fields that a test omits.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { describeQuorum, formatRoundedBytes } from "../../base/mod.ts";
import { CLUSTER_RESPONSE, type MemberJson } from "../../server/status/schemas.ts";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { formatMemberState, postgresCells } from "./member_format.ts";
import { formatPhases } from "./phases.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const REACHABLE = { status_message: null, status_code: null };
const PRIMARY = { ...REACHABLE, id: 1, role: "primary", timeline: 2, lag_bytes: 0 };
const SYNC_STANDBY = { ...REACHABLE, id: 2, role: "standby", state: "streaming", timeline: 2, lag_bytes: 1.5 * 1024 };
const WITNESS = { id: 3, role: "none" };

/** Only `SYNC_STANDBY` is listed as synchronous. */
const CLUSTER = sampleOf(CLUSTER_RESPONSE, {
  primary: { id: PRIMARY.id, epoch: 3, timeline: 2, lsn: "0/3000060" },
  sync: { mode: "quorum", standbys: [SYNC_STANDBY.id], required: 1, degraded: false },
  members: [PRIMARY, SYNC_STANDBY, WITNESS],
});

/** Returns the cells of a member of `CLUSTER`, by column. */
function cellsOf(member: object): Record<"timeline" | "lag" | "sync", unknown> {
  const [timeline, lag, sync] = postgresCells(CLUSTER, sampleOf(CLUSTER_RESPONSE.entries.members.item, member));
  return { timeline, lag, sync };
}

Deno.test("postgresCells() shows only the timeline of the primary", () => {
  assertEquals(cellsOf(PRIMARY), { timeline: "2", lag: "-", sync: "-" });
});

Deno.test("postgresCells() fills every cell of a synchronous standby", () => {
  assertEquals(cellsOf(SYNC_STANDBY), { timeline: "2", lag: "1.5 kB", sync: "yes" });
});

Deno.test("postgresCells() shows nothing for a witness, which runs no PostgreSQL", () => {
  assertEquals(cellsOf(WITNESS), { timeline: "-", lag: "-", sync: "-" });
});

Deno.test("postgresCells() shows no timeline or lag for a standby that has no data yet", () => {
  const newStandby = { ...SYNC_STANDBY, id: 4, timeline: 0, lag_bytes: null };

  assertEquals(cellsOf(newStandby), { timeline: "-", lag: "-", sync: "no" });
});

Deno.test("postgresCells() does not call a stopped standby synchronous", () => {
  const stopped = { ...SYNC_STANDBY, role: "none", state: "stopped" };

  assertEquals(cellsOf(stopped), { timeline: "2", lag: "1.5 kB", sync: "no" });
});

Deno.test("formatRoundedBytes() shows an amount below 1 kB exactly", () => {
  assertEquals(formatRoundedBytes(0), "0 B");
  assertEquals(formatRoundedBytes(1023), "1023 B");
});

Deno.test("formatRoundedBytes() shows one decimal below 100 of its unit", () => {
  assertEquals(formatRoundedBytes(1024), "1.0 kB");
  assertEquals(formatRoundedBytes(1.5 * 1024), "1.5 kB");
  assertEquals(formatRoundedBytes(16 * 1024 ** 2), "16.0 MB");
  assertEquals(formatRoundedBytes(32 * 1024 ** 4), "32.0 TB");
});

Deno.test("formatRoundedBytes() shows no decimal from 100 of its unit on", () => {
  assertEquals(formatRoundedBytes(150 * 1024), "150 kB");
});

Deno.test("formatRoundedBytes() has no unit above TB", () => {
  assertEquals(formatRoundedBytes(2048 * 1024 ** 4), "2048 TB");
});

Deno.test("describeQuorum() lists the standbys that commits wait for", async (t) => {
  // The arguments are how many standbys must confirm a commit, and which ones can.
  const phrases = {
    "0 of []": describeQuorum(0, []),
    "1 of []": describeQuorum(1, []),
    "1 of [c]": describeQuorum(1, ["c"]),
    "1 of [a,c]": describeQuorum(1, ["a", "c"]),
    "2 of [a,c]": describeQuorum(2, ["a", "c"]),
    "2 of [a,b,c]": describeQuorum(2, ["a", "b", "c"]),
  };

  assertEquals(phrases, {
    "0 of []": "no standby",
    "1 of []": "the first standby",
    "1 of [c]": "c",
    "1 of [a,c]": "a or c",
    "2 of [a,c]": "a and c",
    "2 of [a,b,c]": "any 2 of a, b, c",
  });
  await assertWording(t, phrases);
});

Deno.test("formatPhases() omits the phases of a failover whose duration is unknown", async (t) => {
  const phases_ms = { detect: 0, compare: 30, promote: null, verify: null, open: null };

  const text = formatPhases({ phases_ms });

  assertEquals(text, "detect 0 ms, compare 30 ms");
  await assertWording(t, text);
});

Deno.test("formatPhases() is empty without a record of the failover", () => {
  assertEquals(formatPhases(null), "");
});

/** The progress of a copy from node2, in which a tenth of the compared bytes had to be sent. */
function progress(
  { done, total, remainingMs = null }: { done: number; total: number; remainingMs?: number | null },
): MemberJson["transfer_progress"] {
  return {
    source: "node2",
    done_bytes: done,
    sent_bytes: Math.floor(done / 10),
    total_bytes: total,
    remaining_ms: remainingMs,
  };
}

Deno.test("formatMemberState() shows only the state of a node that copies nothing", () => {
  assertEquals(formatMemberState({ state: "streaming" }), "streaming");
  assertEquals(formatMemberState({ state: "waiting" }), "waiting");
});

Deno.test("formatMemberState() shows no progress until a clone's size is known", () => {
  assertEquals(formatMemberState({ state: "cloning", transfer_progress: null }), "cloning");
  assertEquals(formatMemberState({ state: "cloning", transfer_progress: progress({ done: 0, total: 0 }) }), "cloning");
});

Deno.test("formatMemberState() shows a clone's progress in detail", async (t) => {
  const transfer_progress = progress({ done: 459, total: 1000, remainingMs: 180_000 });

  const text = formatMemberState({ state: "cloning", transfer_progress });

  assertEquals(text, "cloning 45 % from node2, 459 B compared, 45 B sent, 3 min left");
  await assertWording(t, text);
});

Deno.test("formatMemberState() shows only a rounded percentage if it is given a step", async (t) => {
  const transfer_progress = progress({ done: 459, total: 1000, remainingMs: 180_000 });
  const stepPercent = 10;

  const text = formatMemberState({ state: "cloning", transfer_progress }, stepPercent);

  assertEquals(text, "cloning 40 % from node2");
  await assertWording(t, text);
});

Deno.test("formatMemberState() stops at 100 % if the source has grown", async (t) => {
  const transfer_progress = progress({ done: 9, total: 8 });

  const text = formatMemberState({ state: "cloning", transfer_progress });

  assertStringIncludes(text, "cloning 100 %");
  await assertWording(t, text);
});

Deno.test("formatMemberState() shows the progress of a running node as catching up", async (t) => {
  const transfer_progress = progress({ done: 1, total: 2 });

  const text = formatMemberState({ state: "running", transfer_progress });

  assertEquals(text, "catching up 50 % from node2");
  await assertWording(t, text);
});
