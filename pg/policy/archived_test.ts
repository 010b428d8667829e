// Tests the check of the WAL archive before a forced failover (rule R43 in docs/internals/rules.md). The archive
// may have commits that no surviving node has. The failover is then refused, unless the operator gives them up with
// --skip-archive.
//
// Node 2 is the survivor, and its WAL is on timeline 2. An epoch is the term of one primary, and a "grant" is the Raft
// log entry that begins one. `assertWording()` compares a text with its snapshot.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import type { Lsn, Result } from "../../base/mod.ts";
import { describeArchive, describeWinner } from "../../server/ha/history_messages.ts";
import { applyAccepted, grantAt, openState, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { policyInput } from "../../tests/kits/pg/policy/policy_kit.ts";
import { membersSealedAt } from "../../tests/kits/pg/policy/sealing_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import {
  type ArchiveFinding,
  type ArchiveReach,
  type ClusterState,
  findInArchive,
  type GrantCommand,
} from "../cluster/mod.ts";
import { decide } from "./decide.ts";

const assertWording = wordingOf(import.meta.url);

const ARCHIVE_END_LSN = 900;
const UP_TO_TIMELINE_2 = [{ timeline: 1, beginLsn: 0 }, { timeline: 2, beginLsn: 50 }];
const UP_TO_TIMELINE_6 = [...UP_TO_TIMELINE_2, { timeline: 6, beginLsn: 500 }];
const UP_TO_TIMELINE_10 = [...UP_TO_TIMELINE_6, { timeline: 10, beginLsn: 700 }];

/** A cluster that knows of timeline 6, which forks at LSN 500. The default cluster knows of none after 2. */
const FORKED_CLUSTER = openState({ grants: [grantAt(1), grantAt(2, { timeline: 6, startLsn: 500 })] });

/**
 * A readable archive. By default, it has all WAL up to `ARCHIVE_END_LSN`, on the survivor's timeline. `stretches` are
 * its ranges of WAL, and `successor` is the ID of an archive that continues it.
 */
function archiveWith(patch: Partial<ArchiveReach> = {}): Result<ArchiveReach> {
  const stretches = [{ startLsn: 0, endLsn: ARCHIVE_END_LSN, atMs: 0 }];
  return { ok: true, value: { history: UP_TO_TIMELINE_2, timeline: 2, stretches, successor: null, ...patch } };
}

function checkArchive(
  archive: Result<ArchiveReach>,
  { survivorLsn, cluster = openState(), skipArchive = false }: {
    survivorLsn: Lsn;
    cluster?: ClusterState;
    skipArchive?: boolean;
  },
): ArchiveFinding {
  return findInArchive(cluster, archive, [{ id: 2, position: { epoch: 1, lsn: survivorLsn } }], skipArchive);
}

interface RefusedArchive {
  name: string;
  archive: Result<ArchiveReach>;
  survivorLsn: Lsn;
  cluster?: ClusterState;
  /** Part of the message, which calls the survivor "2". */
  says: string;
}

const REFUSED_ARCHIVES: RefusedArchive[] = [
  {
    name: "is unreadable",
    archive: { ok: false, reason: "it is down" },
    survivorLsn: 300,
    says: "could not be read (it is down)",
  },
  { name: "is ahead", archive: archiveWith(), survivorLsn: ARCHIVE_END_LSN - 1, says: "is ahead of 2" },
  {
    name: "is ahead beyond missing WAL",
    archive: archiveWith({
      stretches: [{ startLsn: 0, endLsn: 400, atMs: 0 }, { startLsn: 600, endLsn: ARCHIVE_END_LSN, atMs: 0 }],
    }),
    survivorLsn: 450,
    says: "is ahead of 2",
  },
  {
    name: "has an unknown timeline",
    archive: archiveWith({ history: UP_TO_TIMELINE_10, timeline: 10 }),
    survivorLsn: ARCHIVE_END_LSN + 50,
    says: "on a timeline unknown to the surviving nodes",
  },
  {
    name: "has a later timeline than a survivor with a higher LSN",
    archive: archiveWith({ history: UP_TO_TIMELINE_6, timeline: 6 }),
    survivorLsn: ARCHIVE_END_LSN + 50,
    cluster: FORKED_CLUSTER,
    says: "is ahead of 2",
  },
  {
    name: "continues in another archive",
    archive: archiveWith({ successor: "next-id" }),
    survivorLsn: ARCHIVE_END_LSN,
    says: "has continued in archive next-id",
  },
  {
    name: "is ahead and continues in another archive",
    archive: archiveWith({ successor: "next-id" }),
    survivorLsn: 450,
    says: "is ahead of 2",
  },
  {
    name: "has lost a timeline's history",
    archive: archiveWith({ history: UP_TO_TIMELINE_10, timeline: 14 }),
    survivorLsn: 300,
    says: "timeline 14, but the history file of that timeline is missing",
  },
];

for (const { name, archive, says, ...situation } of REFUSED_ARCHIVES) {
  Deno.test(`an archive that ${name} requires --skip-archive`, async (t) => {
    const withoutOption = checkArchive(archive, situation);
    const withOption = checkArchive(archive, { ...situation, skipArchive: true });

    assertEquals(withoutOption.outcome, "refused");
    const message = describeArchive(withoutOption, String);
    assertStringIncludes(message, says);
    await assertWording(t, message);
    assertEquals(withOption.outcome, "skipped");
  });
}

Deno.test("an empty archive passes the check", () => {
  const empty = archiveWith({ history: [], stretches: [], timeline: 0 });

  const finding = checkArchive(empty, { survivorLsn: 300 });

  assertEquals(finding.outcome, "passed");
});

Deno.test("an archive passes the check if the survivor has all its WAL", () => {
  const finding = checkArchive(archiveWith(), { survivorLsn: ARCHIVE_END_LSN });

  assertEquals(finding.outcome, "passed");
});

Deno.test("an archive passes the check if it is ahead only in WAL that an earlier failover abandoned", () => {
  // The cluster left timeline 2 at LSN 500, so the archived WAL from there to 900 is not part of its history.
  const finding = checkArchive(archiveWith(), { survivorLsn: 500, cluster: FORKED_CLUSTER });

  assertEquals(finding.outcome, "passed");
});

/** The leader's grant in a failover that has skipped an archive on timeline 10. */
function grantAfterSkippingArchive(): GrantCommand {
  const lsn = 501;
  const archive = checkArchive(archiveWith({ history: UP_TO_TIMELINE_10, timeline: 10 }), {
    survivorLsn: lsn,
    skipArchive: true,
  });
  const forced = applyAccepted(sealingState(), { type: "force", epoch: 2, target: 2, archive, atMs: 0 });
  // Both standbys have reported the end of their WAL, so nothing but the archive suggests a loss.
  const { command } = decide(forced, policyInput(membersSealedAt({ 2: lsn, 3: lsn })));
  assert(command?.type === "grant");
  return command;
}

Deno.test("after --skip-archive, the new primary gets a timeline above the archive's", () => {
  const grant = grantAfterSkippingArchive();

  // The archive is on timeline 10, and pgraft numbers its timelines in steps of 4.
  assertEquals(grant.timeline, 10 + 4);
});

Deno.test("after --skip-archive, the grant records the loss of commits", async (t) => {
  const grant = grantAfterSkippingArchive();

  // "forced" means that the new primary may lack acknowledged commits.
  assertEquals(grant.coverage, "forced");
  const message = describeWinner(grant.why, String);
  assertStringIncludes(message, "the cluster continues without those commits");
  await assertWording(t, message);
});
